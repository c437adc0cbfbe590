# Real processes for the tests that need a cluster.
paramo_library(tests/integration/cluster COLD
  SOURCES harness.cc peer.cc settling.cc
  DEPS paramo::tests_kit paramo::client_core paramo::common_base paramo::proto
  PRIVATE_DEPS paramo::proto_grpc gRPC::grpc++)

paramo_test(cluster
  SOURCES budget_test.cc client_model_test.cc codec_test.cc control_plane_test.cc damaged_store_test.cc
    restart_test.cc failover_test.cc large_round_test.cc move_test.cc repair_test.cc shared_memory_test.cc
    simple_client_test.cc unsafe_promote_test.cc
  DEPS paramo::tests_integration_cluster paramo::common_routing ZLIB::ZLIB
  LABELS integration)
# Processes that it starts.
add_executable(pushing_client EXCLUDE_FROM_ALL pushing_client.cc)
target_link_libraries(pushing_client PRIVATE paramo::client_core)
add_dependencies(cluster_test paramo paramo-coordinator paramo-server pushing_client)
