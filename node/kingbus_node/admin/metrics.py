"""The node's metrics in Prometheus' terms: prefix ``kingbus_``, base units, one series per fact.

Everything that the node can be asked for is read at the scrape (a collector over the snapshot), so no metric can go
stale; only the histograms are fed as things happen. The registry is the node's own: nothing is global. No label
holds a user name or an address, because ``/metrics`` needs no token.

Labels are bounded: ``replica`` is one of those connected now (a replica keeps its label, and its counter goes on, when
it connects again), ``code`` one of the error numbers that nodes send, ``member`` one of the cluster's.
"""

from __future__ import annotations

import platform
from collections.abc import Iterable, Iterator, Sequence
from itertools import accumulate
from typing import get_args

from prometheus_client import CollectorRegistry, Counter, disable_created_metrics
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily, Metric
from prometheus_client.exposition import CONTENT_TYPE_PLAIN_0_0_4, generate_latest
from prometheus_client.registry import Collector

from kingbus_node.admin.verdict import judge
from kingbus_node.admin.views import Counters, Health, Node, Replica, Status
from kingbus_node.leader.source_view import StateName
from kingbus_node.serve.latency import BUCKETS, LatencyHistogram

CONTENT_TYPE = CONTENT_TYPE_PLAIN_0_0_4

disable_created_metrics()  # type: ignore[no-untyped-call]  # a series ``_created`` beside each other one


class Metrics:
    """The registry of one node. The histograms are there from the start; ``attach`` adds what is read from the node."""

    def __init__(self, version: str) -> None:
        self._registry = CollectorRegistry(auto_describe=False)
        self._version = version
        registry = self._registry
        self._latencies = _Latencies()
        registry.register(self._latencies)
        self.observe_commit = self._latencies.commit.observe
        """Record the seconds from the proposal of a batch to its commit. One thread at a time, like the next two."""
        self.observe_fsync = self._latencies.fsync.observe
        """Record the seconds that one fdatasync took."""
        self.observe_ack = self._latencies.ack.observe
        """Record the seconds from a commit on the source to its acknowledgement."""
        text = "Damages found in the log, by readers, by other nodes and by reading it again."
        self._corruptions = Counter("kingbus_store_corruptions", text, registry=registry)

    def commits(self) -> tuple[int, float]:
        """How many batches were committed, and how many seconds they took together."""
        return sum(self._latencies.commit.counts), self._latencies.commit.seconds

    def note_corruptions(self, count: int) -> None:
        """So many damages were found in the log. Any thread."""
        self._corruptions.inc(count)

    def note_corruption(self) -> None:
        """A damage was found where the log is read. Any thread."""
        self._corruptions.inc()

    def attach(self, node: Node) -> None:
        """Read everything else from ``node`` at each scrape. To be called once."""
        self._registry.register(_Snapshot(node, self._version))

    def exposition(self) -> bytes:
        """The text that Prometheus scrapes, in the format of ``CONTENT_TYPE``."""
        return generate_latest(self._registry)


class _Latencies(Collector):
    """The histograms that every commit feeds. Unlike those of `prometheus_client` they take no locks."""

    def __init__(self) -> None:
        self.commit, self.fsync, self.ack = LatencyHistogram(), LatencyHistogram(), LatencyHistogram()

    def collect(self) -> Iterable[Metric]:
        yield _histogram(
            "raft_commit_seconds", "Time from a batch being proposed on this node to its commit.", self.commit
        )
        yield _histogram("fsync_seconds", "Time that one fdatasync of the log took.", self.fsync)
        text = (
            "Time from a commit on the source to its semi-sync acknowledgement. Where the source logs no commit time "
            "(MariaDB, MySQL before 8.0), from when this node received the transaction."
        )
        yield _histogram("source_ack_latency_seconds", text, self.ack)


class _Snapshot(Collector):
    def __init__(self, node: Node, version: str) -> None:
        self._node = node
        self._version = version

    def describe(self) -> Iterable[Metric]:
        return ()  # nothing is asked of the node at registration; the names are all fixed and unique

    def collect(self) -> Iterable[Metric]:
        return snapshot(self._node.status(), self._node.counters(), self._version)


