# Tests of nokv.rules.yml: promtool test rules nokv.rules.test.yml
# Each check lists all alerts that fire at that time.
rule_files: [nokv.rules.yml]
evaluation_interval: 1m
tests:
  - name: a node that is down is not also reported as disconnected
    interval: 1m
    input_series:
      - series: up{job="nokv", instance="a"}
        values: 1 0x20
      - series: up{job="nokv", instance="b"}
        values: 1x21
      - series: nokv_placement_stores{job="nokv", instance="b", state="disconnected"}
        values: 0 1x20
    promql_expr_test:
      - expr: &firing count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="NokvNodeDown", instance="a"}', value: 1 }

  - name: a store that is up but sends no heartbeats
    interval: 1m
    input_series:
      - series: up{job="nokv", instance="a"}
        values: 1x20
      - series: nokv_placement_stores{job="nokv", instance="a", state="disconnected"}
        values: 1x20
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="NokvStoreDisconnected"}', value: 1 }

  - name: three restarts, but not two
    interval: 1m
    input_series:
      - series: process_start_time_seconds{job="nokv", instance="a"}
        values: 0 50 110 110 230x60
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="NokvNodeRestarting", instance="a"}', value: 1 }
      - expr: *firing
        eval_time: 50m
        exp_samples: []

  - name: one clock differs, while Prometheus' own is 100 s behind
    interval: 1m
    input_series:
      - series: nokv_clock_unix_seconds{job="nokv", instance="a"}
        values: 100+60x9
      - series: nokv_clock_unix_seconds{job="nokv", instance="b"}
        values: 100.4+60x9
      - series: nokv_clock_unix_seconds{job="nokv", instance="c"}
        values: 99.4+60x9
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="NokvClockSkew", instance="c"}', value: 1 }

  - name: an upgrade that is left unfinished
    interval: 5m
    input_series:
      - series: nokv_build_info{job="nokv", instance="a", version="0.3.0"}
        values: 1x300
      - series: nokv_build_info{job="nokv", instance="b", version="0.4.0"}
        values: 1x300
    promql_expr_test:
      - expr: *firing
        eval_time: 23h
        exp_samples: []
      - expr: *firing
        eval_time: 25h
        exp_samples:
          - { labels: '{alertname="NokvMixedVersions"}', value: 1 }

  - name: a certificate with 30 days and 5 minutes left
    interval: 1m
    input_series:
      - series: nokv_tls_certificate_expires_unix_seconds{job="nokv", instance="a"}
        values: 2592300x10
    promql_expr_test:
      - expr: *firing
        eval_time: 4m
        exp_samples: []
      - expr: *firing
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="NokvCertificateExpiring", instance="a"}', value: 1 }

  - name: a majority is lost
    interval: 1m
    input_series:
      - series: nokv_placement_leader{job="nokv", instance="a"}
        values: 1 0 0 0 0 0
      - series: nokv_placement_leader{job="nokv", instance="b"}
        values: 0 1 1 0 0 0
      - series: nokv_regions_without_leader{job="nokv", instance="a"}
        values: 0 1 0 2 2 2
    promql_expr_test:
      - expr: *firing
        eval_time: 2m
        exp_samples: []
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="NokvPlacementWithoutLeader"}', value: 1 }
          - { labels: '{alertname="NokvRegionWithoutLeader", instance="a"}', value: 1 }

  - name: regions lack replicas across a change of placement's leader
    interval: 1m
    input_series:
      - series: nokv_placement_regions_under_replicated{job="nokv", instance="a"}
        values: 3x30 stale
      - series: nokv_placement_regions_under_replicated{job="nokv", instance="b"}
        values: _x32 3x40
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 61m
        exp_samples:
          - { labels: '{alertname="NokvRegionsUnderReplicated"}', value: 1 }

  - name: a replica fails its check, or no majority agrees
    interval: 1m
    input_series:
      - series: nokv_consistency_failed_replicas{job="nokv", instance="a"}
        values: 0 0 1
      - series: nokv_consistency_checks_total{job="nokv", instance="a", result="no_majority"}
        values: 0 0 0
      - series: nokv_consistency_failed_replicas{job="nokv", instance="b"}
        values: 0 0 0
      - series: nokv_consistency_checks_total{job="nokv", instance="b", result="no_majority"}
        values: 0 0 1
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="NokvReplicasDiffer", instance="a"}', value: 1 }
          - { labels: '{alertname="NokvReplicasDiffer", instance="b"}', value: 1 }

  - name: a disk fills, and then falls below a large reserve
    interval: 1m
    input_series:
      - series: nokv_disk_bytes{job="nokv", instance="a", kind="free"}
        values: 16 16 14 14 4 4 50 50 20 20
      - series: nokv_disk_bytes{job="nokv", instance="a", kind="total"}
        values: 100x9
      - series: nokv_disk_low{job="nokv", instance="a"}
        values: 0x7 1 1
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="NokvDiskLow", instance="a"}', value: 1 }
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="NokvDiskAlmostFull", instance="a"}', value: 1 }
      - expr: *firing
        eval_time: 7m
        exp_samples: []
      - expr: *firing
        eval_time: 9m
        exp_samples:
          - { labels: '{alertname="NokvDiskAlmostFull", instance="a"}', value: 1 }

  - name: a disk fails
    interval: 1m
    input_series:
      - series: nokv_rocksdb_background_errors_total{job="nokv", instance="a"}
        values: 0 0 1 1
      - series: nokv_stalled_seconds{job="nokv", instance="a"}
        values: 0 3 63 123
      - series: nokv_rocksdb_write_stopped{job="nokv", instance="a"}
        values: 0 0 1 1
    promql_expr_test:
      - expr: *firing
        eval_time: 1m
        exp_samples: []
      - expr: *firing
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="NokvDiskErrors", instance="a"}', value: 1 }
          - { labels: '{alertname="NokvNodeStalled", instance="a"}', value: 1 }
          - { labels: '{alertname="NokvWriteStall", instance="a"}', value: 1 }

  - name: one of two disks is slow
    interval: 1m
    input_series:
      - series: nokv_raft_log_write_synced_seconds_bucket{job="nokv", instance="a", le="0.06"}
        values: 0+570x30
      - series: nokv_raft_log_write_synced_seconds_bucket{job="nokv", instance="a", le="0.26"}
        values: 0+600x30
      - series: nokv_raft_log_write_synced_seconds_bucket{job="nokv", instance="a", le="+Inf"}
        values: 0+600x30
      - series: nokv_raft_log_write_synced_seconds_bucket{job="nokv", instance="b", le="0.06"}
        values: 0+597x30
      - series: nokv_raft_log_write_synced_seconds_bucket{job="nokv", instance="b", le="0.26"}
        values: 0+600x30
      - series: nokv_raft_log_write_synced_seconds_bucket{job="nokv", instance="b", le="+Inf"}
        values: 0+600x30
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="NokvDiskSlow", instance="a"}', value: 1 }

  - name: slow reads and commits count, slow scans do not
    interval: 1m
    input_series:
      - series: nokv_request_seconds_bucket{job="nokv", instance="a", le="1", call="KvGet"}
        values: 0+0x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="a", le="2", call="KvGet"}
        values: 0+600x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="a", le="+Inf", call="KvGet"}
        values: 0+600x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="b", le="1", call="KvCommit"}
        values: 0+0x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="b", le="2", call="KvCommit"}
        values: 0+600x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="b", le="+Inf", call="KvCommit"}
        values: 0+600x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="c", le="1", call="KvScan"}
        values: 0+0x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="c", le="2", call="KvScan"}
        values: 0+600x30
      - series: nokv_request_seconds_bucket{job="nokv", instance="c", le="+Inf", call="KvScan"}
        values: 0+600x30
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="NokvCommitLatencyHigh", instance="b"}', value: 1 }
          - { labels: '{alertname="NokvReadLatencyHigh", instance="a"}', value: 1 }

  - name: two rejections a second, but not one in two seconds
    interval: 1m
    input_series:
      - series: nokv_server_is_busy_total{job="nokv", instance="a"}
        values: 0+120x20
      - series: nokv_server_is_busy_total{job="nokv", instance="b"}
        values: 0+30x20
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - { labels: '{alertname="NokvServerBusy", instance="a"}', value: 1 }

  - name: a snapshot holds the safe point beyond a gc-life of a day
    interval: 1m
    input_series:
      - series: nokv_placement_gc_life_seconds{job="nokv", instance="a"}
        values: 86400x70
      - series: nokv_placement_safe_point_age_seconds{job="nokv", instance="a"}
        values: 86400+60x70
      - series: nokv_placement_safe_point_hold_age_seconds{job="nokv", instance="a", kind="snapshot", holder="before"}
        values: 86400+60x70
    promql_expr_test:
      - expr: *firing
        eval_time: 59m
        exp_samples: []
      - expr: *firing
        eval_time: 65m
        exp_samples:
          - { labels: '{alertname="NokvSafePointStuck"}', value: 1 }

  - name: the schedule of backups holds the safe point
    interval: 1m
    input_series:
      - series: nokv_placement_gc_life_seconds{job="nokv", instance="a"}
        values: 600x9
      - series: nokv_placement_safe_point_age_seconds{job="nokv", instance="a"}
        values: 80000+60x9
      - series: nokv_placement_safe_point_hold_age_seconds{job="nokv", instance="a", kind="service", holder="backup/schedule"}
        values: 80000+60x9
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []

  - name: automatic garbage collection is off
    interval: 1m
    input_series:
      - series: nokv_placement_gc_life_seconds{job="nokv", instance="a"}
        values: 0x9
      - series: nokv_placement_safe_point_age_seconds{job="nokv", instance="a"}
        values: 80000+60x9
    promql_expr_test:
      - expr: *firing
        eval_time: 9m
        exp_samples: []

  - name: the last backup was at 1h, and its node forgot it in a restart at 2h
    interval: 1h
    input_series:
      - series: nokv_backup_last_success_unix_seconds{job="nokv", instance="a"}
        values: 0 3600 0x70
      - series: process_start_time_seconds{job="nokv", instance="a"}
        values: 0 0 7200x70
    promql_expr_test:
      - expr: *firing
        eval_time: 26h30m
        exp_samples: []
      - expr: *firing
        eval_time: 28h
        exp_samples:
          - { labels: '{alertname="NokvBackupMissing"}', value: 1 }
      - expr: *firing
        eval_time: 60h
        exp_samples:
          - { labels: '{alertname="NokvBackupMissing"}', value: 1 }

  - name: the standby stops confirming commits
    interval: 1m
    input_series:
      - series: nokv_semi_sync_stalls_total{job="nokv", instance="a"}
        values: 0+1x10 130+120x5
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 14m
        exp_samples:
          - { labels: '{alertname="NokvCommitsWaitForStandby"}', value: 1 }

  - name: the log backup falls behind
    interval: 1m
    input_series:
      - series: nokv_log_backup_checkpoint_lag_seconds{job="nokv", instance="a"}
        values: 0+60x15
      - series: nokv_log_backup_checkpoint_lag_seconds{job="nokv", instance="b"}
        values: 0x15
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: []
      - expr: *firing
        eval_time: 13m
        exp_samples:
          - { labels: '{alertname="NokvLogBackupLagging"}', value: 1 }

  - name: the replicator stops
    interval: 1m
    input_series:
      - series: nokv_placement_replication_lag_seconds{job="nokv", instance="a", role="standby"}
        values: 1x10 61+60x10
    promql_expr_test:
      - expr: *firing
        eval_time: 12m
        exp_samples: []
      - expr: *firing
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="NokvStandbyLagging"}', value: 1 }

  - name: a problem that lasts, under two leaders, and one that passes
    interval: 1m
    input_series:
      - series: nokv_placement_problems{job="nokv", instance="a", check="restore", severity="critical"}
        values: 1 1 1 stale
      - series: nokv_placement_problems{job="nokv", instance="b", check="restore", severity="critical"}
        values: _ _ _ 1x10
      - series: nokv_placement_problems{job="nokv", instance="b", check="stores", severity="warning"}
        values: _ _ _ 1 1 1 1 0x6
    promql_expr_test:
      - expr: count by (alertname, check, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - { labels: '{alertname="NokvClusterProblem", check="restore", severity="critical"}', value: 1 }
