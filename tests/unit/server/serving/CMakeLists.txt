paramo_test(server_serving
  SOURCES call_throttle_test.cc copy_ranking_test.cc flight_limit_test.cc
          work_queue_test.cc layer_test.cc switch_test.cc backlog_test.cc grpc_format_test.cc
          connection_test.cc request_memory_test.cc send_delay_test.cc step_queue_test.cc
          request_timeout_test.cc
  DEPS paramo::server_serving paramo::client_serving paramo::client_records paramo::proto
       PkgConfig::NGHTTP2 ZLIB::ZLIB
  LABELS unit)
