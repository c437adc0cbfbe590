paramo_test(common_transport EACH
  SOURCES address_test.cc broadcast_test.cc byte_buffer_test.cc client_loop_test.cc
    connections_test.cc grpc_time_test.cc listen_test.cc reconnect_test.cc shm_peer_test.cc shm_shortage_test.cc
    settings_test.cc shm_test.cc user_check_test.cc
  DEPS paramo::common_transport paramo::common_wire gRPC::grpc++
  LABELS unit)
