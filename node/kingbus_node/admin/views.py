"""What a node tells about itself, and what it can be told to do.

What it tells are plain, immutable values, made as a snapshot, shown as JSON under these field names.

The names and shapes of ``Status`` and its parts are a contract with users (``GET /v1/status``): fields may be added,
not renamed. Sizes and positions are in bytes, durations in seconds, times in seconds since 1970; ``None`` means "not
known" or "does not apply", never zero.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Literal, Protocol

from kingbus_node.admin.bodies import Birth
from kingbus_node.leader.away import Losing
from kingbus_node.leader.protection import Protection
from kingbus_node.leader.source_view import Source
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.store.entry import Json

Role = Literal["leader", "follower", "candidate", "learner", "witness"]
Health = Literal["healthy", "degraded", "down"]


@dataclass(frozen=True, slots=True)
class Member:
    """One member of the cluster, as the node that answers sees it.

    ``address`` is where other nodes reach it. ``match_index``: the last entry known to be durable there; only the
    leader knows of all. ``priority``: leadership drifts to the highest. ``admin``: the URL of its admin API if known.
    ``joining``: a learner that votes as soon as it has caught up. ``round_trip_seconds``: to it and back.
    ``in_flight_bytes``: sent to it and not answered, which the leader knows. ``version``: what runs there, in
    ``GET /v1/status`` of all nodes, if it answers.
    """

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


@dataclass(frozen=True, slots=True)
class Gtid:
    """The cluster's GTID sets, printed as a server of the source's flavour prints them."""

    executed: str
    purged: str


@dataclass(frozen=True, slots=True)
class Replica:
    """A connection that receives the binlog; where all are asked for also a replica that had one.

    ``id`` names the replica, here, in metrics and for ``DELETE``: its server_uuid, else ``server-<id>``, else (a client
    that gave neither) ``connection-<number>@<node>``. It stays when the replica connects again or moves to another
    node, and tells no address and no user. ``connection`` is the number for SQL's KILL on that node. ``semi_sync``: it
    acknowledges what it has got; ``acks``: how often it has done so on this connection; ``acked_file`` and
    ``acked_position``: how far.

    ``file``, ``position``, ``gtid_sent`` and both lags are about what was sent to it: how much of that it has applied
    only the replica knows. ``last_seen``: when it left, null while it is ``connected``; ``error``: why it was refused
    then. ``by_gtid``: it asks by GTIDs, not by file and position. ``only_there``: what it has of servers whose
    transactions the cluster holds, and the cluster has not: a former source comes back with them. MySQL only.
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


@dataclass(frozen=True, slots=True)
class Storage:
    """The log on this node's disk. ``oldest``: when the oldest event that is still here was written.

    ``free_bytes`` and ``capacity_bytes`` are those of the file system: what is left of it, and its size. ``damaged``:
    segments that hold damage which could not be mended yet. ``scrubbed``: when the whole log was last read again, Unix
    seconds.
    """

    segments: int
    bytes: int
    oldest: int | None
    free_bytes: int
    capacity_bytes: int
    damaged: int = 0
    scrubbed: int | None = None


@dataclass(frozen=True, slots=True)
class Archived:
    """The archive. ``url``: null without one. ``recoverable``: the moment up to which all that the source has
    committed is there, Unix seconds, and ``lag_seconds``: for how long something is overdue there; null while
    that is not known. ``trouble``: why nothing more is stored, and ``hole``: what was given up within the last day;
    empty while all is well. ``parcels`` and ``bytes``: objects there, and their size. ``earliest_file``: the oldest
    binlog file that a restore can start from, and ``earliest``: when it began, Unix seconds by the source's clock;
    null while that is not known. ``cold``: older objects exist, but are in cold storage.
    """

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


@dataclass(frozen=True, slots=True)
class Verdict:
    """Whether all is well, in one sentence: what is wrong, and where it is known, what to do. See `admin.verdict`."""

    state: Health
    text: str


@dataclass(frozen=True, slots=True)
class Copying:
    """A copy of the log that this node takes from another one, because it has none, or one that is too old.

    ``peer``: the node that it comes from. ``total_bytes`` is 0 as long as that is not known.
    """

    peer: str
    done_bytes: int
    total_bytes: int


