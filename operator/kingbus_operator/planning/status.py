"""The status, conditions and Events that ``kubectl get`` and ``kubectl describe`` show.

Conditions follow the API conventions ("Typical status properties"): ``lastTransitionTime`` changes only with
``status``, and ``observedGeneration`` identifies the spec. A condition that is True by the leader's report has the last
generation that the leader has put into effect, so ``kubectl wait`` does not take it for the result of a later change.

- **Ready**: all desired pods are ready to serve replicas.
- **QuorumHealthy**: there is a leader with quorum contact.
- **SourceConnected**: the leader replicates from the source.
- **Progressing**: the cluster is being changed to match the spec.
- **Degraded**: an administrator must act, for example on a missing Secret, a stuck pod or a refused source.
- **Healthy**: the verdict is healthy. Unlike Degraded, it covers all that ``kingbus status`` reports.
- **Protected**, with ``source.failover``: the source can fail without losing an acknowledged commit.
- **SourceRoutable**, with ``source.failover``: no server's Service prevents failover from working.
- **SurvivesHostLoss**: writes go on after the loss of any one host. No other condition depends on it.
- **Archived**, with ``archive``: all but the last few minutes of binlog are archived.
- **Standby** and **LateCommits**, with ``source.standby``: see `standby`.
- **Reconciling** and **Stalled**: see `rollout`.
"""

import math
import re
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta
from typing import Final

from kingbus_node.util.problems import Problem
from kingbus_node.util.units import parse_duration
from kingbus_operator.api.types import Json
from kingbus_operator.build.common import ADMIN_PORT, REPLACE_ANNOTATION, Names, selector
from kingbus_operator.planning.actions import DescribeServerPods, Event, ReportPlaces, subject
from kingbus_operator.planning.conditions import Condition, as_written, stored_conditions
from kingbus_operator.planning.observed import ClaimView, Desired, Observed, PodView, dig, dig_list, number
from kingbus_operator.planning.placement import AT_RISK_REASONS, SURVIVES_HOST_LOSS, placement_report
from kingbus_operator.planning.plan import Plan
from kingbus_operator.planning.quorum import Quorum, quorum
from kingbus_operator.planning.rejoins import rejoin_events, rejoin_status
from kingbus_operator.planning.rollout import Report, rollout_conditions, stalled_conditions
from kingbus_operator.planning.servers import servers_status, source_events
from kingbus_operator.planning.standby import STANDBY, standby_conditions
from kingbus_operator.planning.volume_ownership import foreign_pods, own_cluster, required_volumes

_MAX_TEXT_LENGTH = 4096
"""Maximum length of a GTID set in the status. Sets can have thousands of intervals, and objects must stay small."""
_CREDENTIAL_PROBLEMS = ("SourceCredentialsSecretMissing", "SourceCredentialsKeyMissing")
_NO_LEADER_TIMEOUT = timedelta(seconds=60)
"""How long a cluster may have no leader before unreachable pods are reported."""
_MAX_ARCHIVE_LAG: Final = timedelta(minutes=10)
"""Allowed archive lag on top of the upload interval. It matches the alert KingbusArchiveBehind."""
_ESTIMATE_JITTER_SHARE: Final = 0.25
_ESTIMATE_JITTER_SECONDS: Final = 0.5
"""The estimate of a failover's duration is replaced only if it has changed by more than both of these."""
_POSITIVE: Final = ("Ready", "QuorumHealthy", "SourceConnected", "Protected", "SourceRoutable", "Filled", "Archived")
_WITH_DURATIONS: Final = frozenset(("Archived", "Healthy", "Reconciling", "Stalled", STANDBY))  # in their messages
_FROM_LEADER: Final = ("Ready", "QuorumHealthy", "SourceConnected", "Protected", "Filled", "Archived", "Healthy")


