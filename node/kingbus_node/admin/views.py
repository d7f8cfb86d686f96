"""The response types of the admin API, and the `Node` protocol that supplies them. `admin.descriptions` has details.

The field names are a public interface: add fields, but rename none. Sizes and positions are in bytes, durations in
seconds, and times in Unix seconds. ``None`` means "unknown" or "not applicable", never zero.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, Protocol

from kingbus_node.admin.bodies import BootstrapRequest
from kingbus_node.admin.bootstrap_result import BootstrapResult
from kingbus_node.admin.findings import Finding
from kingbus_node.cluster.log_transfer import CopyProgress
from kingbus_node.config.watcher import ConfigStatus
from kingbus_node.failover.history import LastFailover, LastPromotion
from kingbus_node.failover.outlook import NextFailover, ServerHealth
from kingbus_node.failover.protection import Protection
from kingbus_node.ingest.status import Source
from kingbus_node.retention.disconnected_replicas import ReaderAtRisk
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.store.entry import Json
from kingbus_node.store.metadata import SavedErrant

Role = Literal["leader", "follower", "candidate", "learner", "witness"]
HealthState = Literal["healthy", "degraded", "down"]


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the cluster."""

    name: str
    address: str
    role: Role
    match_index: int | None
    connected: bool
    priority: int = 0
    admin: str | None = None
    joining: bool = False
    round_trip_seconds: float | None = None
    in_flight_bytes: int | None = None
    version: str | None = None
    config: ConfigStatus | None = None


@dataclass(frozen=True, slots=True)
class Gtid:
    """The cluster's GTID sets, in the notation of the source's flavor."""

    executed: str
    purged: str
    position: str | None = None


@dataclass(frozen=True, slots=True)
class Replica:
    """A connection that receives binlogs, or the last known state of a disconnected replica.

    Positions and lag refer to what was sent. Only the replica knows how much of that it has applied.
    """

    id: str
    server_id: int
    uuid: str | None
    host: str
    user: str
    version: str | None
    file: str | None
    position: int | None
    gtid_sent: str | None
    lag_bytes: int | None
    lag_seconds: float | None
    node: str
    sent_bytes: int = 0
    connection: int = 0
    semi_sync: bool = False
    acks: int = 0
    acked_file: str | None = None
    acked_position: int | None = None
    connected: bool = True
    last_seen: int | None = None
    error: str | None = None
    by_gtid: bool = True
    only_there: str | None = None
    needs_purged: bool = False
    tables: str | None = None
    saved_bytes: int = 0
    report_port: int | None = None
    old_password: bool = False


@dataclass(frozen=True, slots=True)
class Storage:
    """The log on this node's disk."""

    segments: int
    bytes: int
    oldest: int | None
    free_bytes: int
    capacity_bytes: int
    damaged: int = 0
    scrubbed: int | None = None
    low_on_space: bool = False


@dataclass(frozen=True, slots=True)
class BackupVerification:
    """A result of ``kingbus backup verify``."""

    backup: str
    compared_with: str
    outcome: str
    finished: float
    problem: str = ""


@dataclass(frozen=True, slots=True)
class ArchiveStatus:
    """The state of the archive."""

    url: str | None = None
    recoverable: float | None = None
    trouble: str = ""
    parcels: int = 0
    bytes: int = 0
    lag_seconds: float | None = None
    hole: str = ""
    earliest: int | None = None
    earliest_file: str | None = None
    cold: bool = False
    last_backup: float | None = None
    last_backup_id: str | None = None
    last_verified: BackupVerification | None = None
    last_verification: BackupVerification | None = None


@dataclass(frozen=True, slots=True)
class Health:
    """The health of the cluster."""

    state: HealthState
    text: str
    summary: str = ""
    findings: Sequence[Finding] = ()


@dataclass(frozen=True, slots=True)
class QueryConnections:
    """One node's pass-through connections to the source."""

    open: int
    limit: int


@dataclass(frozen=True, slots=True)
class Status:
    """The status of the cluster, as one node sees it.

    ``source``, ``members``, ``protected``, ``servers``, ``next_failover``, ``archive`` and ``losing`` come from the
    leader. ``replicas`` and ``verdict`` are merged from all nodes.
    """

    node: str
    role: Role
    term: int
    leader: str | None
    quorum: bool
    commit_index: int
    last_index: int
    members: Sequence[Member]
    source: Source
    gtid: Gtid
    replicas: Sequence[Replica]
    storage: Storage
    ready: bool = False
    version: str = ""
    reasons: Sequence[str] = ()
    silent: Sequence[str] = ()
    suspended: str | None = None
    copying: CopyProgress | None = None
    waiting_for: str | None = None
    cluster_id: str = ""
    disk: str = ""
    awaited_voters: int = 0
    members_change: bool = False
    last_term: int = 0
    overruled: Sequence[str] = ()
    certificate_ends: int | None = None
    verdict: Health | None = None
    protected: Protection | None = None
    archive: ArchiveStatus | None = None
    losing: Sequence[ReaderAtRisk] = ()
    unreadable: str = ""
    users_error: str = ""
    supports_filters: bool = False
    query_connections: QueryConnections | None = None
    failover: str = "off"
    servers: Sequence[ServerHealth] = ()
    next_failover: NextFailover | None = None
    last_failover: LastFailover | None = None
    later_promotion: LastPromotion | None = None
    saved_errant: Sequence[SavedErrant] = ()
    config: ConfigStatus | None = None