@dataclass(frozen=True, slots=True)
class Status:
    """All of ``GET /v1/status``.

    Seen by one node, but for ``source``, which the leader knows, and ``replicas``, which are those of all nodes.
    ``silent``: the nodes that were asked for theirs and gave no answer in time. ``reasons``: why not ``ready``.
    ``suspended``: why this node would not lead (its disk is full, say), null while all is well. ``copying``: null but
    while this node copies the log. ``waiting_for``: what it waits for while it is not in touch with a quorum, and what
    can be done. ``cluster_id``: empty for a disk that belongs to none yet. ``disk``: its number, which is another one
    when it is replaced; a text, for it has more digits than JavaScript's numbers. ``awaited_voters``: how many there
    are to be before the source is read, 0 once there were so many. ``members_change``: whether ``members`` is not
    committed yet, and may still be what it was. ``last_term``: the term of the last entry: of two
    logs that are left of a cluster the one where it is later has more of what was acknowledged, however long they are.
    ``overruled``: what this node's configuration says of the source and the log says otherwise, which counts.
    ``certificate_ends``: when the first certificate ends that this node shows to others, in Unix seconds. ``verdict``:
    of all nodes together. ``protected``: whether the source could be lost without a loss, and ``archive``: the leader
    knows of both, and of ``losing``: readers that are away, and have less than a day to come back. ``unreadable``:
    why this node can't read binlogs of the archive. ``users_error``: why this node refuses its changed users file.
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
    copying: Copying | None = None
    waiting_for: str | None = None
    cluster_id: str = ""
    disk: str = ""
    awaited_voters: int = 0
    members_change: bool = False
    last_term: int = 0
    overruled: Sequence[str] = ()
    certificate_ends: int | None = None
    verdict: Verdict | None = None
    protected: Protection | None = None
    archive: Archived | None = None
    losing: Sequence[Losing] = ()
    unreadable: str = ""
    users_error: str = ""


@dataclass(frozen=True, slots=True)
class Founded:
    """A cluster that has begun: its id, and the number of the disk that it began on.

    ``fetching``: not yet, the archive is still being read; the same order again waits for more. ``warnings``: up to
    which moment the archive reaches, and what is left to people. ``progress``: while ``fetching``, the current step.
    """

    cluster_id: str
    disk: str
    fetching: bool = False
    warnings: Sequence[str] = ()
    progress: str = ""


@dataclass(frozen=True, slots=True)
class Binlog:
    """A binlog file that the node serves.

    ``size``: its committed bytes, as many as a copy has. ``closed``: the source is past it. ``source_name``: what the
    present source calls it, null if an earlier one wrote it. ``left_out``: bytes that the source left out, because
    earlier files hold their transactions; positions count them, so it ends at ``size`` + ``left_out``. ``first_time``,
    ``last_time``: of its first and its last event, by the source's clock. ``gtids``: of the transactions in it; for
    MariaDB ranges such as ``0-1-7..99``, in which other servers of the domain may have numbers, too. null: not known
    without reading much. ``archived``: its beginning has left this node's disk and is read from the archive; its times
    and GTIDs are then null until they have been read from there, which a listing starts.
    """

    name: str
    size: int
    closed: bool
    source_name: str | None = None
    left_out: int = 0
    first_time: int | None = None
    last_time: int | None = None
    gtids: str | None = None
    archived: bool = False


@dataclass(frozen=True, slots=True)
class Found:
    """Where a transaction begins: ``file`` and ``position``. ``gtid``: null if it has none. ``time``: its own, as
    ``mysqlbinlog`` prints it.

    The rest is for who wants to read from there, as replicas do: the node's ``port`` for them, an account of its users
    file that may, and whether there is TLS.
    """

    file: str
    position: int
    gtid: str | None
    time: int
    mariadb: bool = False
    port: int = 0
    user: str | None = None
    tls: bool = False


@dataclass(frozen=True, slots=True)
class Purged:
    """What a purge has done, or would do: how many files go, the oldest that is left, what is purged altogether now.

    ``held``: how many more would go if a connected replica did not need them. ``names`` and ``bytes``: of the files
    that go. ``cut_off``: replicas that are not connected now, and had not been sent all of those when they left: they
    are refused (error 1236) if they come back. ``silent``: nodes that did not say whom they remember.
    ``archive``: the URL of the archive, if there is one; purged files stay there for restores, but are not served.
    ``freed_bytes``: with ``keep_archived``, the disk space freed on the leader; ``files`` is then 0.
    """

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
class Readiness:
    """Whether replicas should be sent here, and the reasons why not (each a sentence)."""

    ready: bool
    reasons: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Counters:
    """What only metrics show: totals since the node started."""

    leader_changes: int = 0
    source_events: int = 0
    source_bytes: int = 0
    source_transactions: int = 0
    source_reconnects: int = 0
    semisync_acks: int = 0
    clock_ahead: float | None = None
    """Seconds that this machine's clock is ahead of the source's; None where that is not known."""
    sent_bytes: int = 0
    replica_errors: Mapping[int, int] = field(default_factory=dict)
    """Refusals sent to replicas, by MySQL error number."""
    send_latency: LatencyHistogram = field(default_factory=LatencyHistogram)
    """Time from the source's commit until it was sent to the replicas that had caught up."""


