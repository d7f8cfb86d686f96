"""The conditions Reconciling and Stalled, by which Flux, Helm and Argo CD judge a rollout.

The library kstatus reads these two before Ready, which covers only the nodes. They also cover the database: a rollout
has not finished while applications cannot write. At most one of the two is True.
"""

from __future__ import annotations

from collections.abc import Sequence

from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest
from kingbus_operator.build.common import Names
from kingbus_operator.planning.conditions import Condition
from kingbus_operator.planning.observed import Desired, NodeView, Observed, dig_list

_Cause = tuple[str, Text]  # a reason and a message


def rollout_conditions(
    desired: Desired, observed: Observed, leader: NodeView | None, conditions: Sequence[Condition], *, is_applied: bool
) -> list[Condition]:
    """Derive both conditions from the other `conditions`. `is_applied`: the leader works with this spec's settings."""
    by_kind = {condition.kind: condition for condition in conditions}
    if stalled := _why_stalled(leader, by_kind):
        return stalled_conditions(*stalled)
    waiting = _why_waiting(desired, observed, leader, by_kind)
    if waiting is None and not is_applied:
        waiting = "NotApplied", "the leader does not have the settings of this spec yet"
    return [
        Condition("Reconciling", waiting is not None, *(waiting or ("Finished", "the spec is in effect"))),
        Condition("Stalled", False, "AsExpected", "nothing blocks the cluster"),
    ]


def stalled_conditions(reason: str, message: Text) -> list[Condition]:
    """Return both conditions for a cluster that needs an administrator."""
    return [
        Condition("Reconciling", False, "Stalled", "see the condition Stalled"),
        Condition("Stalled", True, reason, message),
    ]


def _why_stalled(leader: NodeView | None, by_kind: dict[str, Condition]) -> _Cause | None:
    degraded = by_kind["Degraded"]
    if degraded.holds:
        return degraded.reason, degraded.message
    if leader is None:
        return None
    # A source that has never been reached is no failure yet: its pod may have been created together with the cluster.
    if leader.failover_obstacle is not None and leader.executed and _is_source_failing(leader):
        return "FailoverBlocked", leader.failover_obstacle
    filled = by_kind.get("Filled")
    if filled is not None and filled.reason == "Failed":
        return "FillFailed", filled.message
    return None


def _why_waiting(
    desired: Desired, observed: Observed, leader: NodeView | None, by_kind: dict[str, Condition]
) -> _Cause | None:
    if (progressing := by_kind["Progressing"]).holds:
        return "Progressing", progressing.message
    if not (ready := by_kind["Ready"]).holds:
        return ready.reason, ready.message
    if not (connected := by_kind["SourceConnected"]).holds:
        return "SourceNotConnected", connected.message
    if desired.cluster.spec.source.has_failover and not _takes_writes(desired, observed, leader):
        return "NoWritableServer", Message("no server takes the applications' writes: see ", suggest("source primary"))
    if (filled := by_kind.get("Filled")) is not None and not filled.holds:
        return "NotFilled", filled.message
    return None


def _takes_writes(desired: Desired, observed: Observed, leader: NodeView | None) -> bool:
    """Return whether the source's Service leads to a server, and the leader knows of no failure of that server."""
    name = Names(desired.cluster.name, desired.cluster.namespace).source
    if leader is None or not dig_list(observed.objects.get(("EndpointSlice", name)), "endpoints"):
        return False
    return not _is_source_failing(leader)


def _is_source_failing(leader: NodeView) -> bool:
    is_down = leader.health is not None and leader.health[0] == "down"  # also if the source answers, but commits hang
    return is_down or any(server.state != "up" for server in leader.servers if server.role == "source")
