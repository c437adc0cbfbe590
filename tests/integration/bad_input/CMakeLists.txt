# Bad input, each case against a real server over a real socket.
paramo_test(bad_input
  SOURCES bad_input_testing.cc command_line_test.cc connection_test.cc
    deadline_test.cc epoch_test.cc flood_test.cc message_test.cc
    overload_test.cc replication_test.cc section_test.cc session_test.cc shm_test.cc
    store_test.cc value_test.cc ../transport/transport_testing.cc
  ALONE replication_test.cc
  DEPS paramo::tests_integration_cluster paramo::common_transport
    paramo::common_hash paramo::common_wire paramo::common_routing
    paramo::server_replication paramo::proto_grpc gRPC::grpc++
    RocksDB::rocksdb-shared
  LABELS integration)
add_dependencies(bad_input_test paramo-coordinator paramo-server paramo-worker
  paramo)