@dataclass(frozen=True, slots=True)
class Moment:
    """How it went on the leader in the seconds before ``time`` (Unix seconds)."""

    time: int
    node: str
    source_bytes: float
    """Received from the source in a second."""
    transactions: float
    """The same, in whole transactions."""
    lag_seconds: float | None
    commit_seconds: float | None
    """How long a batch took until a majority had it on disk, on average; None: there was none."""


@dataclass(frozen=True, slots=True)
class Mended:
    """A damaged segment of the log was fetched again. ``source``: the node that the copy came from."""

    segment: str
    source: str


class Node(Protocol):
    """What the admin side asks of a node. Every method may be called from any thread, and answers at once."""

    def status(self) -> Status:
        """As this node sees it, with its own replicas."""
        ...

    def readiness(self) -> Readiness: ...

    def counters(self) -> Counters: ...

    def binlogs(self) -> Sequence[Binlog]: ...

    def binlog(self, name: str, position: int) -> Iterator[bytes]:
        """A binlog file as its source wrote it, in pieces, from its head on; or the head and then from ``position`` on.

        Up to what is committed now. ``Declined`` at once when there is no such file, or no event begins there.
        """
        ...

    def find(self, moment: int | None, gtid: str | None) -> Found:
        """The first transaction of `moment` (Unix time) or later, or else the one of that GTID.

        ``Declined`` when it is not here, with what is.
        """
        ...

    @property
    def log_directory(self) -> Path:
        """Where the log is, for other processes to read."""
        ...

    def stale(self) -> str | None:
        """Why what this node holds may not be all that its cluster has; None while it is level with a quorum. Quick."""
        ...

    def is_primary(self, server: str) -> bool:
        """Whether applications are to write to the server at this address. False, too, where this node can't know."""
        ...

    def leaders_verdict(self) -> Verdict | None:
        """What the leader finds, asked without its admin API; None: no answer, in some seconds."""
        ...

    def remembered(self) -> Sequence[Replica]:
        """Replicas that are not connected to this node now, but were."""
        ...

    def kill_replica(self, replica_id: str) -> bool:
        """End the connections of a replica. False: there is none of that id."""
        ...

    def forget_replica(self, replica_id: str) -> bool:
        """Remember a replica no more that is not connected. False: there is none of that id."""
        ...

    def found(self, damages: Sequence[Mapping[str, Json]]) -> None:
        """What reading the log again has found: `store.verify.Damage` as JSON."""
        ...

    def begin_from_archive(self, order: Birth, wait: float | None = None) -> Founded:
        """Start a cluster on this node's empty disk from the archive; report progress after `wait` s. ``Declined``."""
        ...

    def mend(self, segment: str) -> Mended:
        """Put a copy from another member in the place of a damaged segment, by the name of its file. ``Declined``."""
        ...