def status(desired: Desired, observed: Observed, plan: Plan, current: Json, now: str) -> Json:
    """Build the BinlogCluster's status. `current` is the stored one, for transition times. `now` is RFC 3339, UTC."""
    cluster = desired.cluster
    view = quorum(observed)
    leader = None if view is None else view.node
    ready = _ready_count(observed)
    applied = cluster.generation if plan.is_applied else _last_applied_generation(current)
    result: Json = {
        "observedGeneration": cluster.generation,
        "appliedGeneration": applied,
        "replicas": len(observed.pods),
        "readyReplicas": ready,
        "ready": f"{ready}/{cluster.spec.replicas}",
        "selector": ",".join(f"{key}={value}" for key, value in selector(cluster.name).items()),
        "members": _members(observed, view),
        "clusterId": own_cluster(observed) or None,
        "certificateEnds": desired.certificate_expiry,
    }
    wanted = desired.cluster.spec.image or desired.image
    former = sorted({pod.image for pod in observed.pods if pod.image is not None} - {wanted})
    result["currentImage"] = former[0] if former else wanted
    if view is not None:
        source = view.node.source
        result |= {"leader": view.leader, "term": view.term, "connectedReplicas": view.node.replicas}
        result["source"] = _drop_nones(
            {
                "endpoint": source.endpoint,
                "state": source.state.capitalize(),
                "semiSync": source.semi_sync,
                "lagSeconds": None if source.lag_seconds is None else round(source.lag_seconds, 1),
                "failoverSeconds": _failover_seconds(view.node.failover_seconds, current),
            }
        )
        sets = {"executed": _truncate(view.node.executed), "purged": _truncate(view.node.purged)}
        result["gtid"] = sets | _drop_nones({"position": view.node.position})
    if cluster.spec.archive is not None:
        known = None if view is None or view.node.archive is None else view.node.archive.recoverable
        # Keep the last value while no leader reports one: archived data stays recoverable.
        until = current.get("lastRecoverableTime") if known is None else f"{known:%Y-%m-%dT%H:%M:%SZ}"
        result["lastRecoverableTime"] = until
        result["lastBackup"] = _last_backup(view, current)
    result |= rejoin_status(cluster.spec.source, leader, current)
    result |= servers_status(leader, current)
    problems = [*_problems(observed, plan, view), *_no_leader_problems(observed, current, now)]
    conditions = _conditions(desired, observed, plan, view, problems)
    conditions += _routable_condition(desired, observed)
    conditions += standby_conditions(cluster.spec.source, leader)
    if plan.fill is not None:
        conditions.append(Condition("Filled", plan.fill.is_filled, plan.fill.reason, plan.fill.message))
    conditions += _archived_condition(desired, view, now)
    placement = placement_report(cluster, observed, view)
    conditions.append(placement.condition)
    result["placement"] = placement.field
    result["phase"] = _phase(desired, conditions)
    conditions.append(health := _healthy_condition(conditions, view, placement.caveat))
    result["verdict"] = _truncate(f"{health.reason}: {as_written(health.message)}")
    report = Report(conditions, problems, plan.servers.progress, is_applied=applied == cluster.generation)
    conditions += rollout_conditions(desired, observed, leader, report, current, now)
    result["conditions"] = [
        one.to_json(applied if one.holds and one.kind in _FROM_LEADER else cluster.generation, current, now)
        for one in conditions
    ]
    return _drop_nones(result)


def _last_applied_generation(current: Json) -> int:
    return max(0, number(current.get("appliedGeneration")))


def failure_status(current: Json, generation: int, why: str, now: str) -> Json:
    """Return the last status, which may still be true, with conditions that report the operator's failure."""
    found = {
        "Progressing": Condition(
            "Progressing", None, "OperatorFailed", "the operator could not reconcile this cluster"
        ),
        "Degraded": Condition("Degraded", True, "OperatorFailed", why),
        "Healthy": Condition("Healthy", False, "Degraded", why),
    }
    found |= {condition.kind: condition for condition in stalled_conditions("OperatorFailed", why)}
    dated = {kind: condition.to_json(generation, current, now) for kind, condition in found.items()}
    return {
        **current,
        "phase": "Degraded",
        "verdict": f"Degraded: {why}",
        "conditions": list({**stored_conditions(current), **dated}.values()),
    }