def snapshot(status: Status, counters: Counters, version: str) -> Iterator[Metric]:
    """The metrics of one moment. What is not known (``None``) has no sample."""

    def gauge(name: str, text: str, value: float | None) -> Metric:
        family = GaugeMetricFamily(f"kingbus_{name}", text)
        if value is not None:
            family.add_metric([], value)
        return family

    def counter(name: str, text: str, value: int) -> Metric:
        return CounterMetricFamily(f"kingbus_{name}", text, value=value)

    build = GaugeMetricFamily("kingbus_build_info", "The program that runs: always 1.", labels=["version", "python"])
    build.add_metric([version, platform.python_version()], 1)
    yield build

    verdict = GaugeMetricFamily(
        "kingbus_verdict", "1 for the state in which this node sees the cluster, as `kingbus status`.", labels=["state"]
    )
    health = judge(status).state
    for name in get_args(Health):
        verdict.add_metric([name], name == health)
    yield verdict

    yield gauge("raft_term", "Current Raft term.", status.term)
    yield gauge("raft_is_leader", "1 on the leader, else 0.", status.role == "leader")
    yield gauge("raft_commit_index", "Index of the last committed log entry.", status.commit_index)
    yield gauge("raft_last_index", "Index of the last log entry on this node.", status.last_index)
    yield counter("raft_leader_changes", "Leader changes seen by this node.", counters.leader_changes)
    yield gauge("raft_quorum", "1 while this node is in touch with a quorum, else 0.", status.quorum)

    protected = status.protected
    text = "1 while the source may be lost without a loss, else 0; only on the leader, and if source.failover says so."
    known = protected is not None and protected.state != "off"
    yield gauge("source_protected", text, protected.state == "protected" if protected is not None and known else None)

    archive = status.archive
    text = "Seconds that binlogs have waited to be stored, beyond archive.interval; on a leader with an archive."
    yield gauge("archive_lag_seconds", text, None if archive is None else archive.lag_seconds)
    text = "1 while this node can't store in the archive or read there, and for a day after binlogs were given up."
    yield gauge("archive_failing", text, bool(status.unreadable or (archive and (archive.trouble or archive.hole))))
    text = "Bytes in the archive; only on the leader, and with an archive."
    yield gauge("archive_bytes", text, None if archive is None else archive.bytes)

    text = "Readers that are away, and whose binlogs are purged within a day; the leader counts them."
    yield gauge("replicas_losing_binlogs", text, len(status.losing))

    yield gauge("raft_suspended", "1 while this node would not lead, because of its disk say.", bool(status.suspended))

    copying = status.copying
    text = "Bytes of the log copied from another node; only while this one copies."
    yield gauge("store_copied_bytes", text, None if copying is None else copying.done_bytes)
    text = "Bytes of the log to copy from another node; only while this one copies."
    yield gauge("store_copy_total_bytes", text, None if copying is None else copying.total_bytes)

    connected = GaugeMetricFamily(
        "kingbus_raft_member_connected", "1 while this node is in contact with that member.", labels=["member"]
    )
    matched = GaugeMetricFamily(
        "kingbus_raft_member_match_index", "Last log entry known to be durable on that member.", labels=["member"]
    )
    round_trip = GaugeMetricFamily(
        "kingbus_raft_member_round_trip_seconds", "Time to that member and back.", labels=["member"]
    )
    in_flight = GaugeMetricFamily(
        "kingbus_raft_member_in_flight_bytes", "Sent to that member and not answered yet.", labels=["member"]
    )
    for member in status.members:
        connected.add_metric([member.name], member.connected)
        for family, value in (
            (matched, member.match_index),
            (round_trip, member.round_trip_seconds),
            (in_flight, member.in_flight_bytes),
        ):
            if value is not None:
                family.add_metric([member.name], value)
    yield from (connected, matched, round_trip, in_flight)

    source = status.source
    state = GaugeMetricFamily(
        "kingbus_source_state", "1 for the state that the source is in; only the leader knows.", labels=["state"]
    )
    for name in get_args(StateName) if status.role == "leader" else ():
        state.add_metric([name], name == source.state)
    yield state
    missing = GaugeMetricFamily(
        "kingbus_source_missing",
        "1 while the source is refused because of these GTIDs: it has purged them, or has never had them.",
        labels=["gtids"],
    )
    if source.missing:
        missing.add_metric([source.missing.replace("\n", "")], 1)
    yield missing
    yield gauge("source_connected", "1 while the binlog comes in from the source.", source.state == "connected")
    yield gauge(
        "source_lag_seconds", "Age of the newest event received while there is more to come.", source.lag_seconds
    )
    yield counter("source_events", "Binlog events received from the source.", counters.source_events)
    yield counter("source_bytes", "Bytes of binlog events received from the source.", counters.source_bytes)
    yield counter("source_transactions", "Transactions received whole.", counters.source_transactions)
    yield counter("source_reconnects", "Connections to the source after the first.", counters.source_reconnects)
    yield gauge("source_semisync", "1 while the source waits for this node's acknowledgements.", source.semi_sync)
    text = "Seconds that commits on the source have waited for an acknowledgement without any of them finishing."
    yield gauge("source_commit_wait_seconds", text, source.commit_wait_seconds)
    yield counter("source_semisync_acks", "Semi-synchronous acknowledgements sent.", counters.semisync_acks)

    text = "This machine's clock less the source's; only the leader knows. Retention by age goes by the earlier one."
    yield gauge("clock_ahead_seconds", text, counters.clock_ahead)

    text = "When the first certificate ends that this node shows to others."
    yield gauge("certificate_expiry_timestamp_seconds", text, status.certificate_ends)

    yield gauge("replicas", "Connections that receive the binlog from this node.", len(status.replicas))
    yield counter(
        "replicas_sent_bytes", "Bytes sent to replicas by this node, gone ones included.", counters.sent_bytes
    )
    yield from _replicas(status.replicas)
    yield _send_latency(counters.send_latency)
    errors = CounterMetricFamily("kingbus_replica_errors", "Refusals, by MySQL error number.", labels=["code"])
    # 1236 (asked for what is not there) is always told: an alert sees its first increase only if it was zero before.
    for code, count in sorted(({1236: 0} | dict(counters.replica_errors)).items()):
        errors.add_metric([str(code)], count)
    yield errors

    storage = status.storage
    yield gauge("store_bytes", "Size of the log on disk.", storage.bytes)
    yield gauge("store_segments", "Number of segments of the log.", storage.segments)
    yield gauge("store_damaged_segments", "Files of the log that are damaged, and not mended yet.", storage.damaged)
    text = "When the whole log was last read again (storage.scrub)."
    yield gauge("store_scrubbed_timestamp_seconds", text, storage.scrubbed)
    yield gauge("store_free_bytes", "Free space where the log lies.", storage.free_bytes)
    yield gauge("store_capacity_bytes", "Size of the file system where the log lies.", storage.capacity_bytes)
    yield gauge("store_oldest_timestamp_seconds", "When the oldest event in the log was written.", storage.oldest)


