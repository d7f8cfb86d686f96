"""The responses about the managed servers: protection, promotions, drains and rejoins."""

import hashlib
import io
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final, Literal

from kingbus_node.util.problems import Text

MAX_ERRANT_BYTES: Final = 1 << 30  # of the errant transactions that a node keeps

ProtectionState = Literal["off", "protected", "unprotected"]


@dataclass(frozen=True, slots=True)
class Protection:
    """Whether the source could fail now without losing a commit, and a candidate could replace it."""

    state: ProtectionState
    """Whether the source is protected; `off` if `source.failover` is off."""
    reasons: Sequence[Text] = ()
    """Why the source is not protected."""
    failover_seconds: float | None = None
    """An estimate of the pause in writes if the source crashed now; null if no candidate can be promoted, or if its
    speed is not known yet.
    """


@dataclass(frozen=True, slots=True)
class Candidate:
    """A server that is configured as a possible next source."""

    server: str
    """The server's HOST:PORT."""
    able: bool
    """The server could be promoted now."""
    reasons: Sequence[Text]
    """Why the server cannot be promoted now."""
    door: str | None = None
    """The access mode: `closed` (fenced), `readable` (read-only) or `open` (read-write); null if the server is
    unreachable.
    """
    priority: int = 0
    """Its entry in `source.failover.priorities`."""
    manual_only: bool = False
    """It is listed in `source.failover.manual_only`, so it is promoted only by name."""
    is_next: bool = False
    """It would be promoted now by a failover, or by a request that names no server."""


ServerState = Literal["up", "detached", "down", "refused", "unknown"]


@dataclass(frozen=True, slots=True)
class ServerHealth:
    """The state of a managed server: the source, a candidate or a read replica."""

    server: str
    """The server's address."""
    role: Literal["source", "former source", "candidate"]
    """A former source is a `candidate` again once it has rejoined. For a read replica, see `reads_only`."""
    state: ServerState
    """`detached`: neither the source nor a replica. `refused`: it runs, but cannot be polled. `unknown`: the leader has
    not polled it yet.
    """
    error: Text = ""
    """Why it cannot be polled; empty if it can."""
    errant_gtids: str = ""
    """Its transactions that are not in the log; empty if there are none, or if it cannot be polled."""
    obstacle: Text = ""
    """Why a candidate that is `up` cannot be promoted, or why one that is `detached` cannot simply rejoin; otherwise
    empty.
    """
    behind: bool = False
    """Whether a replica has not yet applied a transaction that the log had 10 s ago. It can still be promoted."""
    rejoin: AutomaticRejoin | None = None
    """The last automatic rejoin of a former source; null for another server, or if rejoining is manual."""
    restarts: int = 0
    """How often the source has restarted in the last 10 minutes, without a drain; 0 for the others."""
    compared_at: int | None = None
    """When its rows were last compared with the source's, as Unix time; null if never."""
    applied_lag_seconds: float | None = None
    """The age of the oldest transaction that this server has not applied, as far as this leader has seen. Null for the
    source, for a server that is no replica or cannot be polled, and if the lag is unknown, as while the source does not
    answer.
    """
    takes_reads: bool = False
    """Whether the address for reads leads to it."""
    read_obstacle: Text = ""
    """Why a server other than the source takes no reads; otherwise empty."""
    reads_only: bool = False
    """Whether it is listed in `source.failover.read_replicas`, so that it is never promoted."""
    unfinished: bool = False
    """Whether a command is changing its data, or was interrupted."""
    may_be_empty: bool = False
    """Whether it is no replica and has none of the cluster's transactions, or refuses the login as a new server would.
    """
    full: bool = False
    """Whether it has reached max_connections, or is so near it that new readers go to other replicas."""
    few_workers: bool = False
    """Whether it applies serially or with few threads, so that `kingbus candidates tune` would make it faster."""
    tuning_obstacle: Text = ""
    """Why it must do without the fastest settings for parallel apply, which could change rows, and what would allow
    them; otherwise empty.
    """
    awaited_lock: str = ""
    """The lock that keeps a replica's applier waiting, with the sessions that hold it; or empty."""
    manual_only: bool = False
    """Whether it is listed in `source.failover.manual_only`, so that it is promoted only by name."""
    lost_accounts: Sequence[str] = ()
    """The nodes' users that its grant tables lack, or have with another password or fewer privileges."""
    unknown_login: bool = False
    """Whether it refuses the admin account's name or password."""
    was_source: bool = False
    """Whether a server at this address has been the source, and another one is now."""
    purge_obstacle: str = ""
    """Why its binlogs grow in spite of `source.failover.purge_binlogs`; otherwise empty."""
    proved: bool = False
    """Whether a replica is known to have the source's rows."""
    differs: bool = False
    """Whether a comparison has found other rows or objects than the source's."""
    comparing: bool = False
    """Whether the leader is comparing its rows with the source's, or is about to."""
    comparison_error: Text = ""
    """Why the leader's comparisons of it fail; empty if they do not."""
    lacks_hook: bool = False
    """It is or can become the source, and no shutdown hook has announced itself since it started."""