@dataclass(frozen=True, slots=True)
class UserFilter:
    """The patterns of a user's table filter."""

    user: str
    include: Sequence[str]
    exclude: Sequence[str]


@dataclass(frozen=True, slots=True)
class Serving:
    """What a server needs to know in order to become a replica of the cluster."""

    nodes: Sequence[str]
    server_id: int
    source_server_id: int
    log: str
    filtered_users: Sequence[str] = ()
    filters: Sequence[UserFilter] = ()
    knows_rejoin: bool = False


@dataclass(frozen=True, slots=True)
class Binlog:
    """A binlog file that the node serves."""

    name: str
    size: int
    closed: bool
    source_name: str | None = None
    left_out: int = 0
    first_time: int | None = None
    last_time: int | None = None
    gtids: str | None = None
    archived: bool = False
    gap: str | None = None
    gap_time: int | None = None


@dataclass(frozen=True, slots=True)
class BinlogPosition:
    """The position of a transaction, and the connection settings for reading from there."""

    file: str
    position: int
    gtid: str | None
    time: int
    mariadb: bool = False
    port: int = 0
    user: str | None = None
    tls: bool = False
    microseconds: int = 0


@dataclass(frozen=True, slots=True)
class PurgeResult:
    """The result of a purge, or of its dry run."""

    files: int
    oldest: str | None
    purged: str
    held: int = 0
    names: Sequence[str] = ()
    bytes: int = 0
    cut_off: Sequence[Replica] = ()
    silent: Sequence[str] = ()
    archive: str | None = None
    freed_bytes: int | None = None


@dataclass(frozen=True, slots=True)
class Counters:
    """Totals since the node started, which appear only in metrics."""

    leader_changes: int = 0
    source_events: int = 0
    source_bytes: int = 0
    source_transactions: int = 0
    source_reconnects: int = 0
    semisync_acks: int = 0
    clock_ahead: float | None = None
    """Seconds by which this machine's clock is ahead of the source's; None if unknown."""
    sent_bytes: int = 0
    saved_bytes: int = 0
    replica_errors: Mapping[int, int] = field(default_factory=dict)
    """Errors sent to replicas, by MySQL error number."""
    send_latency: LatencyHistogram = field(default_factory=LatencyHistogram)
    """Time from the source's commit until it was sent to the replicas that had caught up."""


@dataclass(frozen=True, slots=True)
class HistorySample:
    """One sample of the leader's throughput and lag, covering the interval since the previous sample."""

    time: int
    node: str
    source_bytes: float
    transactions: float
    lag_seconds: float | None
    commit_seconds: float | None


@dataclass(frozen=True, slots=True)
class RepairResult:
    """The result of repairing a corrupt segment."""

    segment: str
    source: str


class Node(Protocol):
    """The admin API's interface to a node. Every method may be called from any thread."""

    def status(self) -> Status:
        """Return this node's view of the cluster, with only its own replicas."""

    def unready_reasons(self) -> Iterable[str]:
        """Yield why this node cannot serve replicas; nothing if it is ready."""

    def counters(self) -> Counters: ...

    def binlogs(self) -> Sequence[Binlog]: ...

    def binlog(self, name: str, position: int) -> Iterator[bytes]:
        """Return a file's header, then its committed events from `position` on, in chunks. Raises ``CommandRejected``
        before
        the first chunk: 404 for an unknown file, 400 if no event starts at `position`.
        """

    def errant_file(self, file_id: str) -> Iterator[bytes]:
        """Return a file of `Status.saved_errant` in chunks. Raises ``CommandRejected`` before the first chunk."""

    def find(self, timestamp: float | None, gtid: str | None) -> BinlogPosition:
        """Return the first transaction at or after Unix time `timestamp`, or else with this GTID. Raises
        ``CommandRejected``.
        """

    @property
    def log_directory(self) -> Path:
        """The directory of the log, for other processes to read."""

    def stale_reason(self) -> str | None:
        """Return why this node's data may be out of date, or None if it is caught up with a quorum. Does not block."""

    def find_primary(self, servers: Sequence[str]) -> tuple[str | None, int] | None:
        """Return which of `servers` to write to, if any, and as of which log entry. None if this node cannot know."""

    def is_primary(self, server: str) -> bool:
        """Return whether applications should write to this server. Return False if this node cannot know."""

    def leader_health(self) -> Health | None:
        """Fetch the leader's health over the Raft connection. Return None if it does not respond within seconds."""

    def disconnected_replicas(self) -> Sequence[Replica]:
        """Return the replicas that were connected to this node and are now disconnected."""

    def kill_replica(self, replica_id: str) -> bool:
        """Close a replica's connections. Return False if no connected replica has this ID."""

    def forget_replica(self, replica_id: str) -> bool:
        """Forget a disconnected replica. Return False if none has this ID."""

    def report_corruption(self, corruptions: Sequence[Mapping[str, Json]]) -> None:
        """Report the corruption that a verification found, as `store.verify.Corruption` in JSON form."""

    def bootstrap_from_archive(self, request: BootstrapRequest, wait: float | None = None) -> BootstrapResult:
        """Bootstrap an empty node from the archive, or return the progress after `wait` s. Raises
        ``CommandRejected``.
        """

    def reload(self) -> ConfigStatus:
        """Put this node's configuration and users files into effect now. Raises ``CommandRejected``."""

    def repair(self, segment: str) -> RepairResult:
        """Repair the segment file of this name with a copy from another member. Raises ``CommandRejected``."""
