"""Restarts the database servers' pods when their StatefulSet changes, for ``source.failover.rollingUpdate``.

Kubernetes would replace the highest ordinal first, whatever its role. The rules here are:

1. One server at a time, the replicas first and the source last. The source's preStop hook hands over, so an update
   costs one switchover.
2. A server that works is stopped only while applications can write, and once every updated server has shown that the
   new template works. So a wrong template stops the update at the first replica.
3. The source is stopped only if an updated server can replace it at once.
4. A server that is of no use as it is gets the new template without those conditions, because that may be the cure. It
   waits only until the updated servers have started.
5. No server gets a new option before the leader accepts that difference: see `changed_options`.

Whether a server is a faithful copy of the source is the leader's verdict, the same as for a promotion.

A standby has only replicas, and reading its source takes the place of the applications' writes.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.types import RollingUpdate
from kingbus_operator.planning.actions import RestartPod
from kingbus_operator.planning.observed import NodeView, ServerSetPodView, ServerSetView, ServerView
from kingbus_operator.planning.steps import UNREADY_TIMEOUT

MIN_READY_SECONDS: Final = 10.0
"""How long a pod must have been ready, so that the leader's report is about this pod, and not about its predecessor."""


@dataclass(frozen=True, slots=True)
class ServerUpdate:
    """The next step of an update of the servers. `progress` is None once all pods are updated and ready."""

    progress: Text | None = None
    restart: RestartPod | None = None
    problems: tuple[Problem, ...] = ()


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The facts about the Kingbus cluster on which a restart depends."""

    leader: NodeView | None
    has_working_source: bool
    are_nodes_settled: bool  # whether the nodes have this spec, and none is being restarted, added or removed
    changed_variables: Sequence[str]  # by this update


@dataclass(frozen=True, slots=True)
class _Server:
    """A pod, and the leader's report on its server. That is None without a leader, or if the spec does not list it."""

    pod: ServerSetPodView
    report: ServerView | None

    @property
    def is_source(self) -> bool:
        return self.report is not None and self.report.role == "source"


def plan_server_update(wanted: RollingUpdate, found: ServerSetView | None, cluster: ClusterState) -> ServerUpdate:
    """Return the next step for the StatefulSet that the spec names. `found` is None if it does not exist."""
    name = wanted.stateful_set
    if found is not None and wanted.template_digest not in (None, found.template_digest):
        # The two objects are applied one after the other. The old template's failure must not count for the new spec.
        return ServerUpdate(f"waiting for StatefulSet {name} to have the template {wanted.template_digest}")
    if found is None or not found.updates_on_delete:
        return ServerUpdate(problems=(_unusable_statefulset(name, exists=found is not None),))
    if not found.is_observed:
        return ServerUpdate(f"waiting for the controller of StatefulSet {name}")
    servers = [_Server(pod, _report_on(pod, cluster.leader)) for pod in found.pods]
    progress, restart = _next_step(found, servers, cluster)
    return ServerUpdate(progress, restart, (*_stuck_pod_problems(found), *_refused_server_problems(servers)))


def _next_step(
    found: ServerSetView, servers: list[_Server], cluster: ClusterState
) -> tuple[Text | None, RestartPod | None]:
    if found.missing_pods:
        return f"waiting for pod {found.missing_pods[0]}", None
    if stopping := [pod.name for pod in found.pods if pod.is_leaving]:
        return f"waiting for pod {stopping[0]} to stop", None

    updated = [server for server in servers if server.pod.is_updated]
    outdated = sorted((server for server in servers if not server.pod.is_updated), key=_restart_order)
    if not outdated:
        unready = [server.pod.name for server in servers if not server.pod.ready]
        return f"waiting for pod {unready[0]} to be ready" if unready else None, None

    if cluster.leader is not None and (new := {*cluster.changed_variables} - {*cluster.leader.accepted_differences}):
        return f"waiting for the leader to accept a difference in {min(new)}", None
    useless = [server for server in outdated if _is_useless(server, cluster)]
    if useless and all(server.pod.started for server in updated):
        return _restart(useless[0], "its template is outdated, and its server does not work")
    if obstacle := _why_not_now(outdated[0], updated, servers, cluster):
        return Message(f"waiting to restart pod {outdated[0].pod.name}: ", obstacle), None
    return _restart(outdated[0], f"its template is outdated ({len(outdated)} to go)")


def _restart_order(server: _Server) -> tuple[bool, bool, bool, int]:
    """Sort the source last. The replicas that the cluster misses least come first."""
    is_successor = server.report is not None and _is_successor(server.report)
    return server.is_source, server.pod.ready, is_successor, -server.pod.ordinal


def _restart(server: _Server, reason: str) -> tuple[Text, RestartPod]:
    pod = server.pod
    # The budget would keep an unready pod for as long as another one is unready.
    return f"restarting pod {pod.name}: {reason}", RestartPod(pod.name, pod.uid, reason, bypass_budget=not pod.ready)


def _report_on(pod: ServerSetPodView, leader: NodeView | None) -> ServerView | None:
    """Return the report on the one server whose host name begins with the pod's name."""
    reports = [] if leader is None else [one for one in leader.servers if one.server.startswith(f"{pod.name}.")]
    return reports[0] if len(reports) == 1 else None


