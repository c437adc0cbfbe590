paramo_test(server_compression
  SOURCES compressed_push_test.cc
  DEPS paramo::server_shard paramo::common_routing paramo::proto
  LABELS unit)
