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
    failover: str
    needs_restart: Sequence[str] = ()
    error: Text = ""
    file_sha256: str = ""
    age_seconds: float = 0.0
    path: str = ""


@dataclass(frozen=True, slots=True)
class CopyProgress:
    """The progress of a log copy from the node named `peer`. `total_bytes` is 0 until it has listed its segments."""

    peer: str
    done_bytes: int
    total_bytes: int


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
    slow: str | None = None


@dataclass(frozen=True, slots=True)
class Gtid:
    """The cluster's GTID sets, in the notation of the source's flavor."""

    executed: str
    purged: str
    position: str | None = None


@dataclass(frozen=True, slots=True)
class Health:
    """The health of the cluster."""

    state: HealthState
    text: Text
    summary: Text = ""
    findings: Sequence[Finding] = ()


@dataclass(frozen=True, slots=True)
class QueryConnections:
    """One node's pass-through connections to the source."""

    open: int
    limit: int


@dataclass(frozen=True, slots=True)
class Status:
    """The status of the cluster, as one node sees it.

    ``source``, ``members``, ``protected``, ``servers``, ``next_failover``, ``placement``, ``standby``, ``archive``
    and ``losing`` come from the leader. ``replicas`` and ``verdict`` are merged from all nodes.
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
    reasons: Sequence[Text] = ()
    silent: Sequence[str] = ()
    suspended: Text | None = None
    copying: CopyProgress | None = None
    waiting_for: Text | None = None
    cluster_id: str = ""
    disk: str = ""
    awaited_voters: int = 0
    members_change: bool = False
    last_term: int = 0
    overruled: Sequence[Text] = ()
    certificate_ends: int | None = None
    verdict: Health | None = None
    protected: Protection | None = None
    archive: ArchiveStatus | None = None
    losing: Sequence[ReaderAtRisk] = ()
    unreadable: Text = ""
    users_error: Text = ""
    lacks_encryption: bool = False
    supports_filters: bool = False
    supports_keep_table_ids: bool = False
    supports_placement: bool = False
    supports_purge: bool = False
    query_connections: QueryConnections | None = None
    failover: str = "off"
    servers: Sequence[ServerHealth] = ()
    next_failover: NextFailover | None = None
    last_failover: LastFailover | None = None
    later_promotion: LastPromotion | None = None
    saved_errant: Sequence[SavedErrant] = ()
    config: ConfigStatus | None = None
    reason_parts: Sequence[ProblemParts] = ()
    placement: Placement | None = None
    is_standby: bool = False
    standby: Standby | None = None
    takeover: Takeover | None = None
    accepted_differences: Sequence[str] = ()

    def typed_reasons(self) -> list[Text | Problem]:
        """Return ``reasons``, with each one that the node has also sent in parts as a problem."""
        problems = {str(parts.problem): parts.problem for parts in self.reason_parts}
        return [problems.get(str(reason), reason) for reason in self.reasons]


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
class BootstrapResult:
    """The result of bootstrapping a cluster."""

    cluster_id: str
    disk: str
    fetching: bool = False
    warnings: Sequence[Text] = ()
    progress: str = ""
