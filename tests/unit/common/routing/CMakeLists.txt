paramo_test(common_routing
  SOURCES returning_copy_test.cc routing_test.cc shard_map_test.cc
  DEPS paramo::common_routing paramo::proto
  LABELS unit)