def events(before: Json, after: Json) -> list[Event]:
    result = []
    old = stored_conditions(before)
    for kind, condition in stored_conditions(after).items():
        if kind in ("Healthy", "Reconciling", "Stalled"):
            continue  # the first has Events of its own, and the others repeat a cause that has one
        was = old.get(kind, {})
        if (was.get("status"), was.get("reason")) == (condition["status"], condition["reason"]):
            continue
        expected = not was and condition["reason"] in ("Pending", "NoLeader", "AsExpected", "Converged", "Routable")
        if expected or condition["reason"] in ("AwaitingVoters", STANDBY):
            continue  # normal for a new cluster, and for the condition Protected of a standby
        if kind == SURVIVES_HOST_LOSS and condition["status"] == "Unknown":
            continue  # normal while a pod is recreated
        if kind == SURVIVES_HOST_LOSS:
            good = condition["reason"] not in AT_RISK_REASONS
        else:
            good = kind in ("Progressing", STANDBY) or (condition["status"] == "True") == (kind in _POSITIVE)
        reason = f"{kind}{condition['status']}"
        result.append(Event("Normal" if good else "Warning", reason, f"{condition['reason']}: {condition['message']}"))
    leader = after.get("leader")
    former = before.get("leader")
    if leader and leader != former:
        text = f"pod {leader} is the leader in term {after.get('term')}" + (f", after {former}" if former else "")
        result.append(Event("Normal", "LeaderElected", text))
    return [*result, *source_events(before, after), *rejoin_events(before, after), *_health_events(before, after)]


def _health_events(before: Json, after: Json) -> Iterator[Event]:
    """Yield an Event if the verdict has changed. Degraded is no Warning while a new spec is being applied."""
    old = stored_conditions(before).get("Healthy")
    new = stored_conditions(after).get("Healthy")
    if old is None or new is None or old["reason"] == new["reason"]:
        return
    was_applying = before.get("appliedGeneration") != after.get("observedGeneration")
    is_planned = was_applying and new["reason"] == "Degraded" and after.get("phase") != "Degraded"
    is_expected = new["status"] == "True" or is_planned
    yield Event("Normal" if is_expected else "Warning", f"Healthy{new['status']}", f"{new['reason']}: {new['message']}")


def _conditions(
    desired: Desired, observed: Observed, plan: Plan, view: Quorum | None, problems: Sequence[Problem]
) -> list[Condition]:
    """Return the conditions that every cluster has, and Protected."""
    return [
        _ready_condition(desired, observed, plan, view),
        _quorum_condition(view),
        _source_condition(observed, view),
        _progressing_condition(desired, plan),
        _degraded_condition(problems),
        *_protected_condition(desired, view),
    ]


def _ready_condition(desired: Desired, observed: Observed, plan: Plan, view: Quorum | None) -> Condition:
    spec = desired.cluster.spec
    ready = _ready_count(observed)
    message = f"{ready} of {spec.replicas} pods are ready"
    if ready >= spec.replicas and view is not None:
        if plan.progress is not None and not spec.paused:
            # Tools take Ready to mean that this generation of the spec is fully applied.
            return Condition("Ready", False, "Updating", f"{message}; {plan.progress}")
        if spec.access.users_secret_ref is None:
            message += "; no client can log in until access.usersSecretRef is set"
        return Condition("Ready", True, "AllPodsReady", message)
    if not observed.pods:
        return Condition("Ready", False, "Pending", "there are no pods yet")
    if unready := [pod.name for pod in observed.pods if not pod.ready]:
        message += f"; not ready: {', '.join(unready)}"
    elif view is None:
        message += "; there is no leader"
    return Condition("Ready", False, "PodsNotReady", message)


def _quorum_condition(view: Quorum | None) -> Condition:
    if view is None:
        return Condition("QuorumHealthy", False, "NoLeader", "no pod reports being a leader with a quorum")
    message = f"{len(view.alive)} of {len(view.voters)} voters are connected; leader {view.leader}, term {view.term}"
    return Condition("QuorumHealthy", True, "LeaderElected", message)


