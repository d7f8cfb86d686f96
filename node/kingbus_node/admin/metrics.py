"""The node's Prometheus metrics, with the prefix ``kingbus_`` and in base units.

Values are read from a snapshot of the node at each scrape, so none can go stale. Only histograms are updated as events
happen. Each node has its own registry. ``/metrics`` needs no token, so no label holds a user name, and the only
addresses are those of the managed servers, in ``server``.

Label values are bounded: ``replica`` is a connected replica (it keeps its label and counter when it reconnects),
``code`` is an error number that nodes send, ``member`` is a member of the cluster, and ``id`` is one of 50 files.
"""

import math
import platform
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import get_args

from prometheus_client import CollectorRegistry, Counter, disable_created_metrics
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.registry import Collector

from kingbus_node.admin.backend import Counters, NodeBackend
from kingbus_node.admin.health import assess
from kingbus_node.api.binlogs import ArchiveStatus, Storage
from kingbus_node.api.cluster import HealthState, Status
from kingbus_node.api.failover import Protection, RejoinState, ServerHealth
from kingbus_node.api.placement import Placement
from kingbus_node.api.replicas import Replica
from kingbus_node.api.source import Source, SourceRetention, StateName, WaitsFor
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.facts.binlog_retention import Expiry
from kingbus_node.serve.latency import BUCKETS, LatencyHistogram

CONTENT_TYPE = CONTENT_TYPE_PLAIN_0_0_4

disable_created_metrics()  # type: ignore[no-untyped-call]  # omit the ``_created`` series


class Metrics(Collector):
    """One node's Prometheus metrics. The histograms exist from the start; ``attach`` adds those read at a scrape."""

    def __init__(self, version: str) -> None:
        self._registry = registry = CollectorRegistry(auto_describe=False)  # so registering queries no node
        self._version = version
        self._node: NodeBackend | None = None
        # Unlike the histograms of `prometheus_client`, these take no locks.
        self._commit = LatencyHistogram()
        self._fsync = LatencyHistogram()
        self._ack = LatencyHistogram()
        registry.register(self)
        # Each takes seconds, from one thread at a time. `collect` describes them.
        self.observe_commit = self._commit.observe
        self.observe_fsync = self._fsync.observe
        self.observe_ack = self._ack.observe
        text = "Corruptions found in the log by readers, other nodes, scrubs and verification."
        self.count_corruption = Counter("kingbus_store_corruptions", text, registry=registry).inc

    def commits(self) -> tuple[int, float]:
        """Return the number of committed batches, and the total seconds that they took."""
        return sum(self._commit.counts), self._commit.seconds

    def attach(self, node: NodeBackend) -> None:
        """Read the other metrics from ``node`` at each scrape. Call it once."""
        self._node = node

    def exposition(self) -> bytes:
        return generate_latest(self._registry)

    def collect(self) -> Iterable[Metric]:
        text = "Time from a batch being proposed on this node to its commit."
        yield _histogram("raft_commit_seconds", text, self._commit)
        yield _histogram("fsync_seconds", "Time that one fdatasync of the log took.", self._fsync)
        text = (
            "Time from a commit on the source to its semi-sync acknowledgement. Where the source logs no commit time "
            "(MariaDB, MySQL before 8.0), from when this node received the transaction."
        )
        yield _histogram("source_ack_latency_seconds", text, self._ack)
        if self._node is not None:
            yield from snapshot(self._node.status(), self._node.counters(), self._version)


def snapshot(status: Status, counters: Counters, version: str) -> Iterator[Metric]:
    """Yield the current metrics. An unknown value (``None``) has no sample."""
    yield from _node_metrics(status, version)
    yield from _raft_metrics(status, counters)
    yield from _protection_metrics(status.protected)
    yield from _standby_metrics(status)
    yield from _placement_metrics(status.placement)
    yield from _server_health_metrics(status.servers)
    yield from _server_metrics(status.servers)
    yield from _rejoin_metrics(status.servers)
    yield from _failover_history_metrics(status)
    yield from _archive_metrics(status)
    yield from _backup_metrics(status.archive, counters)
    text = "Disconnected readers that need binlogs which will be purged within a day. Counted by the leader."
    yield _gauge("replicas_losing_binlogs", text, len(status.losing))
    yield from _member_metrics(status)
    yield from _source_state_metrics(status)
    yield from _replication_metrics(status.source, counters)
    text = "This node's clock minus the source's. Leader only. Retention by age uses the earlier of the two."
    yield _gauge("clock_ahead_seconds", text, counters.clock_ahead)
    text = "Earliest expiry of this node's TLS certificates, as Unix time."
    yield _gauge("certificate_expiry_timestamp_seconds", text, status.certificate_ends)
    yield from _serving_metrics(status, counters)
    yield from _storage_metrics(status.storage)


