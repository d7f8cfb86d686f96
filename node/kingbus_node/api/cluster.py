"""The responses about the cluster as a whole: its status, health and members."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from kingbus_node.api.binlogs import ArchiveStatus, Storage
from kingbus_node.api.failover import LastFailover, LastPromotion, NextFailover, Protection, SavedErrant, ServerHealth
from kingbus_node.api.findings import Finding
from kingbus_node.api.placement import Placement
from kingbus_node.api.problem_parts import ProblemParts
from kingbus_node.api.replicas import ReaderAtRisk, Replica
from kingbus_node.api.source import Source
from kingbus_node.api.standby import Standby, Takeover
from kingbus_node.util.problems import Problem, Text


@dataclass(frozen=True, slots=True)
class ConfigStatus:
    """How much of a node's configuration file is in effect."""

    servers: Sequence[str]
    """The servers in `source.endpoints` and under `source.failover`, as in effect."""
    failover: str
    """The `source.failover.mode` in effect."""
    needs_restart: Sequence[str] = ()
    """The keys whose values in the file take effect only when the node restarts."""
    error: Text = ""
    """Why the node has refused its changed file, and keeps the previous settings; empty if it has not."""
    file_sha256: str = ""
    """The SHA-256 of the last file that the node accepted; empty while the node starts."""
    age_seconds: float = 0.0
    """The time since the settings in effect last changed, or since the node started."""
    path: str = ""
    """The absolute path of the file, on the node's host."""


@dataclass(frozen=True, slots=True)
class CopyProgress:
    """The progress of copying the log from another node, because this node has none or is too far behind."""

    peer: str
    """The node that the log is copied from."""
    done_bytes: int
    """The bytes copied so far."""
    total_bytes: int
    """The bytes to copy in total; 0 while unknown."""


Role = Literal["leader", "follower", "candidate", "learner", "witness"]


HealthState = Literal["healthy", "degraded", "down"]


@dataclass(frozen=True, slots=True)
class Member:
    """A member of the cluster."""

    name: str
    """The member's `node.name`."""
    address: str
    """The Raft address at which other nodes reach it; empty for a node without `raft.listen`."""
    role: Role
    """The member's Raft role. A witness is a full voter with negative priority."""
    match_index: int | None
    """The last log entry known to be durable on the member. Only the leader knows it for all."""
    connected: bool
    """The member is reachable."""
    priority: int = 0
    """The highest priority is preferred as leader."""
    admin: str | None = None
    """The URL of the member's admin API; null if unknown."""
    joining: bool = False
    """The member is a learner that becomes a voter once it has caught up."""
    round_trip_seconds: float | None = None
    """The round-trip time to the member."""
    in_flight_bytes: int | None = None
    """Bytes sent to the member and not yet acknowledged. Only the leader knows it."""
    version: str | None = None
    """The member's Kingbus version; null if it did not respond, and with `local=true`."""
    config: ConfigStatus | None = None
    """The state of the member's configuration; null if it did not respond or cannot reload it, and with `local=true`.
    """
    slow: str | None = None
    """`disk` or `cpu` while that makes the member much slower than the others. Only the leader knows it."""


@dataclass(frozen=True, slots=True)
class Gtid:
    """The cluster's GTID sets, in the notation of the source's flavor."""

    executed: str
    """All transactions that the log contains or once contained, as in `gtid_executed`."""
    purged: str
    """The executed transactions that are in no binlog file, as in `gtid_purged`."""
    position: str | None = None
    """The end of the log as FILE:POSITION while the source's transactions have no GTIDs; else null."""


@dataclass(frozen=True, slots=True)
class Health:
    """The health of the cluster."""

    state: HealthState
    """`down` if no node has both a quorum and a leader, `degraded` for any other problem."""
    text: Text
    """All findings in one string, separated by semicolons."""
    summary: Text = ""
    """The first problem in one line of at most 95 characters."""
    findings: Sequence[Finding] = ()
    """The problems, each once. The leader's come first."""


@dataclass(frozen=True, slots=True)
class QueryConnections:
    """One node's pass-through connections to the source."""

    open: int
    """The number of client sessions that have a connection to the source."""
    limit: int
    """The setting `serve.max_query_connections`."""