@dataclass(frozen=True, slots=True)
class NextFailover:
    """What Kingbus will do about a source that is failing."""

    state: Literal["waiting", "running", "blocked"]
    """`waiting` for the failover's delay to pass, `running` a promotion, or `blocked` by `reason`."""
    text: Text
    """The same as a sentence."""
    seconds: float | None = None
    """The time until the failover starts; null unless it is being counted down."""
    reason: Text = ""
    """Why automatic failover is blocked; empty if it is not."""


@dataclass(frozen=True, slots=True)
class LastFailover:
    """The last replacement of a source that had failed."""

    time: int
    """The Unix time of the switch to the new source."""
    former: str
    """The source that failed."""
    to: str
    """The server that replaced it."""
    reason: str
    """What was wrong with the source."""
    automatic: bool
    """Kingbus started the failover, and not a command."""
    protected: bool
    """The source was protected, so no commit that a client saw succeed was lost."""


@dataclass(frozen=True, slots=True)
class LastPromotion:
    """A promotion that has finished."""

    time: int
    """The Unix time at which the promotion finished."""
    former: str
    """The previous source."""
    to: str
    """The server that replaced it."""
    requested_by: str | None = None
    """Who asked for it, as text for people; null if that was not recorded."""


@dataclass(frozen=True, slots=True)
class Step:
    """One step of a promotion."""

    text: str
    """What the step does."""
    seconds: float | None = None
    """How long the step took. In a dry run, an estimate, or null if there is none."""
    server: str | None = None
    """The server on which `statements` run."""
    statements: Sequence[str] = ()
    """The SQL statements of the step."""


@dataclass(frozen=True, slots=True)
class PromotionResult:
    """The result of a promotion, or of its dry run."""

    to: str
    """The new source's HOST:PORT."""
    former: str
    """The former source's HOST:PORT."""
    steps: Sequence[Step]
    """The steps, in order."""
    closed_seconds: float | None = None
    """How long no server accepted writes; null after a failover and in a dry run."""
    warnings: Sequence[Text] = ()
    """Problems that need the administrator's attention."""
    already_done: bool = False
    """This request changed nothing, and reports an earlier promotion."""


@dataclass(frozen=True, slots=True)
class DrainResult:
    """The result of draining a server, or of undoing that."""

    server: str
    """The server's HOST:PORT."""
    state: Literal["drained", "undone"]
    """`drained`: it is fenced, and can be stopped. `undone`: it is no longer drained."""
    source: str
    """The source's HOST:PORT now."""
    closed_seconds: float | None = None
    """How long a switchover stopped writes; null if there was none."""
    warnings: Sequence[Text] = ()
    """What an administrator should know, such as that no server takes writes."""


