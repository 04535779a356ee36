# Alerting rules for NoKV. Scrape each cluster as one job whose name begins with "nokv".
# The runbooks are in docs/monitoring.md. Every expression ends with its threshold.
groups:
  - name: nokv-problems
    rules:
      # Whatever `nokv cluster status` reports. The severity is the problem's.
      - alert: NokvClusterProblem
        expr: max by (job, check, severity) (nokv_placement_problems) > 0
        for: 5m
        annotations:
          summary: "{{ $labels.job }} fails the check {{ $labels.check }}; run nokv cluster status"
          runbook: docs/monitoring.md#nokvclusterproblem

  - name: nokv-nodes
    rules:
      - alert: NokvNodeDown
        expr: up{job=~"nokv.*"} == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} does not respond"
          runbook: docs/monitoring.md#nokvnodedown
      - alert: NokvNodeRestarting
        expr: changes(process_start_time_seconds{job=~"nokv.*"}[30m]) >= 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} has restarted at least three times in 30 minutes"
          runbook: docs/monitoring.md#nokvnoderestarting
      # Stores that NokvNodeDown reports are subtracted.
      - alert: NokvStoreDisconnected
        expr: |
          sum by (job) (nokv_placement_stores{state=~"disconnected|down"})
            - sum by (job) (1 - up{job=~"nokv.*"}) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A store of {{ $labels.job }} sends no heartbeats to placement
          runbook: docs/monitoring.md#nokvstoredisconnected
      # Each clock is compared with the median of the cluster, so that Prometheus' own clock does not matter.
      - alert: NokvClockSkew
        expr: |
          abs(
            nokv_clock_unix_seconds - timestamp(nokv_clock_unix_seconds)
            - on (job) group_left ()
            quantile by (job) (0.5, nokv_clock_unix_seconds - timestamp(nokv_clock_unix_seconds))
          ) > 0.5
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: The clock of {{ $labels.instance }} differs from the other nodes by more than 500 ms
          runbook: docs/monitoring.md#nokvclockskew
      - alert: NokvMixedVersions
        expr: count by (job) (count by (job, version) (nokv_build_info)) > 1
        for: 1d
        labels: { severity: warning }
        annotations:
          summary: The nodes of {{ $labels.job }} have run different versions for a day
          runbook: docs/monitoring.md#nokvmixedversions
      - alert: NokvCertificateExpiring
        expr: (nokv_tls_certificate_expires_unix_seconds - time()) / 86400 < 30
        labels: { severity: warning }
        annotations:
          summary: The certificate of {{ $labels.instance }} expires within 30 days
          runbook: docs/monitoring.md#nokvcertificateexpiring

  - name: nokv-regions
    rules:
      - alert: NokvPlacementWithoutLeader
        expr: max by (job) (nokv_placement_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Placement of {{ $labels.job }} has no leader
          runbook: docs/monitoring.md#nokvplacementwithoutleader
      - alert: NokvRegionWithoutLeader
        expr: nokv_regions_without_leader > 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: Regions on {{ $labels.instance }} have no leader
          runbook: docs/monitoring.md#nokvregionwithoutleader
      # The range bridges a change of placement's leader.
      - alert: NokvRegionsUnderReplicated
        expr: max by (job) (max_over_time(nokv_placement_regions_under_replicated[2m])) > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Regions of {{ $labels.job }} have had too few replicas for an hour
          runbook: docs/monitoring.md#nokvregionsunderreplicated
      - alert: NokvReplicasDiffer
        expr: |
          nokv_consistency_failed_replicas
            + ignoring (result) increase(nokv_consistency_checks_total{result="no_majority"}[1d]) > 0
        labels: { severity: critical }
        annotations:
          summary: The consistency check has failed on {{ $labels.instance }}
          runbook: docs/monitoring.md#nokvreplicasdiffer

  - name: nokv-disks
    rules:
      # A store that rejects writes counts as having no free space.
      - alert: NokvDiskLow
        expr: |
          (
            nokv_disk_bytes{kind="free"} / ignoring (kind) nokv_disk_bytes{kind="total"}
              * ignoring (kind) (1 - nokv_disk_low) >= 0.05
          ) < 0.15
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: Less than 15% of the disk of {{ $labels.instance }} is free
          runbook: docs/monitoring.md#nokvdisklow
      - alert: NokvDiskAlmostFull
        expr: |
          nokv_disk_bytes{kind="free"} / ignoring (kind) nokv_disk_bytes{kind="total"}
            * ignoring (kind) (1 - nokv_disk_low) < 0.05
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: The disk of {{ $labels.instance }} is almost full
          runbook: docs/monitoring.md#nokvdiskalmostfull
      - alert: NokvDiskErrors
        expr: increase(nokv_rocksdb_background_errors_total[30m]) > 0
        labels: { severity: critical }
        annotations:
          summary: A flush or compaction has failed on {{ $labels.instance }}
          runbook: docs/monitoring.md#nokvdiskerrors
      - alert: NokvDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(nokv_raft_log_write_synced_seconds_bucket[5m])
          )) > 0.1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Log writes on {{ $labels.instance }} take more than 100 ms
          runbook: docs/monitoring.md#nokvdiskslow
      - alert: NokvNodeStalled
        expr: nokv_stalled_seconds > 10
        labels: { severity: critical }
        annotations:
          summary: The Raft threads of {{ $labels.instance }} do not respond
          runbook: docs/monitoring.md#nokvnodestalled
      - alert: NokvWriteStall
        expr: nokv_rocksdb_write_stopped == 1
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: RocksDB has stopped all writes on {{ $labels.instance }}
          runbook: docs/monitoring.md#nokvwritestall

  - name: nokv-requests
    rules:
      - alert: NokvReadLatencyHigh
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(nokv_request_seconds_bucket{call=~"KvGet|KvBatchGet|RawGet|RawBatchGet"}[5m])
          )) > 0.25
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Reads on {{ $labels.instance }} take more than 250 ms
          runbook: docs/monitoring.md#nokvreadlatencyhigh
      - alert: NokvCommitLatencyHigh
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (
            rate(nokv_request_seconds_bucket{call=~"KvPrewrite|KvCommit|RawPut|RawBatchPut"}[5m])
          )) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Commits on {{ $labels.instance }} take more than a second
          runbook: docs/monitoring.md#nokvcommitlatencyhigh
      - alert: NokvServerBusy
        expr: rate(nokv_server_is_busy_total[5m]) > 1
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} rejects requests with server_is_busy"
          runbook: docs/monitoring.md#nokvserverbusy

  - name: nokv-data
    rules:
      # Backups hold the safe point on purpose, and have alerts of their own.
      - alert: NokvSafePointStuck
        expr: |
          max by (job) (nokv_placement_safe_point_age_seconds and nokv_placement_gc_life_seconds > 0)
            - max by (job) (
              nokv_placement_gc_life_seconds
              or nokv_placement_safe_point_hold_age_seconds{kind="service", holder=~"(log-)?backup/.*"}
            ) > 3600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The safe point of {{ $labels.job }} has not advanced for an hour
          runbook: docs/monitoring.md#nokvsafepointstuck
      # Hours since the newest backup, or without one since the cluster's start. A daily backup may take two hours.
      - alert: NokvBackupMissing
        expr: |
          (time() - (
            max by (job) (max_over_time(nokv_backup_last_success_unix_seconds[27h]) > 0)
            or min by (job) (min_over_time(process_start_time_seconds{job=~"nokv.*"}[27h]))
          )) / 3600 > 26
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.job }} has had no successful backup for more than a day"
          runbook: docs/monitoring.md#nokvbackupmissing
      - alert: NokvCommitsWaitForStandby
        expr: sum by (job) (rate(nokv_semi_sync_stalls_total[2m])) > 0.5
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: Commits of {{ $labels.job }} wait for a standby that confirms nothing
          runbook: docs/monitoring.md#nokvcommitswaitforstandby
      - alert: NokvLogBackupLagging
        expr: max by (job) (nokv_log_backup_checkpoint_lag_seconds) > 600
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: The log backup of {{ $labels.job }} is more than ten minutes behind
          runbook: docs/monitoring.md#nokvlogbackuplagging
      - alert: NokvStandbyLagging
        expr: max by (job) (nokv_placement_replication_lag_seconds) > 60
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: Replication of {{ $labels.job }} is more than a minute behind
          runbook: docs/monitoring.md#nokvstandbylagging
