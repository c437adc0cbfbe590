paramo_test(common_health
  SOURCES checks_test.cc disk_pace_test.cc outage_test.cc troubles_test.cc
          holdup_watch_test.cc server_traffic_test.cc shard_count_test.cc
          latency_test.cc limit_check_test.cc miss_check_test.cc shard_service_test.cc speed_checks_test.cc zone_check_test.cc
  DEPS paramo::common_health paramo::proto
  LABELS unit)
