# Prometheus alert rules, explained in docs/operate/runbook.md. Scrape jobs must have
# "paramo" in their names, and the coordinators of a cluster must share one job.
groups:
  - name: paramo
    rules:
      - alert: ParamoProcessDown
        expr: up{job=~".*paramo.*"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The process cannot be scraped.
          runbook: docs/operate/runbook.md#paramoprocessdown
      - alert: ParamoNoLeader
        expr: |
          max by (namespace, job) (paramo_coordinator_state_version) == 0
          or (0 * max by (namespace, job) (last_over_time(paramo_coordinator_state_version[1d]))
              unless on (namespace, job) paramo_coordinator_state_version)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: No coordinator serves the cluster.
          runbook: docs/operate/runbook.md#paramonoleader
      - alert: ParamoShardsOffline
        expr: paramo_coordinator_shards_offline > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Shards serve neither pulls nor pushes.
          runbook: docs/operate/runbook.md#paramoshardsoffline
      - alert: ParamoShardsReadOnly
        expr: paramo_coordinator_shards_read_only > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: Shards have too few replicas to accept pushes.
          runbook: docs/operate/runbook.md#paramoshardsreadonly
      - alert: ParamoShardsUnderReplicated
        expr: paramo_coordinator_shards_under_replicated > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Shards lack a replica.
          runbook: docs/operate/runbook.md#paramoshardsunderreplicated
      - alert: ParamoReplicasLackRoom
        expr: paramo_coordinator_lacking_bytes > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Replicas fit on no disk. Server {{ $labels.server }} lacks {{ $value | humanize1024 }}B.
          runbook: docs/operate/runbook.md#paramoreplicaslackroom
      - alert: ParamoNoRoomForRepair
        expr: paramo_coordinator_loss_lacking_bytes > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The disks lack {{ $value | humanize1024 }}B to absorb the loss of a server.
          runbook: docs/operate/runbook.md#paramonoroomforrepair
      - alert: ParamoServerSick
        expr: paramo_coordinator_servers_sick > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: A server is up but stalled, isolated or unreachable for clients.
          runbook: docs/operate/runbook.md#paramoserversick
      - alert: ParamoLinkBroken
        expr: paramo_coordinator_links_broken > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: Two servers cannot replicate with each other.
          runbook: docs/operate/runbook.md#paramolinkbroken
      - alert: ParamoZoneCritical
        expr: paramo_coordinator_zones_critical > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: The loss of one zone would stop training.
          runbook: docs/operate/runbook.md#paramozonecritical
      - alert: ParamoClockWrong
        expr: >-
          paramo_coordinator_clocks_wrong
          + paramo_coordinator_date_lacks_majority > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: A host has a wrong date, or no date has a majority.
          runbook: docs/operate/runbook.md#paramoclockwrong
      - alert: ParamoServerSlow
        # The typical value is the median, or the lower one of two.
        expr: |
          paramo_probe_seconds > on (namespace, job, instance) group_left 0.02 + 5 * (
            min without (server) (paramo_probe_seconds) and count without (server) (paramo_probe_seconds) == 2
            or quantile without (server) (0.5, paramo_probe_seconds))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Server {{ $labels.server }} answers much more slowly than its peers.
          runbook: docs/operate/runbook.md#paramoserverslow
      - alert: ParamoLinkSlow
        # A link is compared with the probes of its target and with the sender's other links.
        expr: |
          paramo_link_seconds > on (namespace, server) group_left
            0.02 + 5 * max by (namespace, server) (paramo_probe_seconds)
          unless paramo_link_seconds <= on (namespace, job, instance) group_left 0.02 + 5 * (
            min without (server) (paramo_link_seconds) and count without (server) (paramo_link_seconds) == 2
            or quantile without (server) (0.5, paramo_link_seconds) and count without (server) (paramo_link_seconds) > 2)
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The link to server {{ $labels.server }} is much slower than the others.
          runbook: docs/operate/runbook.md#paramolinkslow
      - alert: ParamoDiskSlow
        # A server without recent writes reports NaN, which >= 0 leaves out.
        expr: |
          paramo_disk_seconds > on (namespace, job) group_left 0.05 + 5 * (
            min by (namespace, job) (paramo_disk_seconds >= 0) and count by (namespace, job) (paramo_disk_seconds >= 0) == 2
            or quantile by (namespace, job) (0.5, paramo_disk_seconds >= 0))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The server's disk is much slower than those of its peers.
          runbook: docs/operate/runbook.md#paramodiskslow
      - alert: ParamoTableCrowdsServer
        expr: max_over_time(paramo_table_crowding[1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Table {{ $labels.table }} takes the server's {{ $labels.resource }} and slows other tables down.
          runbook: docs/operate/runbook.md#paramotablecrowdsserver
      - alert: ParamoRequestsFailing
        # The range bridges the gaps between failures of clients that restart.
        expr: max_over_time(paramo_requests_failing[1m]) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: The server refuses valid requests or does not answer them.
          runbook: docs/operate/runbook.md#paramorequestsfailing
      - alert: ParamoWorkStalled
        expr: max_over_time(paramo_work_stalled[1m]) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Background work keeps failing or makes no progress.
          runbook: docs/operate/runbook.md#paramoworkstalled
      - alert: ParamoReplicasDamaged
        expr: paramo_damaged_shards > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The server has damaged replicas that are not repaired yet.
          runbook: docs/operate/runbook.md#paramoreplicasdamaged
      - alert: ParamoCopiesConflict
        expr: paramo_coordinator_shards_conflicting > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: A copy has acknowledged pushes that its primary lacks.
          runbook: docs/operate/runbook.md#paramocopiesconflict
      - alert: ParamoDataLost
        expr: paramo_coordinator_losses > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: A recovery may have lost acknowledged pushes.
          runbook: docs/operate/runbook.md#paramodatalost
      - alert: ParamoErasureLogNearlyFull
        expr: paramo_coordinator_erased_keys > 0.75 * paramo_coordinator_erased_keys_limit
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The record of a table's erased keys is over three quarters full.
          runbook: docs/operate/runbook.md#paramoerasurelognearlyfull
      - alert: ParamoServerOutOfReach
        expr: paramo_coordinator_servers_out_of_reach > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A server does not respond at its advertised address.
          runbook: docs/operate/runbook.md#paramoserveroutofreach
      - alert: ParamoJobHeldUp
        expr: paramo_coordinator_jobs_held_up > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The workers of a job wait for a slow or hung worker.
          runbook: docs/operate/runbook.md#paramojobheldup
      - alert: ParamoSnapshotTooOld
        expr: paramo_coordinator_snapshot_age_seconds > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The newest snapshot is over 26 hours old.
          runbook: docs/operate/runbook.md#paramosnapshottooold
      - alert: ParamoSnapshotIncomplete
        expr: paramo_coordinator_snapshot_missing > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The latest snapshot lacks the model or table {{ $labels.name }}.
          runbook: docs/operate/runbook.md#paramosnapshotincomplete
      - alert: ParamoSnapshotScheduleFailing
        expr: paramo_coordinator_snapshot_schedules_failing > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Scheduled snapshots fail.
          runbook: docs/operate/runbook.md#paramosnapshotschedulefailing
      - alert: ParamoMemoryHigh
        expr: paramo_resident_memory_bytes / paramo_memory_limit_bytes > 0.9
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The server uses over 90% of its memory limit.
          runbook: docs/operate/runbook.md#paramomemoryhigh
      - alert: ParamoFlushFailing
        expr: increase(paramo_flush_failures[5m]) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: The server cannot write rows to disk.
          runbook: docs/operate/runbook.md#paramoflushfailing
      - alert: ParamoDiskFull
        expr: paramo_disk_full > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: The server refuses pushes because its disk is full.
          runbook: docs/operate/runbook.md#paramodiskfull
      - alert: ParamoTableFillsServer
        expr: paramo_largest_table_fill > 0.75
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The server is nearly full; its largest table is {{ $labels.table }}.
          runbook: docs/operate/runbook.md#paramotablefillsserver
      - alert: ParamoQuotaNearlyFull
        expr: paramo_quota_stored_bytes / paramo_quota_stored_limit_bytes > 0.9
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: The tables of prefix {{ $labels.prefix }} use over 90% of its quota.
          runbook: docs/operate/runbook.md#paramoquotanearlyfull
      - alert: ParamoStoragePressureHigh
        # The pressure rises and falls with each flush, so the rule averages it.
        expr: avg_over_time(paramo_storage_pressure[5m]) > 0.5
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The server slows pushes down because storage cannot keep up.
          runbook: docs/operate/runbook.md#paramostoragepressurehigh
      - alert: ParamoCertificateExpiring
        expr: paramo_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: A certificate expires within 14 days.
          runbook: docs/operate/runbook.md#paramocertificateexpiring
      - alert: ParamoCertificateReloadFailing
        expr: paramo_tls_reload_failing > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: New TLS files are unusable.
          runbook: docs/operate/runbook.md#paramocertificatereloadfailing
  # These concern the processes of `paramo serve`, which are not part of the cluster.
  - name: paramo-serving
    rules:
      - alert: ParamoServingUnhealthy
        expr: paramo_serve_healthy == 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The serving process cannot follow its alias, or cannot answer some requests.
          runbook: docs/operate/runbook.md#paramoservingunhealthy
      - alert: ParamoServingVersionStale
        expr: paramo_serve_version_age_seconds > 26 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The version that is served is over 26 hours old.
          runbook: docs/operate/runbook.md#paramoservingversionstale
      - alert: ParamoServingErrors
        # A single failure leaves the range before the delay has passed.
        expr: |
          sum without (outcome) (rate(paramo_serve_responses_total{outcome=~"late|overloaded|failed"}[3m]))
          > 0.01 * sum without (outcome) (rate(paramo_serve_responses_total[3m]))
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Over 1% of the {{ $labels.method }} requests fail, are refused or miss their deadline.
          runbook: docs/operate/runbook.md#paramoservingerrors
      - alert: ParamoServingSlow
        expr: |
          histogram_quantile(0.99, rate(paramo_serve_request_seconds_bucket{method="Lookup"}[3m])) > 0.1
          or histogram_quantile(0.99, rate(paramo_serve_request_seconds_bucket{method="Retrieve"}[3m])) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Over 1% of the {{ $labels.method }} requests are slow.
          runbook: docs/operate/runbook.md#paramoservingslow
      - alert: ParamoServingRecallLow
        # The process estimates its recall from a sample, so the rule averages it and allows a margin.
        # The estimate does not matter while the process answers by exact scans, or is idle.
        expr: |
          avg_over_time(paramo_serve_search_recall[5m]) < paramo_serve_search_recall_target - 0.02
          and ignoring (search) rate(paramo_serve_search_queries_total{search="index"}[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: Searches of {{ $labels.table }} find fewer of the best rows than the target.
          runbook: docs/operate/runbook.md#paramoservingrecalllow
