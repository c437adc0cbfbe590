paramo_library(server/service
  SOURCES
    server.cc server_gauges.cc shard_host.cc watched_service.cc
    ticks/shard_turns.cc ticks/tick_schedule.cc
    requests/data_service.cc requests/helpers.cc requests/plan.cc
    requests/push_pacer.cc requests/request.cc requests/request_health.cc
    requests/section_access.cc requests/hint_service.cc requests/directory.cc
    requests/session_queues.cc
    quotas/quota_meter.cc quotas/quota_pacer.cc
    peers/checkpoint_sender.cc peers/checkpoint_taker.cc peers/peer_links.cc
    peers/peer_queue.cc peers/peer_service.cc peers/replica_io.cc
    peers/rebuild_limiter.cc peers/replica_port.cc peers/peer_outbox.cc
    storage/commit_hints.cc storage/log_budget.cc storage/derived_sizes.cc
    storage/memory_governor.cc storage/process_memory.cc
    storage/row_damage.cc storage/server_log.cc storage/server_storage.cc storage/storage_monitor.cc
    storage/disk_latency.cc storage/leftover_copies.cc storage/table_growth.cc
    storage/missed_purges.cc storage/purge.cc storage/purge_service.cc
    storage/copy_sizes.cc storage/storage_reporter.cc peers/copy_meter.cc
    control/position_reporter.cc
    startup/log_replayer.cc startup/mark_copies.cc
    startup/file_proof.cc
    startup/replay_plan.cc startup/start_verdict.cc startup/startup_progress.cc
    startup/startup_damage.cc startup/startup_reporter.cc startup/stored_meta.cc
    startup/shard_startup.cc startup/stored_rows.cc storage/stored_view.cc
    control/coordinator_link.cc control/progress_reporter.cc control/restart.cc
    control/cluster_release.cc control/loading_reporter.cc control/shard_watch.cc
  DEPS paramo::common_health paramo::common_transport paramo::common_wire paramo::server_log
    paramo::server_shard paramo::server_store
  PRIVATE_DEPS paramo::common_config paramo::common_routing paramo::common_snapshot
    paramo::server_admin paramo::server_snapshot paramo::proto_grpc)
paramo_binary(paramo-server
  SOURCES server_main.cc
  DEPS paramo::server_service paramo::common_config)
paramo_start_quickly(paramo-server)