def _progressing_condition(desired: Desired, plan: Plan) -> Condition:
    if desired.cluster.spec.paused:
        return Condition("Progressing", False, "Paused", "spec.paused is true: the operator only reports status")
    if plan.progress is not None:
        delay = f"; {plan.update_delay}" if plan.update_delay is not None else ""
        return Condition("Progressing", True, "Reconciling", f"{plan.progress}{delay}")
    # Describing a new pod is routine, and changes nothing that the spec asks for.
    changes = [action for action in plan.cluster_actions if not isinstance(action, DescribeServerPods | ReportPlaces)]
    if changes:
        return Condition("Progressing", True, "Reconciling", f"changes being applied: {len(changes)}")
    if plan.update_delay is not None:
        return Condition("Progressing", False, "UpdateWaits", plan.update_delay)
    return Condition("Progressing", False, "Converged", "the cluster matches the spec")


def _degraded_condition(problems: Sequence[Problem]) -> Condition:
    if problems:
        return Condition.from_problems("Degraded", problems, holds=True)
    return Condition("Degraded", False, "AsExpected", "nothing needs attention")


def _protected_condition(desired: Desired, view: Quorum | None) -> Iterator[Condition]:
    if not desired.cluster.spec.source.has_failover:
        return
    if view is not None and view.node.is_standby:
        yield Condition("Protected", False, STANDBY, "a standby acknowledges no commit, and never fails over")
        return
    state, why = (None if view is None else view.node.protected) or (
        "unknown",
        "no leader reports the protection state",
    )
    if state == "protected":
        yield Condition("Protected", True, "Protected", "the source can fail without losing an acknowledged commit")
    else:
        yield Condition(
            "Protected", False if state == "unprotected" else None, state.capitalize(), why or "no reason given"
        )


def _routable_condition(desired: Desired, observed: Observed) -> Iterator[Condition]:
    """Yield the condition SourceRoutable: whether the Services of the source and its candidates work with failover.

    This is not `Degraded`: applications may reach the source another way, and a probe may pass on a fenced server.
    """
    if not desired.cluster.spec.source.has_failover:
        return
    service_name = Names(desired.cluster.name, desired.cluster.namespace).source
    problems = [
        Problem(
            "ClusterIPSource",
            f"{service.host} resolves to the cluster IP of Service {service.namespace}/{service.name}. Kubernetes does "
            f"not route from one Service to another, so {service_name} cannot reach that server",
            advice="Name its pod through a headless Service (clusterIP: None) instead, as in mysql-0.mysql",
        )
        for service in observed.source_services
        if service.cluster_ip
    ]
    problems += [
        Problem(
            "NotReadyAddressesNotPublished",
            f"Service {namespace}/{name} drops pods that are not ready. A fenced server fails a readiness probe that "
            "logs in, and the cluster then cannot reach it to lift the fence",
            advice="Run `kubectl patch service "
            f"""{name} -n {namespace} -p '{{"spec":{{"publishNotReadyAddresses":true}}}}'`""",
        )
        for namespace, name in sorted({(s.namespace, s.name) for s in observed.source_services if s.ready_only})
    ]
    if problems:
        yield Condition.from_problems("SourceRoutable", problems, holds=False)
    else:
        checked = ", ".join(sorted({f"{s.namespace}/{s.name}" for s in observed.source_services}))
        text = f"the servers' Services work with failover: {checked}"
        unchecked = "no server is named through a Service that the operator can read"
        yield Condition("SourceRoutable", True, "Routable", text if checked else unchecked)


def _failover_seconds(estimate: float | None, current: Json) -> float | None:
    """Return how long a failover would take. The stored value stays while it is close, because every poll differs."""
    if estimate is None:
        return None
    stored = dig(current, "source", "failoverSeconds")
    if isinstance(stored, int | float) and math.isclose(
        stored, estimate, rel_tol=_ESTIMATE_JITTER_SHARE, abs_tol=_ESTIMATE_JITTER_SECONDS
    ):
        return stored
    return round(estimate, 1)


def _last_backup(view: Quorum | None, current: Json) -> object:
    """Return the newest backup. The last value stays until a leader has listed the archive."""
    archive = None if view is None else view.node.archive
    if archive is not None and archive.last_backup is not None:
        return _drop_nones({"id": archive.last_backup_id, "time": f"{archive.last_backup:%Y-%m-%dT%H:%M:%SZ}"})
    return current.get("lastBackup") if archive is None or archive.recoverable is None else None