@dataclass(frozen=True, slots=True)
class Primary:
    """The server that takes writes, and the candidates for promotion."""

    server: str
    """The source's HOST:PORT."""
    open: bool | None
    """Clients can write to the source; null if it cannot be polled."""
    protected: Protection
    """Whether the source is protected."""
    candidates: Sequence[Candidate]
    """The servers that are configured as possible next sources, and the read replicas."""
    promotion: Text | None = None
    """The current step of a running promotion; null if there is none."""
    warnings: Sequence[Text] = ()
    """Conditions on the servers that Kingbus cannot verify."""
    managed: bool | None = None
    """Kingbus may fence, drain and promote servers."""
    last_promotion: LastPromotion | None = None
    """The last switchover or failover that has finished; null if none is known."""
    is_standby: bool = False
    """The source belongs to someone else, and the cluster only reads it."""


@dataclass(frozen=True, slots=True)
class RejoinCheck:
    """What the cluster knows about a server that may be rewound or rebuilt."""

    was_source: bool
    """The server has been the source."""
    accounts: Sequence[str]
    """The users with which the cluster logs in to the server."""
    statements: Sequence[str]
    """The SQL with which the leader would point the server at the cluster, without the password."""
    obstacle: Text
    """Why the leader cannot point the server at the cluster; empty if it can."""
    may_be_seen: bool = False
    """Clients may have seen its errant transactions succeed, so the cluster is to keep them."""


class RejoinState(StrEnum):
    """How far a former source has come back."""

    WAITING = auto()
    RUNNING = auto()
    FAILED = auto()  # for a reason that may pass
    REFUSED = auto()
    REJOINED = auto()
    REWOUND = auto()
    LEFT = auto()  # to an administrator

    @property
    def is_closed(self) -> bool:
        return self in (RejoinState.REJOINED, RejoinState.REWOUND, RejoinState.LEFT)


@dataclass(frozen=True, slots=True)
class AutomaticRejoin:  # also stored in the log: see `healing`
    """The return of a former source under `source.failover.rejoin`."""

    state: RejoinState
    """`waiting`, `running`, `failed` (Kingbus will try again), `refused` (it will not), `rejoined`, `rewound`, or
    `left` to an administrator.
    """
    promotion: int
    """The number of the promotion that replaced the server."""
    time: int
    """The Unix time of the last change of this object."""
    reason: Text = ""
    """What is running, or why nothing is; may be empty."""
    advice: Text = ""
    """What an administrator can do; may be empty."""
    failures: int = 0
    """The number of attempts that have failed."""
    was_unlisted: bool = field(default=False, metadata={"sparse": True})
    """Whether the server was removed from the list of servers before it had rejoined."""


@dataclass(frozen=True, slots=True)
class SavedErrant:  # also stored in the log: see `healing.errant_files`
    """A file of errant transactions, which a rewind saved before it undid them."""

    id: str
    """The first 12 hexadecimal digits of the file's SHA-256."""
    server: str
    """The server that had the transactions."""
    promotion: int
    """The number of the promotion that replaced the server."""
    time: int
    """The Unix time at which the file was saved."""
    transactions: int
    """The number of transactions."""
    gtids: str
    """Their GTIDs, cut after 200 characters."""
    bytes: int
    """The size of the file."""
    archive: str | None
    """The URL of the archive that has the file; null if the nodes have it."""
    nodes: Sequence[str]
    """The nodes that have the file."""
    dismissed: bool = False
    """Whether an administrator has applied or dismissed it."""
    may_be_seen: bool = field(default=False, metadata={"sparse": True})
    """Whether a client may have seen one of the transactions succeed."""

    @property
    def awaits_decision(self) -> bool:
        return self.may_be_seen and not self.dismissed


def errant_id(file: io.BufferedReader) -> str:
    """Return the ID of a file of errant transactions that has just been opened, and go back to its start."""
    digest = hashlib.file_digest(file, "sha256")
    file.seek(0)
    return digest.hexdigest()[:12]
