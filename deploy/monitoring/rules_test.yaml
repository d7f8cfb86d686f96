# `promtool test rules rules_test.yaml` checks that each alert fires when it should, and only then.
# Series written as `1x30` hold one value for thirty steps of a minute; `0+60x30` grows by sixty in each.
rule_files: [rules.yaml, operator-rules.yaml]
evaluation_interval: 1m

tests:
  - name: a healthy cluster of three raises no alert
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'up{job="orders", instance="a"}', values: '1x60'}
      - {series: 'up{job="orders", instance="b"}', values: '1x60'}
      - {series: 'up{job="orders", instance="c"}', values: '1x60'}
      - {series: 'kingbus_build_info{job="orders", instance="a"}', values: '1x60'}
      - {series: 'kingbus_build_info{job="orders", instance="b"}', values: '1x60'}
      - {series: 'kingbus_build_info{job="orders", instance="c"}', values: '1x60'}
      - {series: 'kingbus_raft_quorum{job="orders", instance="a"}', values: '1x60'}
      - {series: 'kingbus_raft_quorum{job="orders", instance="b"}', values: '1x60'}
      - {series: 'kingbus_raft_quorum{job="orders", instance="c"}', values: '1x60'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="a"}', values: '1x60'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="b"}', values: '0x60'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="c"}', values: '0x60'}
      - {series: 'kingbus_raft_leader_changes_total{job="orders", instance="a"}', values: '1x60'}
      - {series: 'kingbus_raft_member_connected{job="orders", instance="a", member="a"}', values: '1x60'}
      - {series: 'kingbus_raft_member_connected{job="orders", instance="a", member="b"}', values: '1x60'}
      - {series: 'kingbus_raft_member_connected{job="orders", instance="a", member="c"}', values: '1x60'}
      # Followers' connections to each other, and the state of their idle source readers, are ignored.
      - {series: 'kingbus_raft_member_connected{job="orders", instance="b", member="c"}', values: '0x60'}
      - {series: 'kingbus_source_state{job="orders", instance="a", state="connected"}', values: '1x60'}
      - {series: 'kingbus_source_state{job="orders", instance="a", state="connecting"}', values: '0x60'}
      - {series: 'kingbus_source_state{job="orders", instance="a", state="refused"}', values: '0x60'}
      - {series: 'kingbus_source_state{job="orders", instance="a", state="stopped"}', values: '0x60'}
      - {series: 'kingbus_source_state{job="orders", instance="b", state="stopped"}', values: '1x60'}
      - {series: 'kingbus_source_state{job="orders", instance="c", state="connecting"}', values: '1x60'}
      - {series: 'kingbus_source_connected{job="orders", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_connected{job="orders", instance="b"}', values: '0x60'}
      - {series: 'kingbus_source_lag_seconds{job="orders", instance="a"}', values: '0x60'}
      - {series: 'kingbus_source_lag_seconds{job="orders", instance="b"}', values: '4000x250'}
      - {series: 'kingbus_source_semisync{job="orders", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_semisync{job="orders", instance="b"}', values: '0x60'}
      - {series: 'kingbus_source_transactions_total{job="orders", instance="a"}', values: '0+600x60'}
      - {series: 'kingbus_source_semisync_acks_total{job="orders", instance="a"}', values: '0+400x60'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="0.5"}', values: '0+100x60'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="+Inf"}', values: '0+100x60'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="0.2"}', values: '0+100x60'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="+Inf"}', values: '0+100x60'}
      - {series: 'kingbus_replica_lag_seconds{job="orders", instance="a", replica="1"}', values: '3x60'}
      - {series: 'kingbus_replica_errors_total{job="orders", instance="a", code="1236"}', values: '2x60'}
      - {series: 'kingbus_replica_errors_total{job="orders", instance="a", code="1045"}', values: '0+1x60'}
      # One disk fills but has enough free space; another has little, but retention keeps it steady.
      - {series: 'kingbus_store_free_bytes{job="orders", instance="a"}', values: '90000-100x60'}
      - {series: 'kingbus_store_capacity_bytes{job="orders", instance="a"}', values: '100000x60'}
      - {series: 'kingbus_store_free_bytes{job="orders", instance="b"}', values: '20000x60'}
      - {series: 'kingbus_store_capacity_bytes{job="orders", instance="b"}', values: '100000x60'}
      - {series: 'kingbus_store_corruptions_total{job="orders", instance="a"}', values: '0x60'}
    promql_expr_test:
      - expr: count(ALERTS)
        eval_time: 60m
        exp_samples: []

  - name: all nodes are down, and other targets are ignored
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_build_info{job="orders", instance="a"}', values: '1x10 stale'}
      - {series: 'kingbus_build_info{job="orders", instance="b"}', values: '1x10 stale'}
      - {series: 'up{job="orders", instance="a"}', values: '1x10 0x30'}
      - {series: 'up{job="orders", instance="b"}', values: '1x10 0x30'}
      - {series: 'up{job="shop", instance="a"}', values: '0x40'}
    alert_rule_test:
      - alertname: KingbusClusterDown
        eval_time: 11m
        exp_alerts: []
      - alertname: KingbusClusterDown
        eval_time: 13m
        exp_alerts: [{exp_labels: {severity: critical, job: orders}, exp_annotations: {
          summary: All nodes of orders are down,
          description: 'Prometheus cannot reach any node. Binlogs are neither received nor served. With failover on, commits on the source hang.',
          runbook: docs/reference/alerts.md#kingbusclusterdown}}]
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KingbusClusterDown"}', value: 1}
          - {labels: '{alertname="KingbusNodeDown", instance="a"}', value: 1}
          - {labels: '{alertname="KingbusNodeDown", instance="b"}', value: 1}

  - name: one of three down is a warning, reported by Prometheus and by the leader
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_build_info{job="orders", instance="a"}', values: '1x30'}
      - {series: 'kingbus_build_info{job="orders", instance="b"}', values: '1x5 stale'}
      - {series: 'up{job="orders", instance="a"}', values: '1x30'}
      - {series: 'up{job="orders", instance="b"}', values: '1x5 0x25'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="a"}', values: '1x30'}
      - {series: 'kingbus_raft_member_connected{job="orders", instance="a", member="node-1"}', values: '1x30'}
      - {series: 'kingbus_raft_member_connected{job="orders", instance="a", member="node-2"}', values: '1x5 0x25'}
    promql_expr_test:
      - expr: count by (alertname, instance, member) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
      - expr: count by (alertname, instance, member) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KingbusNodeDown", instance="b"}', value: 1}
          - {labels: '{alertname="KingbusMemberUnreachable", member="node-2"}', value: 1}

  - name: an election of half a minute raises no alert, but one of a minute does
    interval: 30s
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_quorum{namespace="shop", job="orders", instance="a"}', values: '1x10 0 1x9 0x20'}
      - {series: 'kingbus_raft_quorum{namespace="shop", job="orders", instance="b"}', values: '1x10 0 1x9 0x20'}
      - {series: 'kingbus_raft_is_leader{namespace="shop", job="orders", instance="a"}', values: '1x10 0 0x9 0x20'}
      - {series: 'kingbus_raft_is_leader{namespace="shop", job="orders", instance="b"}', values: '0x10 0 1x9 0x20'}
      # Another cluster of the same name, in another namespace, is healthy.
      - {series: 'kingbus_raft_quorum{namespace="test", job="orders", instance="a"}', values: '1x50'}
      - {series: 'kingbus_raft_is_leader{namespace="test", job="orders", instance="a"}', values: '1x50'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KingbusNoQuorum", namespace="shop"}', value: 1}
          - {labels: '{alertname="KingbusNoLeader", namespace="shop"}', value: 1}

  - name: a partitioned minority is not a lost quorum
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_quorum{job="orders", instance="a"}', values: '1x20'}
      - {series: 'kingbus_raft_quorum{job="orders", instance="c"}', values: '0x20'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="a"}', values: '1x20'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="c"}', values: '0x20'}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 20m
        exp_samples: []

  - name: the leader keeps changing
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_leader_changes_total{job="orders", instance="a"}', values: '1x20 2 3 4 5 6 7 7x40'}
      - {series: 'kingbus_raft_leader_changes_total{job="calm", instance="a"}', values: '1x20 2 3 3x60'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 27m
        exp_samples: [{labels: '{alertname="KingbusLeaderUnstable", job="orders"}', value: 1}]
      - expr: ALERTS
        eval_time: 50m
        exp_samples: []

  - name: the source is disconnected, refused or stopped, across leader changes
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      # The leader changes halfway, and the problem persists.
      - {series: 'kingbus_raft_is_leader{job="gone", instance="a"}', values: '1x11 0x40'}
      - {series: 'kingbus_raft_is_leader{job="gone", instance="b"}', values: '0x11 1x40'}
      - {series: 'kingbus_source_state{job="gone", instance="a", state="connecting"}', values: '0x9 1 1 1 0x40'}
      - {series: 'kingbus_source_state{job="gone", instance="b", state="connecting"}', values: '0x9 0 0 1x40'}
      - {series: 'kingbus_raft_is_leader{job="refused", instance="a"}', values: '1x50'}
      - {series: 'kingbus_source_state{job="refused", instance="a", state="connecting"}', values: '0x50'}
      - {series: 'kingbus_source_state{job="refused", instance="a", state="refused"}', values: '0x9 1x41'}
      - {series: 'kingbus_raft_is_leader{job="stopped", instance="a"}', values: '1x50'}
      - {series: 'kingbus_source_state{job="stopped", instance="a", state="stopped"}', values: '0x9 1x41'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 14m
        exp_samples:
          - {labels: '{alertname="KingbusSourceDisconnected", job="gone"}', value: 1}
          - {labels: '{alertname="KingbusSourceRefused", job="refused"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="KingbusSourceDisconnected", job="gone"}', value: 1}
          - {labels: '{alertname="KingbusSourceRefused", job="refused"}', value: 1}
          - {labels: '{alertname="KingbusSourceStopped", job="stopped"}', value: 1}

  - name: a source keeps its binlogs for an hour or less
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_is_leader{job="nothing", instance="a"}', values: '1x40'}
      - {series: 'kingbus_source_binlog_retention_seconds{job="nothing", instance="a"}', values: '0x40'}
      - {series: 'kingbus_raft_is_leader{job="fixed", instance="a"}', values: '1x40'}
      - {series: 'kingbus_source_binlog_retention_seconds{job="fixed", instance="a"}', values: '3600x20 7200x20'}
      - {series: 'kingbus_raft_is_leader{job="forever", instance="a"}', values: '1x40'}
      - {series: 'kingbus_source_binlog_retention_seconds{job="forever", instance="a"}', values: 'Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf Inf'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="KingbusSourceRetentionShort", job="nothing"}', value: 1}
          - {labels: '{alertname="KingbusSourceRetentionShort", job="fixed"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KingbusSourceRetentionShort", job="nothing"}', value: 1}

  - name: a short disconnection raises no alert
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="a"}', values: '1x30'}
      - {series: 'kingbus_source_state{job="orders", instance="a", state="connecting"}', values: '0x9 1 1 0x20'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 12m
        exp_samples: []

  - name: behind the source, and a replica behind the cluster
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_is_leader{job="orders", instance="a"}', values: '1x30'}
      - {series: 'kingbus_source_lag_seconds{job="orders", instance="a"}', values: '0x5 90x25'}
      - {series: 'kingbus_replica_lag_seconds{job="orders", instance="a", replica="7"}', values: '0x5 400x25'}
      - {series: 'kingbus_replica_lag_seconds{job="orders", instance="a", replica="8"}', values: '200x30'}
    promql_expr_test:
      - expr: count by (alertname, replica) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, replica) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KingbusSourceLagHigh"}', value: 1}
          - {labels: '{alertname="KingbusReplicaLagHigh", replica="7"}', value: 1}

  - name: semi-sync fell back to asynchronous, was switched off, or was never on
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_source_connected{job="silent", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_semisync{job="silent", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_transactions_total{job="silent", instance="a"}', values: '0+60x60'}
      - {series: 'kingbus_source_semisync_acks_total{job="silent", instance="a"}', values: '0+60x20 1200x40'}
      - {series: 'kingbus_source_connected{job="off", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_semisync{job="off", instance="a"}', values: '1x20 0x40'}
      - {series: 'kingbus_source_transactions_total{job="off", instance="a"}', values: '0+60x60'}
      - {series: 'kingbus_source_semisync_acks_total{job="off", instance="a"}', values: '0+60x20 1200x40'}
      - {series: 'kingbus_source_connected{job="never", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_semisync{job="never", instance="a"}', values: '0x60'}
      - {series: 'kingbus_source_transactions_total{job="never", instance="a"}', values: '0+60x60'}
      - {series: 'kingbus_source_semisync_acks_total{job="never", instance="a"}', values: '0x60'}
      # Kingbus has left the acknowledgements to other replicas.
      - {series: 'kingbus_source_connected{job="others", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_semisync{job="others", instance="a"}', values: '1x20 0x40'}
      - {series: 'kingbus_source_other_acknowledgers{job="others", instance="a"}', values: '0x20 1x40'}
      - {series: 'kingbus_source_other_acknowledgers{job="off", instance="a"}', values: '0x60'}
      # An idle source requests no acknowledgements.
      - {series: 'kingbus_source_connected{job="quiet", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_semisync{job="quiet", instance="a"}', values: '1x60'}
      - {series: 'kingbus_source_transactions_total{job="quiet", instance="a"}', values: '10x60'}
      - {series: 'kingbus_source_semisync_acks_total{job="quiet", instance="a"}', values: '10x60'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 20m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="KingbusSemiSyncDegraded", job="silent"}', value: 1}
          - {labels: '{alertname="KingbusSemiSyncDegraded", job="off"}', value: 1}

  - name: an unprotected source
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_source_protected{job="orders", instance="a"}', values: '1x10 0x20'}
      - {series: 'kingbus_source_protected{job="others", instance="a"}', values: '1x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KingbusSourceUnprotected", job="orders"}', value: 1}

  - name: a pod moves to the host of another, while a restart and a cluster on one host raise nothing
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_placement_survives{job="moved", instance="a", loss="process"}', values: '1x10 stale'}
      - {series: 'kingbus_placement_survives{job="moved", instance="a", loss="host"}', values: '1x10 stale'}
      - {series: 'kingbus_placement_survives{job="moved", instance="b", loss="process"}', values: '_x11 1x50'}
      - {series: 'kingbus_placement_survives{job="moved", instance="b", loss="host"}', values: '_x11 0x30 1x20'}
      - {series: 'kingbus_placement_critical_places{job="moved", instance="b", kind="host"}', values: '_x11 1x8 0 1x20 0x20'}
      - {series: 'kingbus_placement_survives{job="restart", instance="a", loss="process"}', values: '1x20 0x10 1x30'}
      - {series: 'kingbus_placement_survives{job="restart", instance="a", loss="host"}', values: '1x20 0x10 1x30'}
      - {series: 'kingbus_placement_critical_places{job="restart", instance="a", kind="host"}', values: '0x60'}
      - {series: 'kingbus_placement_survives{job="one-host", instance="a", loss="process"}', values: '1x60'}
      - {series: 'kingbus_placement_survives{job="one-host", instance="a", loss="host"}', values: '0x60'}
      - {series: 'kingbus_placement_critical_places{job="one-host", instance="a", kind="host"}', values: '0x60'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KingbusSinglePointOfFailure", job="moved"}', value: 1}
          - {labels: '{alertname="KingbusFaultToleranceReduced", job="moved"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 55m
        exp_samples: []

  - name: a failover time that keeps growing, and others that do not
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="growing", instance="a"}', values: '1.5x10 2+5x30 140-20x6 1.5x30'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="new-leader", instance="a"}', values: '1.5x10 2+5x8 stale'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="new-leader", instance="b"}', values: '_x20 47+5x21 stale'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="constant", instance="a"}', values: '60.5x80'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="step", instance="a"}', values: '1.5x10 60.5x70'}
      - {series: 'kingbus_source_failover_estimated_seconds{job="batch", instance="a"}', values: '1.5x10 30+30x4 120-30x3 1.5x60'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KingbusFailoverTimeGrowing", job="growing"}', value: 1}
          - {labels: '{alertname="KingbusFailoverTimeGrowing", job="new-leader"}', value: 1}
      - expr: count by (job) (count_over_time(ALERTS{alertstate="firing", job=~"constant|step|batch"}[70m]))
        eval_time: 70m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 60m
        exp_samples: []

  - name: a failover, whose former source is down and then returns with errant transactions
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_source_last_failover_timestamp_seconds{job="orders", instance="a"}', values: '_x10 600x90'}
      - {series: 'kingbus_managed_servers_down{job="orders", instance="a"}', values: '0x9 1x19 0x70'}
      - {series: 'kingbus_managed_servers_errant{job="orders", instance="a"}', values: '0x29 1x70'}
      - {series: 'kingbus_managed_servers_down{job="restarted", instance="a"}', values: '0x17 1x2 0x80'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KingbusSourceFailedOver", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusManagedServerDown", job="orders"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples:
          - {labels: '{alertname="KingbusErrantTransactions", job="orders"}', value: 1}

  - name: one former source is rewound and its file dismissed, and another cannot be rewound
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_saved_errant_transactions{job="orders", instance="a", id="5f0c3a9e41b7", place="nodes"}', values: '_x10 3x10 stale'}
      - {series: 'kingbus_saved_errant_transactions{job="orders", instance="b", id="5f0c3a9e41b7", place="nodes"}', values: '_x10 3x10 stale'}
      - {series: 'kingbus_managed_servers_rewind_refused{job="orders", instance="a"}', values: '0x25 1x20'}
    promql_expr_test:
      - expr: count by (alertname, id, place) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KingbusErrantTransactionsSaved", id="5f0c3a9e41b7", place="nodes"}', value: 1}
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KingbusRewindRefused", job="orders"}', value: 1}

  - name: commits that wait on the source
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_source_commit_wait_seconds{job="orders", instance="a"}', values: '0x10 30+60x10'}
      - {series: 'kingbus_source_commit_wait_seconds{job="others", instance="a"}', values: '2x40'}
      - {series: 'kingbus_source_commit_stall_seconds{job="orders", instance="a", cause="acknowledgement"}', values: '0x10 30+60x10'}
      - {series: 'kingbus_source_commit_stall_seconds{job="full", instance="a", cause="disk"}', values: '0x10 30+60x10'}
      - {series: 'kingbus_source_recent_restarts{job="others", instance="a"}', values: '2x40'}
      - {series: 'kingbus_source_recent_restarts{job="crashing", instance="a"}', values: '3x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - {labels: '{alertname="KingbusSourceCommitsStalled", job="full"}', value: 1}
          - {labels: '{alertname="KingbusSourceCrashLooping", job="crashing"}', value: 1}
          - {labels: '{alertname="KingbusSourceCommitsWaiting", job="orders"}', value: 1}

  - name: the archive falls behind
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_archive_lag_seconds{job="orders", instance="a"}', values: '5x10 60+60x30'}
      - {series: 'kingbus_archive_lag_seconds{job="others", instance="a"}', values: '9x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples:
          - {labels: '{alertname="KingbusArchiveBehind", job="orders"}', value: 1}

  - name: the newest backup becomes two days old
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_archive_last_backup_timestamp_seconds{job="orders", instance="a"}', values: '-172200x40'}
      - {series: 'kingbus_archive_last_backup_timestamp_seconds{job="others", instance="a"}', values: '-172200x12 0x27'}
      - {series: 'kingbus_archive_lag_seconds{job="without-backups", instance="a"}', values: '0x40'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KingbusBackupOld", job="orders"}', value: 1}

  - name: uploads fail, and a reader stays disconnected
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_archive_failing{job="orders", instance="a"}', values: '0x10 1x10'}
      - {series: 'kingbus_archive_failing{job="others", instance="a"}', values: '0x17 1x3'}
      - {series: 'kingbus_replicas_losing_binlogs{job="others", instance="a"}', values: '0x10 2x10'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KingbusArchiveFailing", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusReaderLosesBinlogs", job="others"}', value: 1}

  - name: slow commits and a slow disk
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="0.5"}', values: '0+90x40'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="1"}', values: '0+100x40'}
      - {series: 'kingbus_raft_commit_seconds_bucket{job="orders", instance="a", le="+Inf"}', values: '0+100x40'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="0.2"}', values: '0+100x40'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="0.5"}', values: '0+100x40'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="a", le="+Inf"}', values: '0+100x40'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="b", le="0.2"}', values: '0+50x40'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="b", le="0.5"}', values: '0+100x40'}
      - {series: 'kingbus_fsync_seconds_bucket{job="orders", instance="b", le="+Inf"}', values: '0+100x40'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - {labels: '{alertname="KingbusCommitSlow"}', value: 1}
          - {labels: '{alertname="KingbusFsyncSlow", instance="b"}', value: 1}

  - name: a clock is wrong
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_clock_ahead_seconds{job="orders", instance="a"}', values: '0x9 -691200x9 1x40'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{alertname="KingbusClockWrong"}', value: 1}]
      - expr: ALERTS
        eval_time: 30m
        exp_samples: []

  - name: a certificate expires
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_certificate_expiry_timestamp_seconds{job="orders", instance="a"}', values: '1000000x300'}
      - {series: 'kingbus_certificate_expiry_timestamp_seconds{job="orders", instance="b"}', values: '1300000x300'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 90m
        exp_samples: [{labels: '{alertname="KingbusCertificateEnds", instance="a"}', value: 1}]

  - name: a replica is refused
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_replica_errors_total{job="orders", instance="a", code="1236"}', values: '0x9 1x40'}
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KingbusReplicaRefused"}', value: 1}]
      - expr: ALERTS
        eval_time: 40m
        exp_samples: []

  - name: a disk that fills, and one that is full
    interval: 2m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_store_free_bytes{job="orders", instance="filling"}', values: '23000-50x250'}
      - {series: 'kingbus_store_capacity_bytes{job="orders", instance="filling"}', values: '100000x250'}
      - {series: 'kingbus_store_free_bytes{job="orders", instance="full"}', values: '4000x250'}
      - {series: 'kingbus_store_capacity_bytes{job="orders", instance="full"}', values: '100000x250'}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 7h
        exp_samples:
          - {labels: '{alertname="KingbusDiskFilling", instance="filling"}', value: 1}
          - {labels: '{alertname="KingbusDiskAlmostFull", instance="full"}', value: 1}

  - name: corruption in the log
    interval: 1m
    input_series:
      - {series: 'kingbus_store_damaged_segments{job="orders", instance="a"}', values: '0x9 1x5 0x60'}
      - {series: 'kingbus_store_damaged_segments{job="orders", instance="b"}', values: '0x20 2x60'}
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x300'}
      - {series: 'kingbus_store_corruptions_total{job="orders", instance="a"}', values: '0x9 1x40'}
    promql_expr_test:
      - expr: ALERTS
        eval_time: 8m
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: [{labels: '{alertname="KingbusCorruption", instance="a"}', value: 1}]
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="KingbusCorruption", instance="a"}', value: 1}
          - {labels: '{alertname="KingbusDamageStays", instance="b"}', value: 1}

  - name: no operator, one that does not lead, one that fails, and clusters that are degraded
    interval: 1m
    input_series:
      - {series: 'kingbus_operator_is_leader{job="operator", pod="0"}', values: '1x10 0x40'}
      - {series: 'kingbus_operator_is_leader{job="operator", pod="1"}', values: '0x12 stale'}
      - {series: 'kingbus_operator_reconcile_errors_total{job="operator", pod="0"}', values: '0+1x50'}
      - {series: 'kingbus_operator_reconcile_errors_total{job="calm", pod="0"}', values: '0x20 1x30'}
      - {series: 'kingbus_operator_clusters{job="operator", pod="0", phase="Running"}', values: '3x50'}
      - {series: 'kingbus_operator_clusters{job="operator", pod="0", phase="Degraded"}', values: '0x10 2x40'}
      - {series: 'kingbus_operator_namespace_forbidden{job="operator", pod="0", watched_namespace="shop"}', values: '0x10 1x40'}
      - {series: 'kingbus_operator_namespace_forbidden{job="calm", pod="0", watched_namespace="shop"}', values: '0x42 1x2 0x5'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 45m
        exp_samples:
          - {labels: '{alertname="KingbusOperatorDown"}', value: 1}
          - {labels: '{alertname="KingbusOperatorErrors", job="operator"}', value: 1}
          - {labels: '{alertname="KingbusClustersDegraded", job="operator"}', value: 1}
          - {labels: '{alertname="KingbusNamespaceNotManaged", job="operator"}', value: 1}

  - name: no operator at all
    interval: 1m
    input_series: []
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KingbusOperatorDown"}', value: 1}]

  - name: a stopped applier, which only the leader sees, beside a cluster whose replica recovers
    interval: 1m
    input_series:
      - {series: 'kingbus_verdict{job="orders", instance="a", state="degraded"}', values: '1x20'}
      - {series: 'kingbus_verdict{job="orders", instance="b", state="degraded"}', values: '0x20'}
      - {series: 'kingbus_source_info{job="orders", instance="a", server="db1"}', values: '1x20'}
      - {series: 'kingbus_managed_server_takes_reads{job="orders", instance="a", server="db1"}', values: '1x20'}
      - {series: 'kingbus_managed_server_takes_reads{job="orders", instance="a", server="db2"}', values: '0x20'}
      - {series: 'kingbus_managed_server_applied_lag_seconds{job="orders", instance="a", server="db2"}', values: '0+60x20'}
      - {series: 'kingbus_verdict{job="calm", instance="c", state="healthy"}', values: '0x3 1x17'}
      - {series: 'kingbus_verdict{job="calm", instance="c", state="degraded"}', values: '1x3 0x17'}
      - {series: 'kingbus_managed_server_takes_reads{job="calm", instance="c", server="db2"}', values: '0x3 1x17'}
      - {series: 'kingbus_managed_server_applied_lag_seconds{job="calm", instance="c", server="db2"}', values: '90x3 1x17'}
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 3m
        exp_samples: []
      - expr: count by (alertname, job, server) (ALERTS{alertstate="firing", job!=""})
        eval_time: 15m
        exp_samples:
          - {labels: '{alertname="KingbusUnhealthy", job="orders"}', value: 1}
          - {labels: '{alertname="KingbusAppliedLagHigh", job="orders", server="db2"}', value: 1}
          - {labels: '{alertname="KingbusNoReadReplica", job="orders"}', value: 1}

  - name: another cluster's archive under the archive's URL
    interval: 1m
    input_series:
      - {series: 'kingbus_archive_foreign{job="orders", instance="a"}', values: '1x5'}
      - {series: 'kingbus_archive_foreign{job="calm", instance="c"}', values: '0x5'}
    promql_expr_test:
      - expr: count by (alertname, job) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: [{labels: '{alertname="KingbusForeignArchive", job="orders"}', value: 1}]