def _send_latency(latency: LatencyHistogram) -> Metric:
    text = (
        "Time from a commit on the source until this node had sent it to all replicas that were caught up; one sample "
        "for each batch, from its oldest transaction. Where the source logs no commit time (MariaDB, MySQL before "
        "8.0), from when the transaction was committed in this node's log."
    )
    return _histogram("replica_send_latency_seconds", text, latency)


def _histogram(name: str, text: str, latency: LatencyHistogram) -> Metric:
    buckets = list(zip([*map(str, BUCKETS), "+Inf"], accumulate(latency.counts), strict=True))
    return HistogramMetricFamily(f"kingbus_{name}", text, buckets=buckets, sum_value=latency.seconds)


def _replicas(replicas: Sequence[Replica]) -> Iterator[Metric]:
    """By replica. One that is just coming back may have two connections for a moment: the newer one tells its lag."""
    lag_seconds = GaugeMetricFamily("kingbus_replica_lag_seconds", "Age of what is still to send.", labels=["replica"])
    lag_bytes = GaugeMetricFamily("kingbus_replica_lag_bytes", "Committed bytes still to send.", labels=["replica"])
    sent = CounterMetricFamily(
        "kingbus_replica_sent_bytes",
        "Bytes sent to the replica by this node, on all its connections.",
        labels=["replica"],
    )
    for replica in {one.id: one for one in sorted(replicas, key=lambda one: one.connection)}.values():
        if replica.lag_seconds is not None:
            lag_seconds.add_metric([replica.id], replica.lag_seconds)
        if replica.lag_bytes is not None:
            lag_bytes.add_metric([replica.id], replica.lag_bytes)
        sent.add_metric([replica.id], replica.sent_bytes)
    yield from (lag_seconds, lag_bytes, sent)