@dataclass(frozen=True, slots=True)
class Status:
    """The status of the cluster, as one node sees it.

    ``source``, ``members``, ``protected``, ``servers``, ``next_failover``, ``placement``, ``standby``, ``archive``
    and ``losing`` come from the leader. ``replicas`` and ``verdict`` are merged from all nodes.
    """

    node: str
    """This node's name."""
    role: Role
    """This node's Raft role. A witness is a full voter with negative priority."""
    term: int
    """The current Raft term."""
    leader: str | None
    """The leader's name; null if this node knows of none."""
    quorum: bool
    """This node has quorum contact."""
    commit_index: int
    """The index of the last committed log entry on this node."""
    last_index: int
    """The index of the last log entry on this node."""
    members: Sequence[Member]
    """The members of the cluster."""
    source: Source
    """The source, and how replication from it is going."""
    gtid: Gtid
    """The GTID sets of this node's log."""
    replicas: Sequence[Replica]
    """The replicas of all nodes that responded."""
    storage: Storage
    """The size and the state of the log on this node."""
    ready: bool = False
    """This node can serve replicas."""
    version: str = ""
    """This node's Kingbus version."""
    reasons: Sequence[Text] = ()
    """Why this node is not ready."""
    silent: Sequence[str] = ()
    """The nodes that did not respond in time."""
    suspended: Text | None = None
    """Why this node cannot become leader, such as a full disk; null if it can."""
    copying: CopyProgress | None = None
    """The progress of copying the log from another node; null if no copy is running."""
    waiting_for: Text | None = None
    """What this node is waiting for, such as a quorum, and what to do about it."""
    cluster_id: str = ""
    """The cluster's ID; empty if this node does not belong to a cluster yet."""
    disk: str = ""
    """The incarnation of the data directory, which changes when the directory is replaced. It is a string because it
    has more digits than a JavaScript number.
    """
    awaited_voters: int = 0
    """The number of voters needed before replication starts; 0 once it has been reached."""
    members_change: bool = False
    """The latest change to `members` is not committed yet, and may be rolled back."""
    last_term: int = 0
    """The term of the last log entry. Of two surviving logs, the one with the higher term has more of the acknowledged
    transactions, whatever their lengths.
    """
    overruled: Sequence[Text] = ()
    """Source settings in this node's configuration that the cluster's stored settings override."""
    certificate_ends: int | None = None
    """The earliest expiry of this node's TLS certificates, as Unix time."""
    verdict: Health | None = None
    """The health of the cluster."""
    protected: Protection | None = None
    """Whether the source is protected."""
    archive: ArchiveStatus | None = None
    """The state of the archive; null if there is none."""
    losing: Sequence[ReaderAtRisk] = ()
    """Disconnected readers that need binlogs which will be purged within a day."""
    unreadable: Text = ""
    """Why this node cannot read binlogs from the archive; empty if it can."""
    users_error: Text = ""
    """Why this node rejected its changed users file; empty if it did not."""
    lacks_encryption: bool = False
    """The source encrypts its binlog, and this node lacks `storage.encrypted_volume`."""
    supports_filters: bool = False
    """This node accepts `tables` and `uncompress_events` in its users file."""
    supports_keep_table_ids: bool = False
    """This node accepts `keep_table_ids` in its users file."""
    supports_placement: bool = False
    """This node accepts `placement`, and `priorities`, `manual_only` and `host_down_after` in `source.failover`."""
    supports_purge: bool = False
    """This node accepts `source.failover.purge_binlogs`."""
    query_connections: QueryConnections | None = None
    """This node's pass-through connections to the source."""
    failover: str = "off"
    """This node's `source.failover.mode`: `off`, `manual` or `automatic`."""
    servers: Sequence[ServerHealth] = ()
    """The managed servers; empty if `source.failover` is not configured."""
    next_failover: NextFailover | None = None
    """Whether and when Kingbus will replace the source; null while the source works, or if that is left to an
    administrator.
    """
    last_failover: LastFailover | None = None
    """The last failover; null if there was none."""
    later_promotion: LastPromotion | None = None
    """The last promotion, if it came after `last_failover`: a switchover, or any promotion by a leader of an earlier
    release.
    """
    saved_errant: Sequence[SavedErrant] = ()
    """The files that rewinds have saved in the last 30 days, oldest first."""
    config: ConfigStatus | None = None
    """The state of this node's configuration. A node that cannot reload it lacks this field."""
    reason_parts: Sequence[ProblemParts] = ()
    """Those of `reasons` that have a cause, in parts."""
    placement: Placement | None = None
    """Which losses the cluster survives; null if the leader has not responded."""
    is_standby: bool = False
    """The source belongs to someone else, and the cluster only reads it."""
    standby: Standby | None = None
    """Whether the standby could take over; null if the cluster is none, or the leader has not responded."""
    takeover: Takeover | None = None
    """The last takeover; null if there was none, or if the cluster is a standby."""
    accepted_differences: Sequence[str] = ()
    """This node's `source.failover.accept_differences`."""

    def typed_reasons(self) -> list[Text | Problem]:
        """Return ``reasons``, with each one that the node has also sent in parts as a problem."""
        problems = {str(parts.problem): parts.problem for parts in self.reason_parts}
        return [problems.get(str(reason), reason) for reason in self.reasons]


@dataclass(frozen=True, slots=True)
class HistorySample:
    """One sample of the leader's throughput and lag, covering the interval since the previous sample."""

    time: int
    """The Unix time of the sample."""
    node: str
    """The node that was the leader."""
    source_bytes: float
    """Bytes received from the source per second."""
    transactions: float
    """Complete transactions received from the source per second."""
    lag_seconds: float | None
    """The lag behind the source; null if unknown."""
    commit_seconds: float | None
    """The average time until a quorum had a batch on disk; null if there was no batch."""


@dataclass(frozen=True, slots=True)
class BootstrapResult:
    """The result of bootstrapping a cluster."""

    cluster_id: str
    """The ID of the new cluster."""
    disk: str
    """The incarnation of the data directory on which the cluster was bootstrapped."""
    fetching: bool = False
    """The node is still reading the archive. Repeat the request to keep waiting."""
    warnings: Sequence[Text] = ()
    """How far the archive reaches, and any steps that are left to the administrator."""
    progress: str = ""
    """The current step, while `fetching` is true."""