def _node_metrics(status: Status, version: str) -> Iterator[Metric]:
    build = GaugeMetricFamily("kingbus_build_info", "Always 1; the labels give versions.", labels=["version", "python"])
    build.add_metric([version, platform.python_version()], 1)
    yield build

    health = assess(status).state
    text = "1 for the cluster's health as this node sees it: healthy, degraded or down."
    yield _gauges("verdict", text, "state", [(name, name == health) for name in get_args(HealthState)])


def _raft_metrics(status: Status, counters: Counters) -> Iterator[Metric]:
    yield _gauge("raft_term", "Current Raft term.", status.term)
    yield _gauge("raft_is_leader", "1 on the leader, else 0.", status.role == "leader")
    yield _gauge("raft_commit_index", "Index of the last committed log entry.", status.commit_index)
    yield _gauge("raft_last_index", "Index of the last log entry on this node.", status.last_index)
    yield _counter("raft_leader_changes", "Leader changes seen by this node.", counters.leader_changes)
    yield _gauge("raft_quorum", "1 while this node has quorum contact, else 0.", status.quorum)


def _protection_metrics(protected: Protection | None) -> Iterator[Metric]:
    text = "1 while the source could fail without losing a commit, else 0. Leader only, with source.failover on."
    is_protected = None if protected is None or protected.state == "off" else protected.state == "protected"
    yield _gauge("source_protected", text, is_protected)
    text = "Estimated pause in writes if the source crashed now. Leader only, with a candidate that can be promoted."
    yield _gauge("source_failover_estimated_seconds", text, None if protected is None else protected.failover_seconds)


def _standby_metrics(status: Status) -> Iterator[Metric]:
    standby = status.standby
    text = "1 while a standby could take over as soon as its source's writes have ended, else 0. Leader only."
    yield _gauge("standby_ready", text, None if standby is None else standby.ready)
    text = "Seconds by which a standby's next source is at least behind its source. Leader only, and if known."
    yield _gauge("standby_lag_seconds", text, None if standby is None else standby.lag_seconds)


def _placement_metrics(placement: Placement | None) -> Iterator[Metric]:
    losses = ("process", "host", "zone")  # each includes those before it
    survived: list[tuple[str, bool]] = []
    if placement is not None and placement.survives != "unknown":
        count = ("nothing", *losses).index(placement.survives)
        survived = [(loss, loss in losses[:count]) for loss in losses]
    text = "1 if the cluster would now survive the loss of any one process, host or zone. Leader only, and if known."
    yield _gauges("placement_survives", text, "loss", survived)
    critical = {} if placement is None else {"host": placement.critical_hosts, "zone": placement.critical_zones}
    text = "Hosts or zones whose loss would stop writes even with all members up; 0 if there is only one. Leader only."
    yield _gauges("placement_critical_places", text, "kind", [(kind, len(places)) for kind, places in critical.items()])


def _server_health_metrics(servers: Sequence[ServerHealth]) -> Iterator[Metric]:
    text = "Managed servers, the source included, that cannot be polled. Leader only, with source.failover on."
    down = sum(server.state in ("down", "refused") for server in servers)
    yield _gauge("managed_servers_down", text, down if servers else None)
    text = "Restarts of the source in the last 10 minutes, without a drain. Leader only, with source.failover on."
    yield _gauge("source_recent_restarts", text, sum(server.restarts for server in servers) if servers else None)
    text = "Managed servers that have errant transactions. Leader only, with source.failover on."
    errant = sum(bool(server.errant_gtids) for server in servers)
    yield _gauge("managed_servers_errant", text, errant if servers else None)
    text = "When each candidate was last compared with the source, as Unix time; 0 if never. Leader only."
    compared = [(server.server, server.compared_at or 0) for server in servers if server.role != "source"]
    yield _gauges("candidate_last_comparison_timestamp_seconds", text, "server", compared)


