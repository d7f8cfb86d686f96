# Prometheus alerts for Kingbus clusters. List this file under `rule_files:`. The runbooks are in docs/reference/alerts.md.
#
# A cluster is identified by `job`, and on Kubernetes also by `namespace`. Every selector has a job matcher that the operator narrows.
# scripts/manifests generates prometheusrule.yaml from this file. Test it with `promtool test rules rules_test.yaml`.
groups:
  - name: kingbus
    rules:
      # A target counts as a node if it has recently exported Kingbus's metrics, or has had KingbusNodeDown. So these two
      # alerts last until the node is back or its target is removed, also across a restart of Prometheus.
      # The operator replaces this expression with one that also fires when the cluster has no targets left.
      - alert: KingbusClusterDown
        expr: |
          max by (namespace, job) (
            up{job=~".*"} and on (namespace, job, instance) (
              last_over_time(kingbus_build_info{job=~".*"}[6h])
                or last_over_time(ALERTS{job=~".*", alertname="KingbusNodeDown"}[6h])
            )
          ) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'All nodes of {{ $labels.job }} are down'
          description: 'Prometheus cannot reach any node. Binlogs are neither received nor served. With failover on, commits on the source hang.'
          runbook: docs/reference/alerts.md#kingbusclusterdown

      - alert: KingbusUnhealthy
        expr: max by (namespace, job) (kingbus_verdict{job=~".*", state!="healthy"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} is not healthy'
          description: 'A node reports that the cluster is degraded or down. Run `kingbus status` for the cause and the remedy.'
          runbook: docs/reference/alerts.md#kingbusunhealthy

      - alert: KingbusNodeDown
        expr: |
          (up{job=~".*"} == 0) and on (namespace, job, instance) (
            last_over_time(kingbus_build_info{job=~".*"}[6h])
              or last_over_time(ALERTS{job=~".*", alertname="KingbusNodeDown"}[6h])
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ or $labels.pod $labels.instance }} of {{ $labels.job }} is down'
          description: 'Prometheus cannot scrape this node. The cluster keeps working while a majority of its voters is up.'
          runbook: docs/reference/alerts.md#kingbusnodedown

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
          description: 'The member is down or partitioned. It receives no log entries and does not count toward the quorum.'
          runbook: docs/reference/alerts.md#kingbusmemberunreachable

      - alert: KingbusNoQuorum
        expr: max by (namespace, job) (kingbus_raft_quorum{job=~".*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} has no quorum'
          description: 'No node can reach a majority. Nothing is committed, and replicas are disconnected. With failover on, commits on the source hang.'
          runbook: docs/reference/alerts.md#kingbusnoquorum

      - alert: KingbusNoLeader
        expr: max by (namespace, job) (kingbus_raft_is_leader{job=~".*"}) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} has no leader'
          description: 'No node replicates from the source. Run `kingbus status` for the cause.'
          runbook: docs/reference/alerts.md#kingbusnoleader

      - alert: KingbusLeaderUnstable
        expr: max by (namespace, job) (increase(kingbus_raft_leader_changes_total{job=~".*"}[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: 'The leader of {{ $labels.job }} keeps changing'
          description: '{{ $value | humanize }} leader changes in 15 minutes. Each one pauses replication.'
          runbook: docs/reference/alerts.md#kingbusleaderunstable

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
          description: 'The leader keeps retrying. Until it reconnects, new commits on the source are not replicated.'
          runbook: docs/reference/alerts.md#kingbussourcedisconnected

      - alert: KingbusSourceRefused
        expr: |
          max by (namespace, job) (
            kingbus_source_state{job=~".*", state="refused"}
              and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
          ) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} cannot replicate from its source'
          description: 'The credentials are wrong, binlogs were purged, or the source has diverged. This needs a manual fix. Run `kingbus status` for the cause.'
          runbook: docs/reference/alerts.md#kingbussourcerefused

      - alert: KingbusSourceStopped
        expr: |
          max by (namespace, job) (
            kingbus_source_state{job=~".*", state="stopped"}
              and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
          ) == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'Replication from the source of {{ $labels.job }} has been stopped for 30 minutes'
          description: 'Replication was stopped by a command. Resume it with `kingbus source start`.'
          runbook: docs/reference/alerts.md#kingbussourcestopped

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
          description: 'The source has more binlog to send, and the newest event received is that old.'
          runbook: docs/reference/alerts.md#kingbussourcelaghigh

      - alert: KingbusSourceRetentionShort
        expr: |
          min by (namespace, job) (
            kingbus_source_binlog_retention_seconds{job=~".*"}
              and on (namespace, job, instance) (kingbus_raft_is_leader{job=~".*"} == 1)
          ) <= 3600
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The source of {{ $labels.job }} keeps its binlogs for {{ $value | humanizeDuration }}'
          description: 'A longer outage of the cluster would leave a gap in its binlogs. Run `kingbus status` for the setting to change.'
          runbook: docs/reference/alerts.md#kingbussourceretentionshort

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
              unless max by (namespace, job) (kingbus_source_other_acknowledgers{job=~".*"}) > 0
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The source of {{ $labels.job }} no longer uses semi-sync'
          description: 'The source has fallen back to asynchronous replication, so its latest commits may be lost if it fails.'
          runbook: docs/reference/alerts.md#kingbussemisyncdegraded

      - alert: KingbusSourceCommitsWaiting
        expr: max by (namespace, job) (kingbus_source_commit_wait_seconds{job=~".*"}) > 10
        labels: {severity: critical}
        annotations:
          summary: 'Commits on the source of {{ $labels.job }} have been hanging for {{ $value | humanizeDuration }}'
          description: 'They wait for a semi-sync acknowledgement, so applications cannot write. Run `kingbus status` for the cause.'
          runbook: docs/reference/alerts.md#kingbussourcecommitswaiting

      - alert: KingbusSourceCommitsStalled
        expr: max by (namespace, job, cause) (kingbus_source_commit_stall_seconds{job=~".*", cause!="acknowledgement"}) > 10
        labels: {severity: critical}
        annotations:
          summary: 'Commits on the source of {{ $labels.job }} have waited for a {{ $labels.cause }} for {{ $value | humanizeDuration }}'
          description: 'The source answers, but applications cannot write. Run `kingbus status` for the remedy.'
          runbook: docs/reference/alerts.md#kingbussourcecommitsstalled

      - alert: KingbusSourceCrashLooping
        expr: max by (namespace, job) (kingbus_source_recent_restarts{job=~".*"}) >= 3
        labels: {severity: critical}
        annotations:
          summary: 'The source of {{ $labels.job }} has restarted {{ $value }} times in 10 minutes'
          description: 'Each restart interrupts the applications. Read its error log, or run `kingbus source promote`.'
          runbook: docs/reference/alerts.md#kingbussourcecrashlooping

      - alert: KingbusSourceUnprotected
        expr: max by (namespace, job) (kingbus_source_protected{job=~".*"}) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The source of {{ $labels.job }} is not protected'
          description: 'If the source failed now, commits could be lost, or no candidate could be promoted. Run `kingbus source primary` for the cause.'
          runbook: docs/reference/alerts.md#kingbussourceunprotected

      # The window bridges a change of leader, after which the servers' hosts are unknown for a moment.
      - alert: KingbusSinglePointOfFailure
        expr: max by (namespace, job, kind) (max_over_time(kingbus_placement_critical_places{job=~".*"}[2m])) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'The loss of one {{ $labels.kind }} would stop {{ $labels.job }}'
          description: 'That {{ $labels.kind }} has too many of the voters, or the source and every candidate. Run `kingbus status` for its name, and for what to move.'
          runbook: docs/reference/alerts.md#kingbussinglepointoffailure

      # Each sum counts the kinds of loss that the cluster survives. `for` outlasts a restart or a rollout.
      - alert: KingbusFaultToleranceReduced
        expr: |
          sum by (namespace, job) (max by (namespace, job, loss) (kingbus_placement_survives{job=~".*"}))
            < sum by (namespace, job) (max by (namespace, job, loss) (max_over_time(kingbus_placement_survives{job=~".*"}[1d])))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} survives less than it did within the last day'
          description: 'A node or a server has moved, is down, or cannot be promoted. Run `kingbus status` for the loss that would now stop writes.'
          runbook: docs/reference/alerts.md#kingbusfaulttolerancereduced

      # `for` is longer than the range, so that a single step up does not count as growth.
      - alert: KingbusFailoverTimeGrowing
        expr: max by (namespace, job) (deriv(kingbus_source_failover_estimated_seconds{job=~".*"}[10m])) > 0.01
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: 'A failover of {{ $labels.job }} would take longer and longer'
          description: 'The best candidate does not keep pace with the source. Run `kingbus source primary` for the time and for advice.'
          runbook: docs/reference/alerts.md#kingbusfailovertimegrowing

      - alert: KingbusSourceFailedOver
        expr: time() - max by (namespace, job) (kingbus_source_last_failover_timestamp_seconds{job=~".*"}) < 3600
        labels: {severity: warning}
        annotations:
          summary: 'The source of {{ $labels.job }} failed and was replaced {{ $value | humanizeDuration }} ago'
          description: 'A candidate was promoted. Run `kingbus status` for the servers and the cause.'
          runbook: docs/reference/alerts.md#kingbussourcefailedover

      - alert: KingbusManagedServerDown
        expr: max by (namespace, job) (kingbus_managed_servers_down{job=~".*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} cannot poll {{ $value }} of its managed servers'
          description: 'Such a server can be neither fenced nor promoted. Run `kingbus status` for its name and the cause.'
          runbook: docs/reference/alerts.md#kingbusmanagedserverdown

      - alert: KingbusAppliedLagHigh
        expr: max by (namespace, job, server) (kingbus_managed_server_applied_lag_seconds{job=~".*"}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.server }} is {{ $value | humanizeDuration }} behind {{ $labels.job }}'
          description: 'Its replication is slow or has stopped, so its data is old. Run `kingbus status` for the cause.'
          runbook: docs/reference/alerts.md#kingbusappliedlaghigh

      - alert: KingbusNoReadReplica
        expr: |
          max by (namespace, job) (
            kingbus_managed_server_takes_reads{job=~".*"} unless kingbus_source_info{job=~".*"}
          ) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'No replica of {{ $labels.job }} takes reads'
          description: 'The address for reads leads to the source, or to no server if that fallback is off. Run `kingbus status` for the cause.'
          runbook: docs/reference/alerts.md#kingbusnoreadreplica

      - alert: KingbusErrantTransactions
        expr: max by (namespace, job) (kingbus_managed_servers_errant{job=~".*"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Errant transactions on {{ $value }} of the managed servers of {{ $labels.job }}'
          description: 'Such a server has transactions that the cluster lacks, and cannot be promoted. Run `kingbus status` for its name, and then `kingbus source rejoin HOST:PORT --rewind`.'
          runbook: docs/reference/alerts.md#kingbuserranttransactions

      - alert: KingbusRewindRefused
        expr: max by (namespace, job) (kingbus_managed_servers_rewind_refused{job=~".*"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: 'Kingbus cannot rewind {{ $value }} of the former sources of {{ $labels.job }}'
          description: 'It will not try again, and such a server cannot be promoted. Run `kingbus status` for the reason and the command that rebuilds it.'
          runbook: docs/reference/alerts.md#kingbusrewindrefused

      - alert: KingbusErrantTransactionsSaved
        expr: max by (namespace, job, id, place) (kingbus_saved_errant_transactions{job=~".*"})
        labels: {severity: warning}
        annotations:
          summary: 'Kingbus has saved {{ $value }} errant transactions of {{ $labels.job }} to the {{ $labels.place }}, in order to undo them'
          description: 'Run `kingbus source errant fetch {{ $labels.id }}` to read them, and `kingbus source errant dismiss {{ $labels.id }}` to end this alert.'
          runbook: docs/reference/alerts.md#kingbuserranttransactionssaved

      - alert: KingbusArchiveBehind
        expr: max by (namespace, job) (kingbus_archive_lag_seconds{job=~".*"}) > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The archive of {{ $labels.job }} is {{ $value | humanizeDuration }} behind'
          description: 'Newer binlogs are not archived yet. Run `kingbus archive status` for the cause.'
          runbook: docs/reference/alerts.md#kingbusarchivebehind

      - alert: KingbusArchiveFailing
        expr: max by (namespace, job) (kingbus_archive_failing{job=~".*"}) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Archiving of {{ $labels.job }} is failing, or the archive has a gap'
          description: 'Point-in-time recovery is not possible for some periods. Run `kingbus archive status` for the cause.'
          runbook: docs/reference/alerts.md#kingbusarchivefailing

      - alert: KingbusForeignArchive
        expr: max by (namespace, job) (kingbus_archive_foreign{job=~".*"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: '{{ $labels.job }} has found the archive of another cluster under its archive URL'
          description: 'Its database may lack the archived data. Either recover the database from that archive, or start a new history. `kingbus status` prints the commands for both.'
          runbook: docs/reference/alerts.md#kingbusforeignarchive

      - alert: KingbusBackupOld
        expr: time() - max by (namespace, job) (kingbus_archive_last_backup_timestamp_seconds{job=~".*"}) > 2 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The newest backup of {{ $labels.job }} is {{ $value | humanizeDuration }} old'
          description: '`kingbus backup create` fails or does not run. Read its output, and run `kingbus backup list`.'
          runbook: docs/reference/alerts.md#kingbusbackupold

      # Only the leader has these series, and a new one must first list the archive. The windows bridge those gaps.
      - alert: KingbusBackupMissing
        expr: |
          max by (namespace, job) (last_over_time(kingbus_archive_bytes{job=~".*"}[1h]))
          and max by (namespace, job) (last_over_time(kingbus_archive_bytes{job=~".*"}[1h] offset 2d))
          unless max by (namespace, job) (last_over_time(kingbus_archive_last_backup_timestamp_seconds{job=~".*"}[1h]))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The archive of {{ $labels.job }} is over two days old, and has no backup'
          description: 'Binlogs alone may not restore a database. Schedule `kingbus backup create`, or read why it fails.'
          runbook: docs/reference/alerts.md#kingbusbackupmissing

      - alert: KingbusReaderLosesBinlogs
        expr: max by (namespace, job) (kingbus_replicas_losing_binlogs{job=~".*"}) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Binlogs that a disconnected reader of {{ $labels.job }} needs will be purged within a day'
          description: 'Run `kingbus status` to see which reader, and when. Reconnect it before then.'
          runbook: docs/reference/alerts.md#kingbusreaderlosesbinlogs

      - alert: KingbusCommitSlow
        expr: |
          histogram_quantile(0.99, sum by (namespace, job, le) (rate(kingbus_raft_commit_seconds_bucket{job=~".*"}[5m]))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Commits of {{ $labels.job }} take {{ $value | humanizeDuration }}'
          description: 'This is the 99th percentile of the time to commit to a quorum. With semi-sync, commits on the source wait as long.'
          runbook: docs/reference/alerts.md#kingbuscommitslow

      - alert: KingbusFsyncSlow
        expr: |
          histogram_quantile(0.99, sum by (namespace, job, instance, pod, le) (rate(kingbus_fsync_seconds_bucket{job=~".*"}[5m]))) > 0.2
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ or $labels.pod $labels.instance }} of {{ $labels.job }} is slow'
          description: 'The 99th percentile of fdatasync latency is {{ $value | humanizeDuration }}.'
          runbook: docs/reference/alerts.md#kingbusfsyncslow

      - alert: KingbusClockWrong
        expr: abs(kingbus_clock_ahead_seconds{job=~".*"}) > 60
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'The clock of {{ or $labels.pod $labels.instance }} of {{ $labels.job }} differs from that of its source'
          description: 'The difference is {{ $value | humanizeDuration }}. Binlogs expire only when they are old enough by both clocks. Check time synchronization.'
          runbook: docs/reference/alerts.md#kingbusclockwrong

      - alert: KingbusCertificateEnds
        expr: kingbus_certificate_expiry_timestamp_seconds{job=~".*"} - time() < 14 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: 'A certificate of {{ or $labels.pod $labels.instance }} of {{ $labels.job }} expires in {{ $value | humanizeDuration }}'
          description: 'Renew it. Once it expires, other nodes, the operator and replicas that verify it cannot connect to this node.'
          runbook: docs/reference/alerts.md#kingbuscertificateends

      - alert: KingbusReplicaLagHigh
        expr: kingbus_replica_lag_seconds{job=~".*"} > 300
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: 'Replica {{ $labels.replica }} of {{ or $labels.pod $labels.instance }} is {{ $value | humanizeDuration }} behind'
          description: 'The replica reads binlogs more slowly than {{ $labels.job }} receives them. Run `kingbus replicas list` to identify it.'
          runbook: docs/reference/alerts.md#kingbusreplicalaghigh

      - alert: KingbusReplicaRefused
        expr: sum by (namespace, job) (increase(kingbus_replica_errors_total{job=~".*", code="1236"}[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: 'A replica of {{ $labels.job }} asked for binlogs that cannot be served'
          description: 'Error 1236: the binlogs were purged, or the position is not in the log. The replica has stopped and needs a manual fix.'
          runbook: docs/reference/alerts.md#kingbusreplicarefused

      - alert: KingbusDiskFilling
        expr: |
          (predict_linear(kingbus_store_free_bytes{job=~".*"}[6h], 24 * 3600) < 0)
            and (kingbus_store_free_bytes{job=~".*"} / kingbus_store_capacity_bytes{job=~".*"} < 0.25)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: 'The disk of {{ or $labels.pod $labels.instance }} of {{ $labels.job }} will be full within a day'
          description: 'This is projected from the last six hours. Add disk space or lower the retention limits.'
          runbook: docs/reference/alerts.md#kingbusdiskfilling

      - alert: KingbusDiskAlmostFull
        expr: kingbus_store_free_bytes{job=~".*"} / kingbus_store_capacity_bytes{job=~".*"} < 0.1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: 'The disk of {{ or $labels.pod $labels.instance }} of {{ $labels.job }} has {{ $value | humanizePercentage }} left'
          description: 'Below storage.min_free_bytes, a node stops storing binlogs. If a majority of the nodes does, replication stops.'
          runbook: docs/reference/alerts.md#kingbusdiskalmostfull

      - alert: KingbusCorruption
        expr: kingbus_store_corruptions_total{job=~".*"} > 0
        labels: {severity: critical}
        annotations:
          summary: 'Corruption was found in the log of {{ or $labels.pod $labels.instance }} of {{ $labels.job }}'
          description: 'Corruptions found since the node started: {{ $value }}. The disk returns different data than was written.'
          runbook: docs/reference/alerts.md#kingbuscorruption

      - alert: KingbusDamageStays
        expr: kingbus_store_damaged_segments{job=~".*"} > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: 'The log of {{ or $labels.pod $labels.instance }} of {{ $labels.job }} is corrupt, and could not be repaired from another node'
          description: 'Corrupt segments: {{ $value }}. Replicas that need them are disconnected. The node keeps retrying, and logs why the repair fails.'
          runbook: docs/reference/alerts.md#kingbusdamagestays
