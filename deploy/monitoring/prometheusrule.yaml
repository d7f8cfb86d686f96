# Made by scripts/manifests from deploy/monitoring/rules.yaml; do not edit.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: kingbus
  labels:
    app.kubernetes.io/name: kingbus
spec:
  groups:
    - name: kingbus
      rules:
        - alert: KingbusClusterDown
          expr: |
            max by (namespace, job) (
              up{job=~".*"} and on (namespace, job, instance) last_over_time(kingbus_build_info{job=~".*"}[6h])
            ) == 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'No node of {{ $labels.job }} answers'
            description: 'Prometheus can reach none of the nodes: nothing is received, and no replica is served. With failover on, commits on the source hang.'
            runbook: docs/operations.md#kingbusclusterdown

        - alert: KingbusNodeDown
          expr: |
            (up{job=~".*"} == 0)
              and on (namespace, job, instance) last_over_time(kingbus_build_info{job=~".*"}[6h])
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.instance }} of {{ $labels.job }} does not answer'
            description: 'Prometheus cannot scrape it. The cluster goes on while a majority of its members is up.'
            runbook: docs/operations.md#kingbusnodedown

        - alert: KingbusMemberUnreachable
          expr: |
            max by (namespace, job, member) (
              kingbus_raft_member_connected{job=~".*"}
                and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
            ) == 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The leader of {{ $labels.job }} cannot reach {{ $labels.member }}'
            description: 'The member is down or cut off. It gets no entries and counts for no majority.'
            runbook: docs/operations.md#kingbusmemberunreachable

        - alert: KingbusNoQuorum
          expr: max by (namespace, job) (kingbus_raft_quorum{job=~".*"}) == 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.job }} has no quorum'
            description: 'No node is in touch with a majority: nothing is committed, and replicas are turned away. With failover on, commits on the source hang.'
            runbook: docs/operations.md#kingbusnoquorum

        - alert: KingbusNoLeader
          expr: max by (namespace, job) (kingbus_raft_is_leader{job=~".*"}) == 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.job }} has no leader'
            description: 'Nobody reads from the source.'
            runbook: docs/operations.md#kingbusnoleader

        - alert: KingbusLeaderUnstable
          expr: max by (namespace, job) (increase(kingbus_raft_leader_changes_total{job=~".*"}[15m])) > 3
          labels: {severity: warning}
          annotations:
            summary: 'The leader of {{ $labels.job }} keeps changing'
            description: '{{ $value | humanize }} changes in 15 minutes; each one is a pause of the stream.'
            runbook: docs/operations.md#kingbusleaderunstable

        - alert: KingbusSourceDisconnected
          expr: |
            max by (namespace, job) (
              kingbus_source_state{job=~".*", state="connecting"}
                and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
            ) == 1
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.job }} is not connected to its source'
            description: 'The leader tries again and again. What the source commits meanwhile is not stored here.'
            runbook: docs/operations.md#kingbussourcedisconnected

        - alert: KingbusSourceRefused
          expr: |
            max by (namespace, job) (
              kingbus_source_state{job=~".*", state="refused"}
                and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
            ) == 1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: '{{ $labels.job }} cannot go on with its source'
            description: 'Wrong credentials, purged binlogs or a diverged source: this does not heal by itself. `kingbus status` says which.'
            runbook: docs/operations.md#kingbussourcerefused

        - alert: KingbusSourceStopped
          expr: |
            max by (namespace, job) (
              kingbus_source_state{job=~".*", state="stopped"}
                and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
            ) == 1
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.job }} has not been reading from its source for half an hour'
            description: 'Reading was stopped by command and not started again.'
            runbook: docs/operations.md#kingbussourcestopped

        - alert: KingbusSourceLagHigh
          expr: |
            max by (namespace, job) (
              kingbus_source_lag_seconds{job=~".*"}
                and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
            ) > 60
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: '{{ $labels.job }} is {{ $value | humanizeDuration }} behind its source'
            description: 'There is more to receive, and the newest that was received is that old.'
            runbook: docs/operations.md#kingbussourcelaghigh

        - alert: KingbusSemiSyncDegraded
          expr: |
            (
              sum by (namespace, job) (rate(kingbus_source_transactions_total{job=~".*"}[5m])) > 0
                and sum by (namespace, job) (rate(kingbus_source_semisync_acks_total{job=~".*"}[5m])) == 0
                and max by (namespace, job) (kingbus_source_semisync{job=~".*"}) == 1
            ) or (
              max by (namespace, job) (max_over_time(kingbus_source_semisync{job=~".*"}[1d])) == 1
                and max by (namespace, job) (kingbus_source_semisync{job=~".*"}) == 0
                and max by (namespace, job) (kingbus_source_connected{job=~".*"}) == 1
            )
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The source of {{ $labels.job }} does not wait for it any more'
            description: 'Semi-sync was agreed, but the source has gone on without: what it commits now may be lost with it.'
            runbook: docs/operations.md#kingbussemisyncdegraded

        - alert: KingbusSourceCommitsWaiting
          expr: max by (namespace, job) (kingbus_source_commit_wait_seconds{job=~".*"}) > 10
          labels: {severity: critical}
          annotations:
            summary: 'Commits on the source of {{ $labels.job }} have been hanging for {{ $value | humanizeDuration }}'
            description: 'They wait for a semi-sync acknowledgement, so applications cannot write. Run `kingbus status` for the cause.'
            runbook: docs/operations.md#kingbussourcecommitswaiting

        - alert: KingbusSourceUnprotected
          expr: max by (namespace, job) (kingbus_source_protected{job=~".*"}) == 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The source of {{ $labels.job }} must not be lost now'
            description: 'What it has confirmed may be there only, or no other server can take its place: `kingbus source primary` says why.'
            runbook: docs/operations.md#kingbussourceunprotected

        - alert: KingbusArchiveBehind
          expr: max by (namespace, job) (kingbus_archive_lag_seconds{job=~".*"}) > 600
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} behind'
            description: 'What came since is on the disks of the nodes alone: `kingbus archive status` says why.'
            runbook: docs/operations.md#kingbusarchivebehind

        - alert: KingbusArchiveFailing
          expr: max by (namespace, job) (kingbus_archive_failing{job=~".*"}) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'Binlogs of {{ $labels.job }} are not stored in the archive, or are missing there'
            description: 'Some moments can not be restored: `kingbus archive status` says why.'
            runbook: docs/operations.md#kingbusarchivefailing

        - alert: KingbusReaderLosesBinlogs
          expr: max by (namespace, job) (kingbus_replicas_losing_binlogs{job=~".*"}) > 0
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'A reader of {{ $labels.job }} is away, and its binlogs are purged within a day'
            description: '`kingbus status` says who, and when.'
            runbook: docs/operations.md#kingbusreaderlosesbinlogs

        - alert: KingbusCommitSlow
          expr: |
            histogram_quantile(0.99, sum by (namespace, job, le) (rate(kingbus_raft_commit_seconds_bucket{job=~".*"}[5m]))) > 0.5
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: 'Commits of {{ $labels.job }} take {{ $value | humanizeDuration }}'
            description: '99 % of the batches commit faster than that. A source with semi-sync waits as long.'
            runbook: docs/operations.md#kingbuscommitslow

        - alert: KingbusFsyncSlow
          expr: |
            histogram_quantile(0.99, sum by (namespace, job, instance, le) (rate(kingbus_fsync_seconds_bucket{job=~".*"}[5m]))) > 0.2
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: 'The disk of {{ $labels.instance }} of {{ $labels.job }} is slow'
            description: '99 % of the fdatasyncs take less than {{ $value | humanizeDuration }}.'
            runbook: docs/operations.md#kingbusfsyncslow

        - alert: KingbusClockWrong
          expr: abs(kingbus_clock_ahead_seconds{job=~".*"}) > 60
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: 'The clocks of {{ $labels.instance }} of {{ $labels.job }} and of its source differ'
            description: 'By {{ $value | humanizeDuration }}. Binlogs go by age when they are old by both.'
            runbook: docs/operations.md#kingbusclockwrong

        - alert: KingbusCertificateEnds
          expr: kingbus_certificate_expiry_timestamp_seconds{job=~".*"} - time() < 14 * 86400
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: 'A certificate of {{ $labels.instance }} of {{ $labels.job }} ends in {{ $value | humanizeDuration }}'
            description: 'Nobody speaks with the node then: neither the others, nor replicas that verify, nor the operator.'
            runbook: docs/operations.md#kingbuscertificateends

        - alert: KingbusReplicaLagHigh
          expr: kingbus_replica_lag_seconds{job=~".*"} > 300
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: 'Replica {{ $labels.replica }} of {{ $labels.instance }} is {{ $value | humanizeDuration }} behind'
            description: 'It reads more slowly than {{ $labels.job }} receives. `kingbus replicas list` says which replica it is.'
            runbook: docs/operations.md#kingbusreplicalaghigh

        - alert: KingbusReplicaRefused
          expr: sum by (namespace, job) (increase(kingbus_replica_errors_total{job=~".*", code="1236"}[15m])) > 0
          labels: {severity: warning}
          annotations:
            summary: 'A replica of {{ $labels.job }} asked for binlogs that cannot be served'
            description: 'Error 1236: purged, or not what the cluster holds. The replica has stopped, and has to be looked after.'
            runbook: docs/operations.md#kingbusreplicarefused

        - alert: KingbusDiskFilling
          expr: |
            (predict_linear(kingbus_store_free_bytes{job=~".*"}[6h], 24 * 3600) < 0)
              and (kingbus_store_free_bytes{job=~".*"} / kingbus_store_capacity_bytes{job=~".*"} < 0.25)
          for: 30m
          labels: {severity: warning}
          annotations:
            summary: 'The disk of {{ $labels.instance }} of {{ $labels.job }} is full within a day'
            description: 'If it goes on as in the last six hours.'
            runbook: docs/operations.md#kingbusdiskfilling

        - alert: KingbusDiskAlmostFull
          expr: kingbus_store_free_bytes{job=~".*"} / kingbus_store_capacity_bytes{job=~".*"} < 0.1
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: 'The disk of {{ $labels.instance }} of {{ $labels.job }} has {{ $value | humanizePercentage }} left'
            description: 'Below storage.min_free_bytes a node stores nothing more; with a majority of such nodes the cluster stands still.'
            runbook: docs/operations.md#kingbusdiskalmostfull

        - alert: KingbusCorruption
          expr: kingbus_store_corruptions_total{job=~".*"} > 0
          labels: {severity: critical}
          annotations:
            summary: 'The log of {{ $labels.instance }} of {{ $labels.job }} is damaged'
            description: '{{ $value }} damages found since the node started: a disk that returns other bytes than were written.'
            runbook: docs/operations.md#kingbuscorruption

        - alert: KingbusDamageStays
          expr: kingbus_store_damaged_segments{job=~".*"} > 0
          for: 10m
          labels: {severity: critical}
          annotations:
            summary: 'The log of {{ $labels.instance }} of {{ $labels.job }} is damaged, and no other node can mend it'
            description: 'Replicas that need one of {{ $value }} files of its log are sent away. The node tries again, and its log says why it fails.'
            runbook: docs/operations.md#kingbusdamagestays