def _is_useless(server: _Server, cluster: ClusterState) -> bool:
    """Return whether a restart takes nothing away: the server does not run, or cannot end an outage that has lasted."""
    pod = server.pod
    has_timed_out = not pod.ready and pod.seconds_since_change >= UNREADY_TIMEOUT
    if not pod.running:
        return pod.stuck is not None or has_timed_out
    if not has_timed_out or cluster.has_working_source or cluster.leader is None or server.report is None:
        return False
    if not pod.started and cluster.leader.executed:
        return False  # it may be in a crash recovery, which would begin again
    archive = cluster.leader.archive
    may_be_restoring = archive is not None and (archive.awaits_source or archive.foreign is not None)
    may_be_promoted_soon = not server.is_source and _why_not_promotable(server.report) is None
    return not (may_be_restoring or may_be_promoted_soon or server.report.unfinished)


def _why_not_now(server: _Server, updated: list[_Server], servers: list[_Server], cluster: ClusterState) -> Text | None:
    """Return why a server that may be of use must keep running, or None if it can be stopped."""
    if cluster.leader is None or not cluster.are_nodes_settled:
        return "the Kingbus nodes are not ready"
    if unlisted := [other.pod.name for other in servers if other.report is None]:
        return f"the leader does not manage the server of pod {unlisted[0]}"
    assert server.report is not None
    if not cluster.has_working_source:
        return "the standby does not read its source" if cluster.leader.is_standby else "no server takes writes"
    if server.report.unfinished:
        return "a fill, a rewind or a rebuild is changing its data"
    for other in updated:
        if why := _why_not_proven(other):
            return Message(f"{other.pod.name} ", why)
    return _why_no_successor(updated) if server.is_source else None


def _why_not_proven(server: _Server) -> Text | None:
    """Return why an updated server has not shown yet that the new template works, or None."""
    assert server.report is not None
    if not server.is_source and (why := _why_not_caught_up(server.report)):
        return why
    if not server.pod.ready:
        return "is not ready"
    return "has only just become ready" if server.pod.seconds_since_change < MIN_READY_SECONDS else None


def _why_no_successor(updated: list[_Server]) -> Text | None:
    reports = [server.report for server in updated if server.report is not None]
    if any(map(_is_successor, reports)):
        return None
    if manual := [report.server for report in reports if report.manual_only]:
        return Message("every candidate is manual-only. To go on, run ", suggest("source promote", manual[0]))
    return "it is the source, and no candidate can replace it"


def _is_successor(report: ServerView) -> bool:
    """Return whether the source could hand over to this server now."""
    return not (report.reads_only or report.manual_only) and _why_not_caught_up(report) is None


def _why_not_caught_up(report: ServerView) -> Text | None:
    if report.reads_only:  # the leader gives only that as its obstacle
        return None if report.takes_reads else "takes no reads"
    return _why_not_promotable(report) or ("is behind the source" if report.behind else None)


def _why_not_promotable(report: ServerView) -> Text | None:
    if not report.answers:
        return "does not answer"
    if report.state != "up":
        return "does not replicate"
    return report.problem or None


def _unusable_statefulset(name: str, *, exists: bool) -> Problem:
    if not exists:
        summary = f"source.failover.rollingUpdate names the StatefulSet {name}, which does not exist"
        return Problem("StatefulSetMissing", summary, advice="create it, or correct the name")
    summary = f"Kubernetes itself restarts the pods of StatefulSet {name}, and may stop the source first"
    return Problem("UpdateStrategyNotOnDelete", summary, advice="set its updateStrategy.type to OnDelete")


def _refused_server_problems(servers: list[_Server]) -> Iterator[Problem]:
    """Report the updated servers that stop the update, because the leader would not promote them although they run."""
    if all(server.pod.is_updated for server in servers):
        return
    for server in servers:
        pod, report = server.pod, server.report
        has_settled = pod.is_updated and pod.ready and pod.seconds_since_change >= UNREADY_TIMEOUT
        if not has_settled or report is None or server.is_source or report.reads_only or not report.problem:
            continue
        if not (report.awaits_comparison or report.comparison_error):
            summary = f"the update has stopped, because the server of pod {pod.name} cannot replace the source"
            yield Problem("ServerNotPromotable", summary, cause=report.problem)


def _stuck_pod_problems(found: ServerSetView) -> Iterator[Problem]:
    """Report the updated pods that cannot start. An outdated one is about to be replaced."""
    is_updating = any(not pod.is_updated for pod in found.pods)
    for pod in found.pods:
        if not pod.is_updated or pod.is_leaving or pod.stuck is None:
            continue
        if pod.crashing_container is None:
            yield Problem("ServerPodStuck", f"pod {pod.name}", cause=pod.stuck)
            continue
        logs = f"`kubectl logs {pod.name} -c {pod.crashing_container}` shows why"
        if is_updating:
            summary = f"the update has stopped, because pod {pod.name} does not start with the new template"
            advice = f"{logs}. Correct the template, and the update goes on"
            yield Problem("ServerUpdateFailed", summary, advice=advice)
        else:
            yield Problem("ServerPodStuck", f"pod {pod.name} keeps crashing", advice=logs)
