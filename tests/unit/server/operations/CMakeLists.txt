paramo_test(server_operations
  SOURCES catch_up_test.cc handover_test.cc state_delta_test.cc zones_test.cc
  DEPS paramo::server_coordinator paramo::server_service paramo::common_routing paramo::proto
  LABELS unit)