def _rejoin_metrics(servers: Sequence[ServerHealth]) -> Iterator[Metric]:
    text = "Former sources whose automatic rewind was refused. Leader only, with source.failover on."
    refused = sum(server.rejoin is not None and server.rejoin.state is RejoinState.REFUSED for server in servers)
    yield _gauge("managed_servers_rewind_refused", text, refused if servers else None)
    text = "Former sources by the state of their automatic rejoin. Leader only, with source.failover on."
    rejoins = [server.rejoin.state for server in servers if server.rejoin is not None]
    counts = [(state.value, rejoins.count(state)) for state in RejoinState if servers]
    yield _gauges("managed_servers_rejoins", text, "state", counts)


def _failover_history_metrics(status: Status) -> Iterator[Metric]:
    text = "The errant transactions in each file that an automatic rewind has saved, until it is dismissed."
    saved = GaugeMetricFamily("kingbus_saved_errant_transactions", text, labels=["id", "place"])
    for file in status.saved_errant:
        if not file.dismissed:
            saved.add_metric([file.id, "archive" if file.archive else "nodes"], file.transactions)
    yield saved
    text = "When a failed source was last replaced, as Unix time. A switchover does not count."
    failover = status.last_failover
    yield _gauge("source_last_failover_timestamp_seconds", text, None if failover is None else failover.time)


def _archive_metrics(status: Status) -> Iterator[Metric]:
    archive = status.archive
    text = "Seconds that binlogs have waited for upload, beyond archive.interval. Leader only, with an archive."
    yield _gauge("archive_lag_seconds", text, None if archive is None else archive.lag_seconds)
    text = "1 while this node cannot write to or read from the archive, and for a day after a gap in the archive arose."
    yield _gauge("archive_failing", text, bool(status.unreadable or (archive and (archive.trouble or archive.hole))))
    text = "Other clusters' archives under archive.url that await your decision. Leader only, with an archive."
    yield _gauge("archive_foreign", text, None if archive is None else len(archive.foreign))
    text = "Size of the archive in bytes. Leader only, with an archive."
    yield _gauge("archive_bytes", text, None if archive is None else archive.bytes)
    text = "The Unix time up to which all of the source's commits are archived. Leader only, with an archive."
    yield _gauge("archive_recoverable_timestamp_seconds", text, None if archive is None else archive.recoverable)


def _backup_metrics(archive: ArchiveStatus | None, counters: Counters) -> Iterator[Metric]:
    text = (
        "When the oldest backup began that is newer than the oldest archived binlog, the last gap and the last log "
        "reset, as Unix time. Leader only, and only if there is one."
    )
    yield _gauge("archive_first_backup_timestamp_seconds", text, counters.first_backup)
    text = "When the newest backup in the archive began, as Unix time. Leader only, and only if there is a backup."
    yield _gauge("archive_last_backup_timestamp_seconds", text, None if archive is None else archive.last_backup)
    verified = None if archive is None else archive.last_verified
    latest = None if archive is None else archive.last_verification
    text = "When `kingbus backup verify` last succeeded, as Unix time. Leader only, and only if it has."
    yield _gauge("archive_last_verified_timestamp_seconds", text, None if verified is None else verified.finished)
    text = "1 if the last `kingbus backup verify` failed. Leader only, and only if one has run."
    yield _gauge("archive_verification_failed", text, None if latest is None else bool(latest.problem))


def _member_metrics(status: Status) -> Iterator[Metric]:
    """Yield whether this node can lead or is copying the log, and its view of each member."""
    text = "1 while this node cannot become leader, for example because its disk is full."
    yield _gauge("raft_suspended", text, bool(status.suspended))

    copying = status.copying
    text = "Bytes of the log copied from another node so far. Only during a copy."
    yield _gauge("store_copied_bytes", text, None if copying is None else copying.done_bytes)
    text = "Total bytes of the log to copy from another node. Only during a copy."
    yield _gauge("store_copy_total_bytes", text, None if copying is None else copying.total_bytes)

    for name, text in (
        ("connected", "1 while this node is connected to the member."),
        ("match_index", "Last log entry known to be durable on that member."),
        ("round_trip_seconds", "Round-trip time to the member."),
        ("in_flight_bytes", "Bytes sent to the member and not yet acknowledged."),
    ):
        yield _gauges(f"raft_member_{name}", text, "member", [(m.name, getattr(m, name)) for m in status.members])
    text = "1 while the member's disk or CPU makes it much slower than the others. Leader only."
    slow = [(member.name, member.slow is not None) for member in status.members if status.role == "leader"]
    yield _gauges("raft_member_slow", text, "member", slow)


