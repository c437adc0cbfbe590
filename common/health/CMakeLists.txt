paramo_library(common/health COLD
  SOURCES checks.cc observation.cc shard_health.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::proto)
