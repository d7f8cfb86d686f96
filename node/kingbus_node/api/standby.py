"""The responses about a standby cluster, whose source belongs to someone else, and about its takeover."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from kingbus_node.api.failover import Step
from kingbus_node.util.problems import Text

OldSourceState = Literal["writable", "read-only", "unreachable", "unknown"]


@dataclass(frozen=True, slots=True)
class Standby:
    """The state of a cluster that only reads its source. `admin.descriptions` has the fields."""

    source: str
    source_state: OldSourceState
    ready: bool
    obstacles: Sequence[Text] = ()
    next_source: str | None = None
    lag_seconds: float | None = None
    uncopied_accounts: Sequence[str] = ()
    take_over_requested: bool = False
    waiting_for: Text = ""
    errant_gtids: str = ""


@dataclass(frozen=True, slots=True)
class Takeover:
    """The takeover with which the cluster has ceased to be a standby. `admin.descriptions` has the fields."""

    time: int
    former: str
    to: str
    log_end: str
    confirmed: bool
    from_cluster: bool = False
    late_gtids: str = ""


@dataclass(frozen=True, slots=True)
class TakeoverResult:
    """The response to ``POST /v1/source/take-over``. `admin.descriptions` has the fields."""

    former: str
    to: str | None
    steps: Sequence[Step] = ()
    obstacles: Sequence[Text] = ()
    warnings: Sequence[Text] = ()
    events: Sequence[str] = ()
    log_end: str = ""
    next_steps: Sequence[Text] = ()
    already_done: bool = False


@dataclass(frozen=True, slots=True)
class HandOverResult:
    """The response to ``POST /v1/source/hand-over``. `admin.descriptions` has the fields."""

    former: str
    to: str
    log_end: str
    warnings: Sequence[Text] = ()
    already_done: bool = False
    errant_gtids: str = ""
    obstacles: Sequence[Text] = ()
    next_steps: Sequence[Text] = ()
    steps: Sequence[Step] = ()
