paramo_library(client/snapshot COLD
  SOURCES cluster_date.cc cluster_runs.cc erased_rows.cc job_writes.cc
    copy.cc create.cc export.cc inspect.cc restore.cc restore_plan.cc quota_room.cc
    results.cc row_loader.cc
    snapshot_reader.cc
    chunk_pool.cc load_plan.cc parallel_loader.cc stage.cc stage_records.cc staged_load.cc
    final_rows.cc load_rows.cc lost_limits.cc lost_settings.cc row_merger.cc stage_names.cc staging_tables.cc
    erasure_follower.cc
  DEPS paramo::client_core
  PRIVATE_DEPS paramo::client_records paramo::common_hash paramo::common_routing paramo::common_snapshot
    paramo::common_tensor_file paramo::proto)