def _source_state_metrics(status: Status) -> Iterator[Metric]:
    source = status.source
    states = get_args(StateName) if status.role == "leader" else ()
    text = "1 for the current state of replication from the source. Leader only."
    yield _gauges("source_state", text, "state", [(name, name == source.state) for name in states])
    text = "1 while the source is refused because it has purged these GTIDs or never had them."
    yield _gauges("source_missing", text, "gtids", [(source.missing.replace("\n", ""), 1)] if source.missing else [])
    text = "How long the source keeps a closed binlog file; +Inf if it purges none by age. Leader only, and if known."
    yield _gauge("source_binlog_retention_seconds", text, _retention_seconds(source.retention))
    text = "Where the log ends in the binlog file. Only while the source's transactions have no GTIDs."
    end = FilePosition.match(status.gtid.position or "")
    yield _gauges("binlog_position", text, "file", [] if end is None else [end])


def _retention_seconds(retention: SourceRetention | None) -> float | None:
    if retention is None:
        return None
    return math.inf if retention.expiry == Expiry.NEVER else retention.seconds


def _replication_metrics(source: Source, counters: Counters) -> Iterator[Metric]:
    yield _gauge("source_connected", "1 while this node replicates from the source.", source.state == "connected")
    yield _gauge("source_lag_seconds", "Age of the newest event received; 0 when caught up.", source.lag_seconds)
    yield _counter("source_events", "Binlog events received from the source.", counters.source_events)
    yield _counter("source_bytes", "Bytes of binlog events received from the source.", counters.source_bytes)
    text = "Complete transactions received from the source."
    yield _counter("source_transactions", text, counters.source_transactions)
    yield _counter("source_reconnects", "Connections to the source after the first.", counters.source_reconnects)
    yield _gauge("source_semisync", "1 while the source waits for this node's acknowledgements.", source.semi_sync)
    text = "1 while this node has an idle session on the source to take over with. Only on voters, with semi-sync."
    yield _gauge("source_standby_session", text, source.standby_session)
    text = "The number of other semi-sync replicas for whose sake Kingbus does not acknowledge commits; normally 0."
    yield _gauge("source_other_acknowledgers", text, source.other_acknowledgers)
    text = "Seconds that commits on the source have waited for an acknowledgement without any of them finishing."
    yield _gauge("source_commit_wait_seconds", text, source.commit_wait_seconds)
    text = "Seconds for which no commit has finished on the source, by what they wait for; 0 while they move."
    causes = () if source.commit_stall_seconds is None else WaitsFor
    stalls = [(cause.value, source.commit_stall_seconds if cause == source.commits_wait_for else 0) for cause in causes]
    yield _gauges("source_commit_stall_seconds", text, "cause", stalls)
    yield _counter("source_semisync_acks", "Semi-synchronous acknowledgements sent.", counters.semisync_acks)


def _serving_metrics(status: Status, counters: Counters) -> Iterator[Metric]:
    yield _gauge("replicas", "Connections that receive binlogs from this node.", len(status.replicas))
    text = "Bytes that this node sent to replicas, past and present."
    yield _counter("replicas_sent_bytes", text, counters.sent_bytes)
    text = "Bytes that table filters kept this node from sending to replicas, past and present."
    yield _counter("replicas_saved_bytes", text, counters.saved_bytes)
    if (queries := status.query_connections) is not None:
        yield _gauge("query_connections", "Pass-through connections from this node to the source.", queries.open)
        yield _gauge("query_connections_limit", "The setting serve.max_query_connections.", queries.limit)
    yield from _replica_metrics(status.replicas)
    text = (
        "Time from a commit on the source until this node had sent it to all replicas that were caught up; one sample "
        "for each batch, from its oldest transaction. Where the source logs no commit time (MariaDB, MySQL before "
        "8.0), from when the transaction was committed in this node's log."
    )
    yield _histogram("replica_send_latency_seconds", text, counters.send_latency)
    errors = CounterMetricFamily("kingbus_replica_errors", "Errors sent to replicas, by error number.", labels=["code"])
    # Always export 1236 (binlog not available): an alert sees the first increase only if the series existed at zero.
    for code, count in sorted(({1236: 0} | dict(counters.replica_errors)).items()):
        errors.add_metric([str(code)], count)
    yield errors


