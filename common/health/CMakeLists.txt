# The part that clients need for their errors.
paramo_library(common/health/outage COLD
  SOURCES findings.cc outage.cc shard_health.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_routing paramo::proto)

paramo_library(common/health COLD
  SOURCES date_check.cc gauge_family.cc latency.cc shard_service.cc sickness_checks.cc
          speed_checks.cc table_check.cc zone_check.cc server_traffic.cc shard_count.cc
          checks.cc observation.cc trouble_monitor.cc troubles.cc
          holdup_watch.cc job_check.cc limit_check.cc old_jobs.cc quota_check.cc room_check.cc
          disk_pace.cc erasure_check.cc miss_check.cc recovery_checks.cc table_use.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_metrics paramo::common_health_outage
  PRIVATE_DEPS paramo::common_routing paramo::proto)
