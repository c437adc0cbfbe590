# Real processes for tests that need a cluster.
paramo_library(tests/integration/client COLD
  SOURCES local_cluster.cc
  DEPS paramo::common_base)
target_compile_definitions(paramo_tests_integration_client PRIVATE
  PARAMO_BINARY_DIR="${PROJECT_BINARY_DIR}/bin")

paramo_test(client
  SOURCES bad_coordinator_test.cc client_test.cc client_failure_test.cc
    client_job_test.cc
  DEPS paramo::tests_integration_client paramo::client_core paramo::common_transport paramo::proto_grpc
    gRPC::grpc++
  LABELS integration)

paramo_test(client_records WHOLE
  SOURCES records_test.cc
  DEPS paramo::tests_integration_client paramo::client_records
  LABELS integration)
