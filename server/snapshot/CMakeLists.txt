paramo_library(server/snapshot
  SOURCES capture_reader.cc shard_cut.cc snapshot_agent.cc snapshot_writer.cc
    spool.cc table_capture.cc table_tracker.cc
  DEPS paramo::common_snapshot paramo::server_copy paramo::server_shard
  PRIVATE_DEPS paramo::common_hash paramo::proto)
