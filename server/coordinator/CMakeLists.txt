add_subdirectory(dashboard)

paramo_library(server/coordinator COLD
  SOURCES
    changes.cc coordinator.cc core.cc core_requests.cc loop.cc membership.cc
    preflight.cc request_policy.cc service.cc state_store.cc stats_service.cc validate.cc
    dashboard/access.cc dashboard/dashboard.cc dashboard/health_json.cc
    dashboard/server_poller.cc dashboard/version_poller.cc
    closed_session_log.cc time_flags.cc
    federation_host.cc membership_messages.cc server_contact.cc session_leases.cc
    dates/date_keeper.cc dates/date_record.cc dates/date_vote.cc
    groups/groups.cc groups/roster.cc
    jobs/federation_reports.cc
    jobs/barrier.cc jobs/data_shards.cc jobs/job.cc jobs/job_members.cc
    jobs/worker_release.cc
    jobs/job_report.cc jobs/job_spec.cc jobs/jobs.cc jobs/listings.cc
    kv/embedded_kv.cc kv/embedded_kv_lease.cc kv/etcd_client.cc kv/etcd_kv.cc
    kv/etcd_watch.cc kv/kv_history.cc kv/kv_store.cc
    leader/election.cc leader/leader_loop.cc leader/leadership.cc
    history/cluster_events.cc history/history.cc history/history_writer.cc
    history/job_facts.cc history/metric_repeats.cc jobs/worker_steps.cc
    history/run_guesses.cc history/run_log.cc
    history/run_recorder.cc history/thinning.cc
    monitor/job_gauges.cc monitor/job_selection.cc monitor/monitor.cc
    monitor/placement_progress.cc monitor/quota_gauges.cc
    placement/balance.cc placement/liveness.cc placement/placement.cc
    placement/prober.cc placement/replica_sets.cc placement/replica_sets_move.cc
    placement/replica_sets_promote.cc placement/replica_sets_progress.cc
    placement/progress_judge.cc placement/copysets.cc placement/planner.cc
    placement/cluster_facts.cc placement/graces.cc placement/move_round.cc
    placement/rebalancer.cc placement/repair_round.cc placement/room_ledger.cc
    placement/second_replica.cc placement/server_sizes.cc
    placement/fences.cc placement/handover_turns.cc placement/shares.cc placement/zones.cc
    placement/replica_sets_return.cc placement/shard_evidence.cc recovery/recovery_records.cc
    recovery/erasure_logs.cc recovery/foreign_servers.cc
    recovery/duplicates.cc recovery/rebuild.cc recovery/recovery.cc state_version.cc
    snapshots/agents.cc snapshots/job_checkpoint.cc snapshots/leveler.cc
    snapshots/manifest_builder.cc snapshots/publish.cc snapshots/schedules.cc
    snapshots/attempts.cc snapshots/scrubber.cc snapshots/selection.cc snapshots/upkeep.cc
    snapshots/erasure_marks.cc snapshots/erasure_sharer.cc snapshots/written_stores.cc
    snapshots/cluster_cut.cc snapshots/copy_driver.cc snapshots/coverage.cc
    snapshots/group_pauses.cc snapshots/laggards.cc snapshots/losses.cc snapshots/primary_claim.cc
    snapshots/operations.cc snapshots/outcomes.cc snapshots/snapshot_driver.cc snapshots/take_snapshot.cc
    tables/catalogue.cc tables/gradient_options.cc tables/table_spec.cc
    tables/quotas.cc
  DEPS paramo::common_base paramo::common_clock paramo::common_codec paramo::common_etcd paramo::common_metrics
       paramo::common_health paramo::common_snapshot paramo::common_transport paramo::common_wire
  PRIVATE_DEPS paramo::common_rocks paramo::common_routing paramo::common_text paramo::common_versions
               paramo::common_rules paramo::common_update paramo::proto_etcd paramo::proto_grpc
               paramo::common_config paramo_dashboard_files OpenSSL::Crypto paramo::server_copy paramo::server_federated RocksDB::rocksdb-shared)

# The main also links the update rules, to check tables against them.
paramo_binary(paramo-coordinator
  SOURCES coordinator_main.cc
  DEPS paramo::server_coordinator paramo::common_update paramo::common_config)
paramo_start_quickly(paramo-coordinator)
