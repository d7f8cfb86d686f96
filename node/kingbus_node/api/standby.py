"""The responses about a standby cluster, whose source belongs to someone else, and about its takeover."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from kingbus_node.api.failover import Step
from kingbus_node.util.problems import Text

OldSourceState = Literal["writable", "read-only", "unreachable", "unknown"]


@dataclass(frozen=True, slots=True)
class Standby:
    """The state of a cluster that only reads its source, which belongs to someone else."""

    source: str
    """The HOST:PORT of the source."""
    source_state: OldSourceState
    """What the leader has last found there. Another cluster is read-only once it has handed over."""
    ready: bool
    """The cluster could take over as soon as the writes there have ended."""
    obstacles: Sequence[Text] = ()
    """Why it is not ready."""
    next_source: str | None = None
    """The server that would be promoted; null if none can be."""
    lag_seconds: float | None = None
    """How far that server, or else the log, is at least behind the source; null if that is unknown."""
    uncopied_accounts: Sequence[str] = ()
    """The source's accounts that are missing or different on the cluster's servers, and why."""
    take_over_requested: bool = False
    """`source.standby.take_over` is set on the leader."""
    waiting_for: Text = ""
    """Why the source's writes are not known to have ended; empty if they have."""
    errant_gtids: str = ""
    """After a hand-over, the log's transactions that the other cluster has taken over without."""


@dataclass(frozen=True, slots=True)
class Takeover:
    """The takeover with which the cluster has ceased to be a standby."""

    time: int
    """When it happened, as Unix time."""
    former: str
    """The HOST:PORT of the old source."""
    to: str
    """The HOST:PORT of the server that was promoted."""
    log_end: str
    """The log's GTIDs at that moment."""
    confirmed: bool
    """The log had every commit of the old source. False if a loss was accepted."""
    from_cluster: bool = False
    """The old source is another Kingbus cluster."""
    late_gtids: str = ""
    """The old source's commits that the log lacks, as last seen while `source.standby` is set."""


@dataclass(frozen=True, slots=True)
class TakeoverResult:
    """The result of a takeover, or of its dry run."""

    former: str
    """The HOST:PORT of the old source."""
    to: str | None
    """The HOST:PORT of the new source; null in a dry run that finds none."""
    steps: Sequence[Step] = ()
    """The steps, in order."""
    obstacles: Sequence[Text] = ()
    """In a dry run, what would block the takeover."""
    warnings: Sequence[Text] = ()
    """What applications may miss on the new source, and steps that have failed."""
    events: Sequence[str] = ()
    """The scheduled events that start to run."""
    log_end: str = ""
    """The log's GTIDs at the takeover, or now in a dry run."""
    next_steps: Sequence[Text] = ()
    """How to keep the old source from taking writes, and how to prepare the way back."""
    already_done: bool = False
    """This request changed nothing, and reports an earlier takeover."""


@dataclass(frozen=True, slots=True)
class HandOverResult:
    """The result of a hand-over, or of its dry run."""

    former: str
    """The HOST:PORT of the source that is fenced."""
    to: str
    """The first of `source.standby.endpoints`."""
    log_end: str
    """The log's GTIDs."""
    warnings: Sequence[Text] = ()
    """What remains to be done."""
    already_done: bool = False
    """This request changed nothing, because the cluster is a standby."""
    errant_gtids: str = ""
    """The log's transactions that the other cluster has taken over without."""
    obstacles: Sequence[Text] = ()
    """Why this cluster cannot follow the other one yet. Its source is fenced nevertheless."""
    next_steps: Sequence[Text] = ()
    """What to do about the servers and the readers, once `accept_loss` has reset the log."""
    steps: Sequence[Step] = ()
    """The steps that this request has run, or in a dry run would run."""
