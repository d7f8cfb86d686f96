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
