paramo_library(common/routing
  SOURCES erasure_log.cc features.cc lineage.cc missing_servers.cc quotas.cc
          commit_position.cc losses.cc returning_copy.cc routing.cc
          server_releases.cc shard_map.cc
  DEPS paramo::common_base
  PRIVATE_DEPS paramo::common_hash paramo::proto)
