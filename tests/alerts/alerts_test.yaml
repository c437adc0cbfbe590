# For `promtool test rules`. Each series is healthy for 20 minutes and then
# fails. Its alert must fire once its delay has passed, and no earlier.
rule_files: [../../deploy/helm/paramo/files/alerts.yaml]
tests:
  - name: The process cannot be scraped
    interval: 1m
    input_series:
      - {series: 'up{job="paramo"}', values: 1x19 0x20}
    promql_expr_test:
      - {expr: &firing 'count by (alertname) (ALERTS{alertstate="firing"})', eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoProcessDown"}', value: 1}]
  - name: No coordinator serves the cluster
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_state_version{job="paramo"}', values: 7x19 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="ParamoNoLeader"}', value: 1}]
  - name: Shards serve neither pulls nor pushes
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_shards_offline{job="paramo"}', values: 0x19 3x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoShardsOffline"}', value: 1}]
  - name: Shards have too few replicas to accept pushes
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_shards_read_only{job="paramo"}', values: 0x19 3x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="ParamoShardsReadOnly"}', value: 1}]
  - name: Shards lack a replica
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_shards_under_replicated{job="paramo"}', values: 0x19 3x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="ParamoShardsUnderReplicated"}', value: 1}]
  - name: A server does not respond at its advertised address
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_servers_out_of_reach{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoServerOutOfReach"}', value: 1}]
  - name: The newest snapshot is over 26 hours old
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_snapshot_age_seconds{job="paramo"}', values: 90000x19 95000x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoSnapshotTooOld"}', value: 1}]
  - name: The latest snapshot lacks a model
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_snapshot_missing{job="paramo"}', values: NaN+0x19 stale}
      - {series: 'paramo_coordinator_snapshot_missing{job="paramo",name="ads"}', values: _x20 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoSnapshotIncomplete"}', value: 1}]
  - name: Scheduled snapshots fail
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_snapshot_schedules_failing{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="ParamoSnapshotScheduleFailing"}', value: 1}]
  - name: The server uses over 90% of its memory limit
    interval: 1m
    input_series:
      - {series: 'paramo_resident_memory_bytes{job="paramo"}', values: 85x19 95x20}
      - {series: 'paramo_memory_limit_bytes{job="paramo"}', values: 100x19 100x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ParamoMemoryHigh"}', value: 1}]
  - name: The server cannot write rows to disk
    interval: 1m
    input_series:
      - {series: 'paramo_flush_failures{job="paramo"}', values: 0x19 1+1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ParamoFlushFailing"}', value: 1}]
  - name: The disk is full
    interval: 1m
    input_series:
      - {series: 'paramo_disk_full{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoDiskFull"}', value: 1}]
  - name: A table grows towards the size of the disk
    interval: 1m
    input_series:
      - {series: 'paramo_largest_table_fill{job="paramo",table="ads"}', values: 0.7x19 0.8x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoTableFillsServer"}', value: 1}]
  - name: A prefix grows towards its quota, and another has no limit of bytes
    interval: 1m
    input_series:
      - {series: 'paramo_quota_stored_bytes{job="paramo",prefix="ads."}', values: 90x19 95x20}
      - {series: 'paramo_quota_stored_limit_bytes{job="paramo",prefix="ads."}', values: 100x40}
      - {series: 'paramo_quota_stored_bytes{job="paramo",prefix="feed."}', values: 500x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoQuotaNearlyFull"}', value: 1}]
  - name: Storage pressure stays high, apart from one dip
    interval: 1m
    input_series:
      # The mean of five minutes passes 0.5 at 23m.
      - {series: 'paramo_storage_pressure{job="paramo"}', values: 0x19 0.8x9 0 0.8x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 37m, exp_samples: []}
      - expr: *firing
        eval_time: 38m
        exp_samples: [{labels: '{alertname="ParamoStoragePressureHigh"}', value: 1}]
  - name: Light pacing and a short burst raise nothing
    interval: 1m
    input_series:
      - {series: 'paramo_storage_pressure{job="paramo"}', values: 0.3x19 1x4 0.3x20}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[45m])', eval_time: 45m, exp_samples: []}
  - name: A server is sick
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_servers_sick{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="ParamoServerSick"}', value: 1}]
  - name: A link is broken
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_links_broken{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="ParamoLinkBroken"}', value: 1}]
  - name: Replicas fit on no disk
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_lacking_bytes{job="paramo",server="3"}', values: _x20 2147483648x20}
    alert_rule_test:
      - {alertname: ParamoReplicasLackRoom, eval_time: 24m}
      - alertname: ParamoReplicasLackRoom
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: paramo, server: "3", severity: warning}
            exp_annotations:
              summary: Replicas fit on no disk. Server 3 lacks 2GiB.
              runbook: docs/operate/runbook.md#paramoreplicaslackroom
    promql_expr_test:
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoReplicasLackRoom"}', value: 1}]
  - name: The disks could not absorb the loss of a server
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_loss_lacking_bytes{job="paramo"}', values: 0x19 1000x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 49m, exp_samples: []}
      - expr: *firing
        eval_time: 50m
        exp_samples: [{labels: '{alertname="ParamoNoRoomForRepair"}', value: 1}]
  - name: A zone is critical
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_zones_critical{job="paramo"}', values: 0x19 1x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 49m, exp_samples: []}
      - expr: *firing
        eval_time: 50m
        exp_samples: [{labels: '{alertname="ParamoZoneCritical"}', value: 1}]
  - name: A clock is wrong
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_clocks_wrong{job="paramo"}', values: 0x19 1x40}
      - {series: 'paramo_coordinator_date_lacks_majority{job="paramo"}', values: 0x60}
    promql_expr_test:
      - {expr: *firing, eval_time: 49m, exp_samples: []}
      - expr: *firing
        eval_time: 50m
        exp_samples: [{labels: '{alertname="ParamoClockWrong"}', value: 1}]
  - name: One of three servers is slow, and its links with it
    interval: 1m
    input_series:
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="1"}', values: 0.001x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="2"}', values: 0.001x19 0.1x20}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="3"}', values: 0.001x40}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="2"}', values: 0.001x19 0.1x20}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="3"}', values: 0.001x40}
      - {series: 'paramo_link_seconds{job="paramo",instance="s2",server="1"}', values: 0.001x19 0.1x20}
      - {series: 'paramo_link_seconds{job="paramo",instance="s2",server="3"}', values: 0.001x19 0.1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoServerSlow"}', value: 1}]
  - name: One of two servers is slow
    interval: 1m
    input_series:
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="1"}', values: 0.001x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="2"}', values: 0.001x19 0.1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoServerSlow"}', value: 1}]
  - name: One link is slow
    interval: 1m
    input_series:
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="1"}', values: 0.001x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="2"}', values: 0.001x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="3"}', values: 0.001x40}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="2"}', values: 0.001x19 0.1x20}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="3"}', values: 0.001x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoLinkSlow"}', value: 1}]
  - name: The only link is slow in both directions
    interval: 1m
    input_series:
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="1"}', values: 0.001x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="2"}', values: 0.001x40}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="2"}', values: 0.001x19 0.1x20}
      - {series: 'paramo_link_seconds{job="paramo",instance="s2",server="1"}', values: 0.001x19 0.1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoLinkSlow"}', value: 2}]
  - name: One disk is slow, and one is idle
    interval: 1m
    input_series:
      - {series: 'paramo_disk_seconds{job="paramo",instance="s1"}', values: 0.001x40}
      - {series: 'paramo_disk_seconds{job="paramo",instance="s2"}', values: 0.001x19 0.1x20}
      - {series: 'paramo_disk_seconds{job="paramo",instance="s3"}', values: NaN+0x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ParamoDiskSlow"}', value: 1}]
  - name: Evenly high latencies raise nothing
    interval: 1m
    input_series:
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="1"}', values: 0.02x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="2"}', values: 0.08x40}
      - {series: 'paramo_probe_seconds{job="paramo",instance="c",server="3"}', values: 0.04x40}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="2"}', values: 0.6x40}
      - {series: 'paramo_link_seconds{job="paramo",instance="s1",server="3"}', values: 0.3x40}
      - {series: 'paramo_disk_seconds{job="paramo",instance="s1"}', values: 0.1x40}
      - {series: 'paramo_disk_seconds{job="paramo",instance="s2"}', values: 0.4x40}
      - {series: 'paramo_disk_seconds{job="paramo",instance="s3"}', values: 0.2x40}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[40m])', eval_time: 40m, exp_samples: []}
  - name: A table crowds out the others
    interval: 1m
    input_series:
      - {series: 'paramo_table_crowding{job="paramo",resource="memory",table="ads"}', values: 0x19 0.9x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoTableCrowdsServer"}', value: 1}]
  - name: Requests fail
    interval: 1m
    input_series:
      - {series: 'paramo_requests_failing{job="paramo",activity="push"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="ParamoRequestsFailing"}', value: 1}]
  - name: Background work is stalled
    interval: 1m
    input_series:
      - {series: 'paramo_work_stalled{job="paramo",activity="copy"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoWorkStalled"}', value: 1}]
  - name: Replicas are damaged
    interval: 1m
    input_series:
      - {series: 'paramo_damaged_shards{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoReplicasDamaged"}', value: 1}]
  - name: Copies conflict
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_shards_conflicting{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoCopiesConflict"}', value: 1}]
  - name: A loss is not acknowledged
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_losses{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
      - expr: *firing
        eval_time: 21m
        exp_samples: [{labels: '{alertname="ParamoDataLost"}', value: 1}]
  - name: An erasure log passes three quarters of its limit
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_erased_keys{job="paramo"}', values: 75x19 76x20}
      - {series: 'paramo_coordinator_erased_keys_limit{job="paramo"}', values: 100x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoErasureLogNearlyFull"}', value: 1}]
  - name: A certificate expires within 14 days
    interval: 1m
    input_series:
      - {series: 'paramo_tls_certificate_expiry_timestamp_seconds{job="paramo"}', values: 1296000x19 1123200x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoCertificateExpiring"}', value: 1}]
  - name: A job is held up briefly, and then for long
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_jobs_held_up{job="paramo"}', values: 0x9 1x3 0x5 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 13m, exp_samples: []}
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoJobHeldUp"}', value: 1}]
  - name: New TLS files are unusable
    interval: 1m
    input_series:
      - {series: 'paramo_tls_reload_failing{job="paramo"}', values: 0x19 1x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoCertificateReloadFailing"}', value: 1}]
  - name: The only coordinator is gone
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_state_version{job="paramo"}', values: 7x19 stale}
    promql_expr_test:
      - {expr: *firing, eval_time: 21m, exp_samples: []}
      - expr: *firing
        eval_time: 22m
        exp_samples: [{labels: '{alertname="ParamoNoLeader"}', value: 1}]
  - name: A standby, a new leader, no snapshot and other software raise nothing
    interval: 1m
    input_series:
      - {series: 'paramo_coordinator_state_version{job="paramo",instance="a"}', values: 7x4 stale}
      - {series: 'paramo_coordinator_state_version{job="paramo",instance="b"}', values: 0x4 8x20}
      - {series: 'paramo_coordinator_state_version{job="paramo",instance="c"}', values: 0x20}
      - {series: 'paramo_coordinator_snapshot_age_seconds{job="paramo"}', values: NaN+0x20}
      - {series: 'up{job="other"}', values: 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 20m, exp_samples: []}
  - name: A serving process cannot follow its alias
    interval: 1m
    input_series:
      - {series: 'paramo_serve_healthy{job="paramo"}', values: 1x19 0x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="ParamoServingUnhealthy"}', value: 1}]
  - name: The served version is old
    interval: 1m
    input_series:
      - {series: 'paramo_serve_version_age_seconds{job="paramo"}', values: 92460+60x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoServingVersionStale"}', value: 1}]
  - name: Lookups are refused
    interval: 1m
    input_series:
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="ok"}', values: 0+1000x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="overloaded"}', values: 0x19 100+100x20}
    promql_expr_test:
      - {expr: *firing, eval_time: 24m, exp_samples: []}
      - expr: *firing
        eval_time: 25m
        exp_samples: [{labels: '{alertname="ParamoServingErrors"}', value: 1}]
  - name: Lookups are slow
    interval: 1m
    input_series:
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Lookup",le="0.067"}', values: 0+1000x19 19500+500x20}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Lookup",le="0.268"}', values: 0+1000x40}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Lookup",le="+Inf"}', values: 0+1000x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ParamoServingSlow"}', value: 1}]
  - name: Searches are slow
    interval: 1m
    input_series:
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Retrieve",le="0.537"}', values: 0+1000x19 19500+500x20}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Retrieve",le="2.147"}', values: 0+1000x40}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Retrieve",le="+Inf"}', values: 0+1000x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 29m, exp_samples: []}
      - expr: *firing
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ParamoServingSlow"}', value: 1}]
  - name: The recall stays below its target
    interval: 1m
    input_series:
      - {series: 'paramo_serve_search_recall{job="paramo"}', values: 0.97x19 0.58x20}
      - {series: 'paramo_serve_search_queries_total{job="paramo",search="index"}', values: 0+100x40}
      - {series: 'paramo_serve_search_recall_target{job="paramo"}', values: 0.95x40}
    promql_expr_test:
      - {expr: *firing, eval_time: 34m, exp_samples: []}
      - expr: *firing
        eval_time: 35m
        exp_samples: [{labels: '{alertname="ParamoServingRecallLow"}', value: 1}]
  - name: A start, a daily release, mistakes of callers, a brief failure and idleness raise nothing
    interval: 1m
    input_series:
      - {series: 'paramo_serve_healthy{job="paramo"}', values: 0x9 1x30}
      - {series: 'paramo_serve_version_age_seconds{job="paramo"}', values: 86400+60x19 600+60x20}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="ok"}', values: 0+1000x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="invalid"}', values: 0+500x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="loading"}', values: 0+500x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="cancelled"}', values: 0+500x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="late"}', values: 0+5x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Lookup",outcome="failed"}', values: 0x9 3000x30}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Retrieve",outcome="ok"}', values: 0x40}
      - {series: 'paramo_serve_responses_total{job="paramo",method="Retrieve",outcome="failed"}', values: 0x9 1x30}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Lookup",le="0.067"}', values: 0+995x40}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Lookup",le="+Inf"}', values: 0+1000x40}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Retrieve",le="0.067"}', values: 0x40}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Retrieve",le="0.537"}', values: 0+10x40}
      - {series: 'paramo_serve_request_seconds_bucket{job="paramo",method="Retrieve",le="+Inf"}', values: 0+10x40}
      - {series: 'paramo_serve_search_recall{job="paramo"}', values: 0.94x9 0.6 0.94x29}
      - {series: 'paramo_serve_search_queries_total{job="paramo",search="index"}', values: 0+100x40}
      - {series: 'paramo_serve_search_recall_target{job="paramo"}', values: 0.95x40}
      - {series: 'paramo_serve_search_recall{job="paramo",instance="idle"}', values: 0.6x40}
      - {series: 'paramo_serve_search_queries_total{job="paramo",instance="idle",search="index"}', values: 9x40}
      - {series: 'paramo_serve_search_queries_total{job="paramo",instance="idle",search="exact"}', values: 0+100x40}
      - {series: 'paramo_serve_search_recall_target{job="paramo",instance="idle"}', values: 0.95x40}
    promql_expr_test:
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[1h])', eval_time: 39m, exp_samples: []}
