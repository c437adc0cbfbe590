paramo_library(server/shard
  SOURCES
    closed_round.cc cluster_view.cc cold_row_loader.cc counters.cc decode.cc
    flush_progress.cc job_table.cc key_numbers.cc pulled_rows.cc push_checker.cc
    push_record.cc refusal.cc round.cc round_durability.cc round_mean.cc
    round_memory.cc row_evictor.cc row_expirer.cc session.cc session_table.cc shard.cc
    shard_apply.cc shard_checkpoint.cc shard_cold.cc shard_flush.cc shard_job.cc
    shard_lifecycle.cc shard_pull.cc shard_push.cc shard_state.cc
    shard_tables.cc waiting.cc
  DEPS paramo::common_wire paramo::common_strand paramo::common_metrics
    paramo::common_clock paramo::common_mem paramo::common_routing
    paramo::server_replication paramo::server_sync paramo::server_table
    paramo::server_rule paramo::server_store
  PRIVATE_DEPS paramo::proto)
