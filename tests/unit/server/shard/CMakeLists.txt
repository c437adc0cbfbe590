paramo_test(server_shard
  SOURCES async_test.cc bundle_test.cc codec_test.cc cluster_view_test.cc cold_test.cc cold_twin_test.cc decode_test.cc history_test.cc
    push_test.cc table_follower_test.cc
    job_end_test.cc parts_test.cc round_memory_test.cc round_test.cc session_test.cc
    membership_test.cc session_release_test.cc
    edit_test.cc large_request_test.cc sync_gate_test.cc restart_test.cc
    checkpoint_transfer_test.cc replicated_state_test.cc row_residency_test.cc long_work_test.cc
  ALONE round_test.cc
  DEPS paramo::server_shard paramo::common_routing paramo::proto
  LABELS unit core)
