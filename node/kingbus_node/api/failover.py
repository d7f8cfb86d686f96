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
    """Whether the source could fail now without losing a commit that a client saw succeed, and be replaced quickly.

    ``state``: ``off`` if ``source.failover`` is not configured, so that Kingbus does not poll the servers.
    ``reasons``: why the source is not protected.
    ``failover_seconds``: for how long writes would stop if the source crashed now; null if that is unknown.
    """

    state: ProtectionState
    reasons: Sequence[Text] = ()
    failover_seconds: float | None = None


@dataclass(frozen=True, slots=True)
class Candidate:
    """A server that is configured as a possible next source.

    ``reasons``: why it cannot be promoted now. ``able`` is true if there are none.
    ``door``: its access mode: closed (fenced), readable (read-only) or open (writable); null if it is unreachable.
    """

    server: str
    able: bool
    reasons: Sequence[Text]
    door: str | None = None
    priority: int = 0
    manual_only: bool = False
    is_next: bool = False


ServerState = Literal["up", "detached", "down", "refused", "unknown"]


@dataclass(frozen=True, slots=True)
class ServerHealth:
    """The state of a managed server."""

    server: str
    role: Literal["source", "former source", "candidate"]
    state: ServerState
    error: Text = ""
    errant_gtids: str = ""
    obstacle: Text = ""
    behind: bool = False
    rejoin: AutomaticRejoin | None = None
    restarts: int = 0
    compared_at: int | None = None
    applied_lag_seconds: float | None = None
    takes_reads: bool = False
    read_obstacle: Text = ""
    reads_only: bool = False
    unfinished: bool = False
    may_be_empty: bool = False
    full: bool = False
    few_workers: bool = False
    tuning_obstacle: Text = ""
    awaited_lock: str = ""
    manual_only: bool = False
    lost_accounts: Sequence[str] = ()
    unknown_login: bool = False
    was_source: bool = False
    purge_obstacle: str = ""
    proved: bool = False
    differs: bool = False
    comparing: bool = False
    comparison_error: Text = ""
    lacks_hook: bool = False


@dataclass(frozen=True, slots=True)
class NextFailover:
    """The next step for a source that has failed."""

    state: Literal["waiting", "running", "blocked"]
    text: Text
    seconds: float | None = None
    reason: Text = ""


@dataclass(frozen=True, slots=True)
class LastFailover:
    """The replacement of a source that had failed."""

    time: int
    former: str
    to: str
    reason: str
    automatic: bool
    protected: bool


@dataclass(frozen=True, slots=True)
class LastPromotion:
    """A promotion that has finished."""

    time: int
    former: str
    to: str
    requested_by: str | None = None


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a promotion.

    ``seconds``: its duration. In a dry run, an estimate, or null if there is none.
    ``statements``: the SQL that is sent to ``server``.
    """

    text: str
    seconds: float | None = None
    server: str | None = None
    statements: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class PromotionResult:
    """The response to ``POST /v1/source/promote``.

    ``closed_seconds``: how long writes were stopped; null in a dry run, or if the old source had already failed.
    ``already_done``: true if this request changed nothing and reports an earlier promotion.
    """

    to: str
    former: str
    steps: Sequence[Step]
    closed_seconds: float | None = None
    warnings: Sequence[Text] = ()
    already_done: bool = False


@dataclass(frozen=True, slots=True)
class DrainResult:
    """The response to ``POST /v1/source/drain``. `admin.descriptions` has the fields."""

    server: str
    state: Literal["drained", "undone"]
    source: str
    closed_seconds: float | None = None
    warnings: Sequence[Text] = ()


@dataclass(frozen=True, slots=True)
class Primary:
    """The response to ``GET /v1/source/primary``.

    ``open``: whether clients can write to the source; null if it is unreachable.
    ``promotion``: the promotion in progress and its current step.
    ``warnings``: what cannot be verified about the servers.
    """

    server: str
    open: bool | None
    protected: Protection
    candidates: Sequence[Candidate]
    promotion: Text | None = None
    warnings: Sequence[Text] = ()
    managed: bool | None = None
    last_promotion: LastPromotion | None = None
    is_standby: bool = False


@dataclass(frozen=True, slots=True)
class RejoinCheck:
    """The response to ``POST /v1/source/rejoin/check``. `admin.descriptions` has the fields."""

    was_source: bool
    accounts: Sequence[str]
    statements: Sequence[str]
    obstacle: Text
    may_be_seen: bool = False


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
class AutomaticRejoin:
    """The return of a server that the promotion with that number has replaced: see `healing`. Also part of the API."""

    state: RejoinState
    promotion: int
    time: int
    reason: Text = ""
    advice: Text = ""
    failures: int = 0
    was_unlisted: bool = field(default=False, metadata={"sparse": True})


@dataclass(frozen=True, slots=True)
class SavedErrant:
    """A file of errant transactions: see `healing.errant_files`. Also part of the API."""

    id: str
    server: str
    promotion: int
    time: int
    transactions: int
    gtids: str
    bytes: int
    archive: str | None
    nodes: Sequence[str]
    dismissed: bool = False
    may_be_seen: bool = field(default=False, metadata={"sparse": True})

    @property
    def awaits_decision(self) -> bool:
        return self.may_be_seen and not self.dismissed


def errant_id(file: io.BufferedReader) -> str:
    """Return the ID of a file of errant transactions that has just been opened, and go back to its start."""
    digest = hashlib.file_digest(file, "sha256")
    file.seek(0)
    return digest.hexdigest()[:12]
