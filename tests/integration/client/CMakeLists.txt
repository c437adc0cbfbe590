paramo_test(client
  SOURCES bad_coordinator_test.cc client_test.cc client_failure_test.cc
    client_job_test.cc client_lifetime_test.cc client_quota_test.cc
    client_slip_test.cc client_transfer_test.cc shared_keys_test.cc
  DEPS paramo::tests_integration_cluster paramo::client_core paramo::common_transport paramo::proto_grpc
    gRPC::grpc++
  LABELS integration)
add_dependencies(client_test paramo-coordinator paramo-example paramo-server)

paramo_test(client_records WHOLE
  SOURCES records_test.cc
  DEPS paramo::tests_integration_cluster paramo::client_records paramo::client_model
    paramo::proto
  LABELS integration)
