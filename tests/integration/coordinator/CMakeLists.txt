paramo_test(integration_coordinator
  SOURCES coordinator_bad_input_test.cc coordinator_link_test.cc
          coordinator_process_test.cc
          coordinator_service_test.cc prober_test.cc reach_test.cc
  DEPS paramo::server_coordinator paramo::server_service paramo::common_transport paramo::proto_grpc
       paramo_tests_chaos paramo::tests_integration_cluster
  LABELS integration)
add_dependencies(integration_coordinator_test paramo paramo-coordinator paramo-server)
paramo_test(integration_coordinator_clock
  SOURCES injected_clock_test.cc
  DEPS paramo::client_collective paramo::server_coordinator paramo::server_service paramo::proto
  LABELS integration)
