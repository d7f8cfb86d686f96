"""The operator's part in a standby cluster, whose source belongs to someone else.

Only the log says whether a cluster is a standby, and a new log takes that from the nodes' file. So the operator never
bootstraps a cluster whose nodes lack ``source.standby``, and never takes that section from a standby.
"""

from collections.abc import Iterator
from typing import Final

from kingbus_node.util.problems import Message, Problem
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.types import Source
from kingbus_operator.planning.conditions import Condition
from kingbus_operator.planning.observed import NodeView, Observed
from kingbus_operator.planning.quorum import quorum

STANDBY: Final = "Standby"
LATE_COMMITS: Final = "LateCommits"
_MAX_GTIDS_LENGTH: Final = 1000


def is_standby(observed: Observed) -> bool | None:
    """Return whether the cluster is a standby, by the most recent log; None if no node with a log responds."""
    if (view := quorum(observed)) is not None:
        return view.node.is_standby
    nodes = [pod.node for pod in observed.pods if pod.node is not None and not pod.node.empty]
    return max(nodes, key=lambda node: (node.last_term, node.last_index)).is_standby if nodes else None


def may_bootstrap(source: Source, observed: Observed) -> bool:
    """Return whether the nodes' files would make a new cluster a standby exactly if the spec does."""
    is_wanted = source.standby is not None
    return all(pod.node.is_standby == is_wanted for pod in observed.pods if pod.node is not None)


def removed_problem() -> Problem:
    summary = "the cluster is a standby, but the spec has no source.standby, so the cluster keeps its settings"
    advice = Message("Put the section back. It can be removed after ", suggest("source take-over"))
    return Problem("StandbyRemoved", summary, advice=advice)


def standby_conditions(source: Source, leader: NodeView | None) -> Iterator[Condition]:
    """Yield the condition Standby, and after a takeover also LateCommits. Other clusters have neither."""
    if source.standby is None and (leader is None or not (leader.is_standby or leader.takeover)):
        return
    if leader is None:
        yield Condition(STANDBY, None, "NoLeader", "no leader reports whether the cluster is a standby")
    elif leader.is_standby:
        yield _while_standby(leader)
    elif (takeover := leader.takeover) is None:
        text = Message(
            "source.standby makes only a new cluster a standby. This one has its own source until ",
            suggest("source hand-over"),
        )
        yield Condition(STANDBY, False, "OwnSource", text)
    else:
        yield Condition(STANDBY, False, "TakenOver", f"{takeover.to} has taken over from {takeover.former}")
        if source.standby is None:
            return  # the leader no longer watches the old source
        if takeover.late_gtids:
            late = takeover.late_gtids[:_MAX_GTIDS_LENGTH]
            text = Message(f"{takeover.former} has commits that this cluster lacks: {late}. See ", suggest("status"))
            yield Condition(LATE_COMMITS, True, "OldSourceWritten", text)
        else:
            yield Condition(LATE_COMMITS, False, "NoneSeen", f"no late commit was seen at {takeover.former}")


def _while_standby(leader: NodeView) -> Condition:
    standby = leader.standby
    if standby is None:
        return Condition(STANDBY, True, "NotReady", "the leader has not examined the source and the servers yet")
    if not standby.ready:
        return Condition(
            STANDBY, True, "NotReady", Message("cannot take over: ", Message.join("; ", standby.obstacles))
        )
    if not standby.take_over_requested:
        # The first step depends on the kind of source, which only the leader knows.
        first = Message(standby.waiting_for, ". Then run ") if standby.waiting_for else "to take over, run "
        text = Message(first, suggest("source take-over"))
        return Condition(STANDBY, True, "ReadyToTakeOver", text)
    if standby.source_state == "writable":
        why = standby.waiting_for or f"{standby.source} still takes writes"
        return Condition(STANDBY, True, "WaitingForReadOnly", why)
    return Condition(STANDBY, True, "TakingOver", standby.waiting_for or f"taking over from {standby.source}")
