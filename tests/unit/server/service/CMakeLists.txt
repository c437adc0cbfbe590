paramo_test(server_service
  SOURCES checkpoint_test.cc data_service_test.cc helpers_test.cc log_replay_test.cc peer_links_test.cc
          peer_queue_test.cc shard_host_test.cc tick_schedule_test.cc
  ALONE data_service_test.cc
  DEPS paramo::server_service paramo::common_routing paramo::proto
  LABELS unit)
paramo_test(server_step
  SOURCES many_workers_test.cc refresh_test.cc step_test.cc
  DEPS paramo::server_service paramo::common_routing paramo::proto
  LABELS unit)
# Counts every operator new of its process.
paramo_test(server_allocations
  SOURCES allocations_test.cc
  DEPS paramo::server_service paramo::common_routing paramo::proto
  LABELS unit)
paramo_test(server_health
  SOURCES leftover_copies_test.cc request_health_test.cc watch_timeout_test.cc
  DEPS paramo::server_service paramo::proto
  LABELS unit)
paramo_test(server_pacing
  SOURCES long_run_test.cc memory_governor_test.cc pacing_test.cc quota_pacer_test.cc
          rebuild_limiter_test.cc start_verdict_test.cc
  DEPS paramo::server_service paramo::proto
  LABELS unit)