def _archived_condition(desired: Desired, view: Quorum | None, now: str) -> Iterator[Condition]:
    wanted = desired.cluster.spec.archive
    if wanted is None:
        return
    archive = None if view is None else view.node.archive
    max_lag = _MAX_ARCHIVE_LAG + timedelta(seconds=parse_duration(wanted.interval))
    if archive is None:
        yield Condition("Archived", None, "NoLeader", "no leader reports the state of the archive")
    elif archive.error is not None:
        yield Condition("Archived", False, "NotStored", archive.error)
    elif archive.url is None or archive.recoverable is None:
        yield Condition(
            "Archived", None, "Pending", "the leader has not started archiving, or has not listed the archive yet"
        )
    elif datetime.fromisoformat(now) - archive.recoverable > max_lag:
        text = "binlogs after lastRecoverableTime are not archived yet: the store is slow, or the source is unreachable"
        yield Condition("Archived", False, "Behind", text)
    else:
        yield Condition("Archived", True, "Stored", f"binlogs are archived to {archive.url}")


def _ready_count(observed: Observed) -> int:
    return len({pod.name for pod in observed.pods if pod.ready} - foreign_pods(observed).keys())


def _source_condition(observed: Observed, view: Quorum | None) -> Condition:
    secret = next((p for p in observed.problems if p.code in _CREDENTIAL_PROBLEMS), None)
    if view is None:
        if secret is not None:
            return Condition.from_problems("SourceConnected", [secret], holds=False)
        return Condition("SourceConnected", None, "NoLeader", "only a leader connects to the source")
    if view.node.awaited_voters:
        text = (
            f"replication starts once there are {view.node.awaited_voters} voters, so that no data is on only one disk"
        )
        return Condition("SourceConnected", None, "AwaitingVoters", text)
    source = view.node.source
    at = source.endpoint or "the source"
    if source.missing:
        text = f"not replicating from {at}, because it lacks transactions that the cluster has: {source.missing}"
        return Condition("SourceConnected", False, "SourceMissesTransactions", _truncate(text))
    if source.state == "connected":
        return Condition("SourceConnected", True, "Connected", ". ".join([f"replicating from {at}", *source.warnings]))
    if secret is not None:
        return Condition.from_problems("SourceConnected", [secret], holds=False)
    reason = f"the leader is not replicating from {at} yet" if source.state == "stopped" else f"{at}: {source.state}"
    return Condition("SourceConnected", False, source.state.capitalize(), source.error or reason)


def _problems(observed: Observed, plan: Plan, view: Quorum | None) -> Sequence[Problem]:
    found = [*observed.problems]
    found += [_stuck_pod_problem(pod, pod.stuck) for pod in observed.pods if pod.stuck is not None]
    found += [_overdue_pod_problem(pod) for pod in observed.pods if pod.overdue]
    found += [_lost_volume_problem(claim, observed) for claim in observed.claims if claim.lost]
    found += _suspension_problems(observed)
    if view is not None and view.node.source.state == "refused":
        found.append(Problem("SourceRefused", view.node.source.error or "the source was refused"))
    return [*found, *plan.problems]


def _stuck_pod_problem(pod: PodView, cause: str) -> Problem:
    if not pod.waits_for_own_host:
        return Problem("PodStuck", f"pod {pod.name}", cause=cause)
    summary = f"pod {pod.name} needs a host that has no other node of this cluster, because spread is Required"
    advice = "Add or uncordon a host, or set spread to Preferred"
    return Problem("PodStuck", summary, cause=cause.removesuffix("."), advice=advice)


def _overdue_pod_problem(pod: PodView) -> Problem:
    summary = f"pod {pod.name} is stuck terminating, which blocks its replacement"
    advice = (
        f"if its host is permanently lost, run `kubectl delete pod {pod.name} --force`; if its volume is lost too, run "
        f"`kubectl annotate pvc data-{pod.name} {REPLACE_ANNOTATION}=true` instead"
    )
    return Problem("PodDoesNotEnd", summary, advice=advice)


