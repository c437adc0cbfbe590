paramo_test(transport EACH
  SOURCES transport_testing.cc accept_test.cc damage_test.cc echo_test.cc failure_test.cc
    loops_test.cc state_reader_test.cc
    bad_input_test.cc shm_test.cc side_call_test.cc stall_test.cc state_watch_test.cc timer_test.cc
  DEPS paramo::common_transport paramo::common_hash paramo::common_wire paramo::proto_grpc
    gRPC::grpc++
  LABELS integration)
