# The cases that span days. Evaluating them every minute, as rules_test.yaml does, would take far longer.
rule_files: [rules.yaml]
evaluation_interval: 30m

tests:
  - name: an archive has had no backup for two days
    interval: 5m
    input_series:
      - {series: 'kingbus_archive_bytes{job="orders", instance="a"}', values: '1x300'}
      - {series: 'kingbus_archive_bytes{job="orders", instance="b"}', values: '_x302 1x298'}
      - {series: 'kingbus_archive_bytes{job="new", instance="a"}', values: '_x300 1x300'}
      - {series: 'kingbus_archive_bytes{job="turned-off", instance="a"}', values: '1x300'}
      - {series: 'kingbus_archive_bytes{job="new-leader", instance="a"}', values: '1x600'}
      - {series: 'kingbus_archive_last_backup_timestamp_seconds{job="new-leader", instance="a"}', values: '100000x579'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 49h
        exp_samples:
          - {labels: '{alertname="KingbusBackupMissing", job="orders"}', value: 1}

  - name: nodes stay down for three days, unless they return or their targets are removed
    interval: 30m
    input_series:
      - {series: 'up{job="all", instance="a"}', values: '1 0x150'}
      - {series: 'kingbus_build_info{job="all", instance="a"}', values: '1 stale'}
      - {series: 'up{job="one", instance="a"}', values: '1 0x150'}
      - {series: 'kingbus_build_info{job="one", instance="a"}', values: '1 stale'}
      - {series: 'up{job="one", instance="b"}', values: '1x150'}
      - {series: 'kingbus_build_info{job="one", instance="b"}', values: '1x150'}
      # Prometheus is stopped for two hours on the second day.
      - {series: 'up{job="gap", instance="a"}', values: '1 0x60 _x4 0x90'}
      - {series: 'kingbus_build_info{job="gap", instance="a"}', values: '1 stale'}
      - {series: 'up{job="back", instance="a"}', values: '1 0x140 1x9'}
      - {series: 'kingbus_build_info{job="back", instance="a"}', values: '1 _x141 1x9'}
      - {series: 'up{job="deleted", instance="a"}', values: '1 0x140 stale'}
      - {series: 'kingbus_build_info{job="deleted", instance="a"}', values: '1 stale'}
      - {series: 'up{job="not-kingbus", instance="a"}', values: '1 0x150'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 72h
        exp_samples:
          - {labels: '{alertname="KingbusClusterDown", job="all"}', value: 1}
          - {labels: '{alertname="KingbusNodeDown", job="all"}', value: 1}
          - {labels: '{alertname="KingbusNodeDown", job="one"}', value: 1}
          - {labels: '{alertname="KingbusClusterDown", job="gap"}', value: 1}
          - {labels: '{alertname="KingbusNodeDown", job="gap"}', value: 1}

  - name: the other alerts that look back over a range last as long as their faults
    interval: 2m
    input_series:
      - {series: 'kingbus_raft_leader_changes_total{job="orders", instance="a"}', values: '0+1x2200'}
      - {series: 'kingbus_source_transactions_total{job="orders", instance="a"}', values: '0+60x2200'}
      - {series: 'kingbus_source_semisync_acks_total{job="orders", instance="a"}', values: '5x2200'}
      - {series: 'kingbus_source_semisync{job="orders", instance="a"}', values: '1x2200'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="orders", instance="a"}', values: '0+10x2200'}
      - {series: 'kingbus_archive_bytes{job="orders", instance="a"}', values: '1x2200'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="1"}', values: '0x2200'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="+Inf"}', values: '0+9x2200'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="1"}', values: '0x2200'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="+Inf"}', values: '0+9x2200'}
      # A full disk no longer fills, and the other alert takes over.
      - {series: 'kingbus_store_free_bytes{job="orders", instance="a"}', values: '1000-10x99 10x2100'}
      - {series: 'kingbus_store_capacity_bytes{job="orders", instance="a"}', values: '1000x2200'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 72h
        exp_samples:
          - {labels: '{alertname="KingbusLeaderUnstable", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusSemiSyncDegraded", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusFailoverTimeGrowing", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusBackupMissing", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusCommitSlow", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusFsyncSlow", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusDiskAlmostFull", job="orders"}', value: 1}