def _storage_metrics(storage: Storage) -> Iterator[Metric]:
    yield _gauge("store_bytes", "Size of the log on disk.", storage.bytes)
    yield _gauge("store_segments", "Number of segments of the log.", storage.segments)
    yield _gauge("store_damaged_segments", "Corrupt segments of the log that are not repaired yet.", storage.damaged)
    text = "When the last scrub of the whole log finished (storage.scrub), as Unix time."
    yield _gauge("store_scrubbed_timestamp_seconds", text, storage.scrubbed)
    yield _gauge("store_free_bytes", "Free space on the log's file system.", storage.free_bytes)
    yield _gauge("store_capacity_bytes", "Size of the log's file system.", storage.capacity_bytes)
    yield _gauge("store_oldest_timestamp_seconds", "Timestamp of the oldest event in the log.", storage.oldest)


def _histogram(name: str, text: str, latency: LatencyHistogram) -> Metric:
    buckets = list(zip([*map(str, BUCKETS), "+Inf"], accumulate(latency.counts), strict=True))
    return HistogramMetricFamily(f"kingbus_{name}", text, buckets=buckets, sum_value=latency.seconds)


def _server_metrics(servers: Sequence[ServerHealth]) -> Iterator[Metric]:
    """Yield which managed server is the source, how far the others are behind, and which take reads."""
    text = "Always 1; the label names the source. Leader only, with source.failover on."
    yield _gauges("source_info", text, "server", [(one.server, 1) for one in servers if one.role == "source"])
    text = "How far a managed replica is behind the log, by the transactions that it has applied. Leader only."
    lags = [(one.server, one.applied_lag_seconds) for one in servers]
    yield _gauges("managed_server_applied_lag_seconds", text, "server", lags)
    text = "1 while the address for reads leads to the managed server, else 0. Leader only."
    yield _gauges("managed_server_takes_reads", text, "server", [(one.server, one.takes_reads) for one in servers])


def _replica_metrics(replicas: Sequence[Replica]) -> Iterator[Metric]:
    """Yield the per-replica metrics. A reconnecting replica briefly has two connections; the newer one counts."""
    newest = {r.id: r for r in sorted(replicas, key=lambda r: r.connection)}.values()
    text = "Age of the next event to send."
    yield _gauges("replica_lag_seconds", text, "replica", [(r.id, r.lag_seconds) for r in newest])
    text = "Committed bytes not sent yet."
    yield _gauges("replica_lag_bytes", text, "replica", [(r.id, r.lag_bytes) for r in newest])
    text = "Bytes sent to the replica by this node, on all its connections."
    sent = CounterMetricFamily("kingbus_replica_sent_bytes", text, labels=["replica"])
    for replica in newest:
        sent.add_metric([replica.id], replica.sent_bytes)
    yield sent
    text = "The table filter of a replica that has one; always 1."
    filters = GaugeMetricFamily("kingbus_replica_filter_info", text, labels=["replica", "tables"])
    text = "Bytes that the replica's table filter kept this node from sending, on all its connections."
    saved = CounterMetricFamily("kingbus_replica_saved_bytes", text, labels=["replica"])
    for replica in newest:
        if replica.tables:
            filters.add_metric([replica.id, replica.tables], 1)
            saved.add_metric([replica.id], replica.saved_bytes)
    yield from (filters, saved)


def _gauge(name: str, text: str, value: float | None) -> Metric:
    return GaugeMetricFamily(f"kingbus_{name}", text, value=value)


def _counter(name: str, text: str, value: int) -> Metric:
    return CounterMetricFamily(f"kingbus_{name}", text, value=value)


def _gauges(name: str, text: str, label: str, samples: Iterable[tuple[str, float | None]]) -> Metric:
    family = GaugeMetricFamily(f"kingbus_{name}", text, labels=[label])
    for key, value in samples:
        if value is not None:
            family.add_metric([key], value)
    return family
