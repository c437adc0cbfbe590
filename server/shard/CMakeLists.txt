paramo_library(server/shard
  SOURCES
    checkpoint_transfer.cc cluster_view.cc counters.cc decode.cc push_checker.cc
    push_record.cc refusal.cc replicated_state.cc shard.cc shard_apply.cc
    shard_flush.cc shard_job.cc shard_lifecycle.cc shard_pull.cc shard_push.cc
    shard_state.cc shard_tables.cc table_follower.cc waiting.cc
    holds.cc written_tables.cc quota_view.cc
    rounds/closed_round.cc rounds/key_numbers.cc rounds/round.cc
    rounds/round_durability.cc rounds/round_mean.cc rounds/round_memory.cc
    rows/announced_rows.cc rows/expiry_lag.cc rows/largest_table.cc
    rows/cold_row_loader.cc rows/flush_progress.cc rows/paced_reader.cc
    rows/pulled_rows.cc rows/row_evictor.cc rows/row_expirer.cc
    rows/row_limiter.cc rows/row_residency.cc rows/row_trim.cc
    sessions/job_table.cc sessions/membership.cc sessions/session.cc
    sessions/session_table.cc
  DEPS paramo::common_wire paramo::common_strand paramo::common_metrics
    paramo::common_clock paramo::common_mem paramo::common_routing
    paramo::server_replication paramo::server_sync paramo::server_table
    paramo::common_update paramo::server_store
  PRIVATE_DEPS paramo::proto paramo::common_snapshot)