def _lost_volume_problem(claim: ClaimView, observed: Observed) -> Problem:
    summary = f"volume {claim.name} is lost"
    if observed.pod_of(claim) is not None:
        return Problem("VolumeLost", summary)
    advice = f"run `kubectl delete pvc {claim.name} --wait=false`"
    return Problem("VolumeLost", f"{summary}, and no pod uses it", advice=advice)


def _suspension_problems(observed: Observed) -> Iterator[Problem]:
    """Report nodes that accept no entries. They never catch up, and do not count toward the quorum."""
    others = foreign_pods(observed)
    for pod in observed.pods:
        if pod.node is None or pod.node.suspended is None or pod.terminating or pod.name in others:
            continue
        summary = f"pod {pod.name} has stopped storing binlogs"
        advice = "For more free space, raise spec.storage.size or lower spec.storage.retention.maxBytes"
        yield Problem("NodeSuspended", summary, cause=pod.node.suspended, advice=advice)


def progress_marker(plan: Plan, observed: Observed) -> object:
    """Return a value that changes between reconciliations while there is progress; None if there is nothing to do."""
    if plan.progress is None:
        return sorted(map(subject, plan.cluster_actions)) or None
    view = quorum(observed)
    learners = [(member.name, member.index) for member in view.members if member.joining] if view is not None else []
    copied = [pod.node.copied for pod in observed.pods if pod.node is not None]
    return re.sub(r"[\d.]+ s\b", "", plan.progress), learners, copied, len(plan.cluster_actions)


def stall_problem(cluster: str, plan: Plan) -> Problem:
    """Return the Problem for a cluster that has made no progress for five minutes, whatever the cause."""
    if plan.progress is None and plan.failures:
        summary = "node commands have been failing for at least five minutes"
        return Problem("Standstill", summary, cause="; ".join(plan.failures))
    if plan.progress is None:
        changed = ", ".join(sorted(set(map(subject, plan.cluster_actions))))
        summary = (
            f"the operator's changes to {changed} keep being reverted: `kubectl get -o yaml --show-managed-fields` "
            "shows the last writer"
        )
        return Problem("Standstill", summary)
    advice = (
        "Check the Events of the pods and the StatefulSet "
        f"(`kubectl describe statefulset,pod -l app.kubernetes.io/instance={cluster}`), and the pods' logs"
    )
    return Problem("Standstill", "no progress for at least five minutes", cause=plan.progress, advice=advice)


def _no_leader_problems(observed: Observed, current: Json, now: str) -> list[Problem]:
    """Report unreachable pods or volumes after a minute without a leader. Nothing recovers by itself without one."""
    healthy = stored_conditions(current).get("QuorumHealthy", {})
    if quorum(observed) is not None or healthy.get("status") != "False":
        return []
    elapsed = datetime.fromisoformat(now) - datetime.fromisoformat(str(healthy["lastTransitionTime"]))
    if elapsed < _NO_LEADER_TIMEOUT:
        return []
    return _nodes_unreachable(observed) or _volumes_unreachable(observed)


def _volumes_unreachable(observed: Observed) -> list[Problem]:
    """Report the unreachable volumes that the cluster needs, because the responding ones are too few or empty."""
    unreachable = required_volumes(observed)
    if not unreachable:
        return []
    pods = [claim.name.removeprefix("data-") for claim in unreachable]
    commands = (f"`kubectl delete pvc data-{pod} --wait=false; kubectl delete pod {pod} --force`" for pod in pods)
    summary = f"cluster {own_cluster(observed)} has no leader, because too few of its pods respond"
    cause = f"the volumes of {', '.join(pods)} are needed"
    advice = (
        f"Bring them back, and nothing is lost; `kubectl describe pod {' '.join(pods)}` shows the cause. Only for a "
        f"volume that is permanently lost, run {' or '.join(commands)}, then check this condition again"
    )
    return [Problem("VolumesAway", summary, cause, advice)]


def _nodes_unreachable(observed: Observed) -> list[Problem]:
    """Report pods that respond to their kubelets but not to the operator, which blocks bootstrap and recovery."""
    running = [pod.name for pod in observed.pods if pod.started]
    if not running or any(pod.node for pod in observed.pods):
        return []
    summary = f"pods are running ({', '.join(running)}), but the operator cannot reach any of them on port {ADMIN_PORT}"
    return [Problem("NodesUnreachable", summary, advice="check whether a NetworkPolicy or a service mesh blocks it")]


