"""The conditions Reconciling and Stalled, by which Flux, Helm and Argo CD judge a rollout.

The library kstatus reads these two before Ready, which covers only the nodes. They also cover the database: a rollout
has not finished while applications cannot write, except in a standby that is not asked to take over. At most one of the
two is True.

Stalled makes those tools give up at once, and perhaps roll back. But most obstacles pass by themselves: a volume is
provisioned, an autoscaler adds a host, a controller creates a Secret, a server starts. So an obstacle stalls the
rollout only after `PROGRESS_DEADLINE`, unless it is known to last until an administrator acts.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.types import Json
from kingbus_operator.planning.conditions import Condition, stored_conditions
from kingbus_operator.planning.observed import Desired, NodeView, Observed
from kingbus_operator.planning.old_nodes import NODES_TOO_OLD
from kingbus_operator.planning.servers import has_working_source, is_source_failing
from kingbus_operator.planning.standby import STANDBY

PROGRESS_DEADLINE: Final = timedelta(minutes=10)  # the default of a Deployment

_LASTING_PROBLEMS: Final = frozenset(
    (
        "ApiServerRefused",
        "ClusterLost",
        "CopiesOfAnotherCluster",
        "DiskOfAnotherCluster",
        "ForeignArchive",
        "MajorityLost",
        "NameTaken",
        NODES_TOO_OLD,
        "QueryAsAccountReserved",
        "ServerUpdateFailed",
        "SeveralClusters",
        "SourceNotListed",
        "StandbyRemoved",
        "UsersListedTwice",
        "VolumeExpansionUnsupported",
    )
)

_Cause = tuple[str, Text]  # a reason and a message


@dataclass(frozen=True, slots=True)
class Report:
    """The rest of the status, from which both conditions are derived."""

    conditions: Sequence[Condition]
    problems: Sequence[Problem]  # those of Degraded
    server_progress: Text | None
    is_applied: bool  # whether the leader works with this spec's settings

    @property
    def by_kind(self) -> dict[str, Condition]:
        return {condition.kind: condition for condition in self.conditions}


class _Obstacle(NamedTuple):
    """A failure that may pass. It has lasted for as long as the stored condition `kind` has had this `status`."""

    reason: str
    message: Text
    kind: str
    status: str


def rollout_conditions(
    desired: Desired, observed: Observed, leader: NodeView | None, report: Report, current: Json, now: str
) -> list[Condition]:
    """Return both conditions. `current` is the stored status, and `now` is RFC 3339."""
    if lasting := [problem for problem in report.problems if problem.code in _LASTING_PROBLEMS]:
        return stalled_conditions(lasting[0].code, Message.join("; ", report.problems))
    obstacles = list(_obstacles(leader, report))
    for obstacle in obstacles:
        if _is_overdue(obstacle, desired.cluster.generation, current, now):
            return stalled_conditions(obstacle.reason, obstacle.message)
    waiting = obstacles[0][:2] if obstacles else _why_waiting(desired, observed, leader, report)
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


def _obstacles(leader: NodeView | None, report: Report) -> Iterator[_Obstacle]:
    if report.problems:
        yield _Obstacle(report.problems[0].code, Message.join("; ", report.problems), "Degraded", "True")
    # A source that has never been reached is no failure yet: its pod may have been created together with the cluster.
    if leader is not None and leader.failover_obstacle is not None and leader.executed and is_source_failing(leader):
        yield _Obstacle("FailoverBlocked", leader.failover_obstacle, "Healthy", "False")
    if (filled := report.by_kind.get("Filled")) is not None and filled.reason == "Failed":
        yield _Obstacle("FillFailed", filled.message, "Filled", "False")


def _is_overdue(obstacle: _Obstacle, generation: int, current: Json, now: str) -> bool:
    """Return whether the obstacle has held up this generation of the spec for too long. A new one may be the cure."""
    stored = stored_conditions(current)

    def has_lasted(kind: str, status: str) -> bool:
        if stored.get(kind, {}).get("status") != status:
            return False
        since = datetime.fromisoformat(str(stored[kind]["lastTransitionTime"]))
        return datetime.fromisoformat(now) - since >= PROGRESS_DEADLINE

    if current.get("observedGeneration") != generation or not has_lasted(obstacle.kind, obstacle.status):
        return False
    return stored.get("Stalled", {}).get("status") == "True" or has_lasted("Reconciling", "True")


def _why_waiting(desired: Desired, observed: Observed, leader: NodeView | None, report: Report) -> _Cause | None:
    by_kind = report.by_kind
    if (progressing := by_kind["Progressing"]).holds:
        return "Progressing", progressing.message
    if not (ready := by_kind["Ready"]).holds:
        return ready.reason, ready.message
    if not (connected := by_kind["SourceConnected"]).holds:
        return "SourceNotConnected", connected.message
    if desired.cluster.spec.source.has_failover and not has_working_source(desired, observed, leader):
        return "NoWritableServer", Message("no server takes the applications' writes: see ", suggest("source primary"))
    if (filled := by_kind.get("Filled")) is not None and not filled.holds:
        return "NotFilled", filled.message
    # A candidate that can be promoted meanwhile, as after an upgrade of Kingbus, holds nothing up.
    if leader is not None and (waiting := [s.server for s in leader.servers if s.awaits_comparison and s.problem]):
        return "Comparing", f"the leader is comparing the rows of {', '.join(waiting)} with the source's"
    standby = desired.cluster.spec.source.standby
    if standby is not None and standby.take_over and by_kind[STANDBY].holds:
        return "NotTakenOver", by_kind[STANDBY].message
    if report.server_progress is not None:
        return "UpdatingServers", report.server_progress
    if not report.is_applied:
        return "NotApplied", "the leader does not have the settings of this spec yet"
    return None
