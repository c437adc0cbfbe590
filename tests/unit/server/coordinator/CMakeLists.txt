foreach(f core_jobs_test.cc)
  if(NOT EXISTS ${CMAKE_CURRENT_SOURCE_DIR}/${f})
    return()
  endif()
endforeach()
paramo_test(server_coordinator
  SOURCES awake_time_test.cc balance_test.cc barrier_test.cc catalogue_test.cc core_jobs_test.cc
          core_test.cc data_shards_test.cc duplicates_test.cc election_test.cc embedded_kv_test.cc
          fenced_store_test.cc graces_test.cc handover_turns_test.cc job_test.cc
          jobs_test.cc leader_loop_test.cc liveness_test.cc loop_test.cc membership_test.cc
          placement_test.cc recovery_test.cc replica_sets_move_test.cc
          replica_sets_promote_test.cc replica_sets_test.cc state_store_test.cc
          rebalancer_test.cc ${PROJECT_SOURCE_DIR}/tests/sim/disk_fleet.cc
          progress_judge_test.cc replica_sets_progress_test.cc
          replica_sets_return_test.cc recovery_records_test.cc date_vote_test.cc
          releases_test.cc table_batch_test.cc validate_test.cc written_stores_test.cc
  DEPS paramo::server_coordinator paramo::common_routing paramo::proto
  LABELS unit)
paramo_test(server_quotas
  SOURCES quotas_test.cc
  DEPS paramo::server_coordinator paramo::common_routing paramo::proto
  LABELS unit)
paramo_test(server_session_leases
  SOURCES former_clients_test.cc session_leases_test.cc
  DEPS paramo::server_coordinator paramo::proto
  LABELS unit)
paramo_test(server_defaults
  SOURCES job_lease_test.cc time_flags_test.cc
  DEPS paramo::server_coordinator paramo::common_config paramo::proto
  LABELS unit)