def _members(observed: Observed, view: Quorum | None) -> list[Json]:
    members = {member.name: member for member in view.members} if view is not None else {}
    others = foreign_pods(observed)
    volumes = {claim.ordinal: claim.volume for claim in observed.claims}
    result: list[Json] = []
    for pod in sorted(observed.pods, key=lambda pod: pod.ordinal):
        member = members.get(pod.name) if pod.name not in others else None
        reported = pod.node.role if pod.node is not None and pod.name not in others else "unknown"
        role = member.role if member is not None else reported
        index = member.index if member is not None else None
        result.append(
            _drop_nones(
                {
                    "pod": pod.name,
                    "role": role,
                    "ready": pod.ready,
                    "index": index,
                    "version": pod.node.version if pod.node is not None else None,
                    "volume": volumes.get(pod.ordinal),
                    "problem": None if pod.ready else _why_not_ready(pod),
                }
            )
        )
    return result


def _why_not_ready(pod: PodView) -> str | None:
    reasons = () if pod.node is None else pod.node.reasons
    why = pod.stuck or "; ".join(reasons)
    return why[:1000] or None


def _phase(desired: Desired, conditions: Sequence[Condition]) -> str:
    by_kind = {condition.kind: condition.holds for condition in conditions}
    if desired.cluster.spec.paused:
        return "Paused"
    if by_kind["Degraded"]:
        return "Degraded"
    if by_kind["Progressing"]:
        return "Progressing" if by_kind["QuorumHealthy"] else "Pending"
    return "Running" if by_kind["Ready"] else "Pending"


def _healthy_condition(conditions: Sequence[Condition], view: Quorum | None, caveat: str) -> Condition:
    """Return the verdict of `kingbus status`, or a problem that only the operator knows about.

    A healthy cluster has the `caveat` about its placement as its message, if there is one.
    """
    by_kind = {condition.kind: condition for condition in conditions}
    if view is None:
        state = "down"
        text = by_kind["Degraded" if by_kind["Degraded"].holds else "QuorumHealthy"].message
    else:
        state, text = view.node.health or ("healthy", "all is well")
    # The leader of a new cluster knows only that voters are missing, and the operator knows why.
    awaits_stuck_pod = view is not None and view.node.awaited_voters and by_kind["Degraded"].reason == "PodStuck"
    if by_kind["Degraded"].holds and (state == "healthy" or awaits_stuck_pod):
        state = "degraded"
        text = by_kind["Degraded"].message
    if state == "healthy" and caveat:
        text = caveat
    return Condition("Healthy", state == "healthy", state.capitalize(), _truncate(as_written(text)))


def _truncate(text: str) -> str:
    return text if len(text) <= _MAX_TEXT_LENGTH else f"{text[:_MAX_TEXT_LENGTH]}..."


def _drop_nones(values: Json) -> Json:
    return {key: value for key, value in values.items() if value is not None}


def without_volatile(value: Json) -> Json:
    """Return a status without the values that change constantly during replication."""
    stable = {key: part for key, part in value.items() if key not in ("gtid", "members", "lastRecoverableTime")}
    stable["verdict"] = re.sub(r"\d+", "", str(value.get("verdict")))
    members = value.get("members")
    if isinstance(members, list):
        volatile = ("index", "problem")
        stable["members"] = [{key: part for key, part in member.items() if key not in volatile} for member in members]
    stable["servers"] = [
        {key: part for key, part in server.items() if key not in ("lagSeconds", "problem")}
        for server in dig_list(value, "servers")
    ]
    conditions = dict(stored_conditions(value))
    for kind in conditions.keys() & _WITH_DURATIONS:
        message = re.sub(r"[\d.]+([mnµ]?s\b)?", "", str(conditions[kind]["message"]))
        conditions[kind] = {**conditions[kind], "message": message}
    stable["conditions"] = [*conditions.values()]
    source = value.get("source")
    if isinstance(source, dict):
        stable["source"] = {key: part for key, part in source.items() if key != "lagSeconds"}
    return stable
