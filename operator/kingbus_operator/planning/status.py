"""What ``kubectl get`` and ``kubectl describe`` show: the status, its conditions, and the Events of what has changed.

Conditions have Kubernetes' meanings (API conventions, "Typical status properties"): ``lastTransitionTime`` moves only
when ``status`` changes, ``observedGeneration`` says which spec was looked at.

- **Ready**: replicas can be served: all wanted pods are ready.
- **QuorumHealthy**: there is a leader in touch with a majority.
- **SourceConnected**: the leader reads from the source.
- **Progressing**: the operator or the cluster is on the way to what the spec says.
- **Degraded**: something needs a person: a Secret, a stuck pod, a refused source.
- **Protected**, with ``source.failover``: the source may be lost without a loss.
- **SourceRoutable**, with ``source.failover``: no Service that names a server keeps failover from working.
- **Archived**, with ``archive``: all but the last minutes is stored there.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from kingbus_operator.api.types import Json
from kingbus_operator.build.common import ADMIN_PORT, REPLACE_ANNOTATION, Names, selector
from kingbus_operator.planning.actions import Problem, subject
from kingbus_operator.planning.belonging import needed, own_cluster, strangers
from kingbus_operator.planning.observed import ClaimView, Desired, Observed, PodView, dig
from kingbus_operator.planning.plan import Plan
from kingbus_operator.planning.quorum import Quorum, quorum

_LONGEST_SET = 4096
"""GTID sets can have thousands of intervals; objects in Kubernetes must stay small."""
_PATIENCE = timedelta(seconds=60)
"""How long nobody answers before that is a problem."""
_BEHIND: Final = timedelta(minutes=10)
"""How far the archive may be behind, beside its interval; so it is for the alert KingbusArchiveBehind."""
_SECONDS: Final = {"s": 1, "m": 60, "h": 3600}


@dataclass(frozen=True, slots=True)
class Note:
    """An Event."""

    type: str
    reason: str
    message: str


@dataclass(frozen=True, slots=True)
class _Found:
    kind: str
    holds: bool | None
    reason: str
    message: str


def status(desired: Desired, observed: Observed, plan: Plan, present: Json, now: str) -> Json:
    """The status. `present`: the one that is there, for transition times; `now`: RFC 3339, UTC."""
    cluster = desired.cluster
    view = quorum(observed)
    ready = _ready(observed)
    result: Json = {
        "observedGeneration": cluster.generation,
        "replicas": len(observed.pods),
        "readyReplicas": ready,
        "ready": f"{ready}/{cluster.spec.replicas}",
        "selector": ",".join(f"{key}={value}" for key, value in selector(cluster.name).items()),
        "members": _members(observed, view),
        "clusterId": own_cluster(observed) or None,
        "certificateEnds": desired.certificate_ends,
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
            }
        )
        result["gtid"] = {"executed": _short(view.node.executed), "purged": _short(view.node.purged)}
    if cluster.spec.archive is not None:
        known = None if view is None or view.node.archive is None else view.node.archive.recoverable
        # What is stored stays there, also while nobody says so.
        until = present.get("lastRecoverableTime") if known is None else f"{known:%Y-%m-%dT%H:%M:%SZ}"
        result["lastRecoverableTime"] = until
    found = _conditions(desired, observed, plan, view, _long_without_leader(observed, present, now))
    found += _routable(desired, observed)
    found += _archived(desired, view, now)
    result["phase"] = _phase(desired, found)
    result["verdict"] = _verdict(found, view)
    result["conditions"] = [_dated(condition, cluster.generation, present, now) for condition in found]
    return _drop_nones(result)


def failing(present: Json, generation: int, why: str, now: str) -> Json:
    """The status as it was, for what it says may still hold; and that nobody looks after the cluster now."""
    found = {
        "Progressing": _Found("Progressing", None, "OperatorFailed", "the operator can't tell"),
        "Degraded": _Found("Degraded", True, "OperatorFailed", why),
    }
    dated = {kind: _dated(condition, generation, present, now) for kind, condition in found.items()}
    return {
        **present,
        "phase": "Degraded",
        "verdict": f"Degraded: {why}",
        "conditions": list({**_by_type(present), **dated}.values()),
    }


def notes(before: Json, after: Json) -> list[Note]:
    """Events for what is different between two statuses: conditions that changed, another leader."""
    told = []
    old = _by_type(before)
    for kind, condition in _by_type(after).items():
        was = old.get(kind, {})
        if (was.get("status"), was.get("reason")) == (condition["status"], condition["reason"]):
            continue
        calm = not was and condition["reason"] in ("Pending", "NoLeader", "AsExpected", "Converged", "Routable")
        if calm or condition["reason"] == "AwaitingVoters":
            continue  # how every cluster begins
        good = (condition["status"] == "True") == (kind in _GOOD or kind == "Progressing") or kind == "Progressing"
        reason = f"{kind}{condition['status']}" if condition["status"] != "Unknown" else f"{kind}Unknown"
        told.append(Note("Normal" if good else "Warning", reason, f"{condition['reason']}: {condition['message']}"))
    leader, former = after.get("leader"), before.get("leader")
    if leader and leader != former:
        text = f"pod {leader} leads in term {after.get('term')}" + (f", after {former}" if former else "")
        told.append(Note("Normal", "LeaderElected", text))
    return told


_GOOD = ("Ready", "QuorumHealthy", "SourceConnected", "Protected", "SourceRoutable", "Archived")


def _conditions(
    desired: Desired, observed: Observed, plan: Plan, view: Quorum | None, further: Sequence[Problem]
) -> list[_Found]:
    wanted = desired.cluster.spec.replicas
    ready = _ready(observed)
    problems = [*_problems(observed, plan, view), *further]
    waiting = [pod.name for pod in observed.pods if not pod.ready]
    if ready >= wanted and view is not None and (plan.progress is not None and not desired.cluster.spec.paused):
        # Programs take Ready for: this generation of the spec has been carried out.
        serving = _Found("Ready", False, "Updating", f"{ready} of {wanted} pods are ready; {plan.progress}")
    elif ready >= wanted and view is not None:
        known = desired.cluster.spec.access.users_secret_ref is not None
        unused = "" if known else "; without access.usersSecretRef nobody can log in"
        serving = _Found("Ready", True, "AllPodsReady", f"{ready} of {wanted} pods are ready{unused}")
    elif not observed.pods:
        serving = _Found("Ready", False, "Pending", "there are no pods yet")
    else:
        which = f"; not ready: {', '.join(waiting)}" if waiting else "; there is no leader" if view is None else ""
        serving = _Found("Ready", False, "PodsNotReady", f"{ready} of {wanted} pods are ready{which}")
    if view is not None:
        alive = f"{len(view.alive)} of {len(view.voters)} voters are connected, {view.leader} leads in term {view.term}"
        healthy = _Found("QuorumHealthy", True, "LeaderElected", alive)
    else:
        healthy = _Found("QuorumHealthy", False, "NoLeader", "no pod says that it leads in touch with a majority")
    if desired.cluster.spec.paused:
        progressing = _Found("Progressing", False, "Paused", "spec.paused is true: the operator only looks")
    elif plan.progress is not None:
        waits = f"; {plan.waiting_update}" if plan.waiting_update is not None else ""
        progressing = _Found("Progressing", True, "Reconciling", f"{plan.progress}{waits}")
    elif plan.waiting_update is not None and not plan.actions:
        progressing = _Found("Progressing", False, "UpdateWaits", plan.waiting_update)
    elif plan.actions:
        progressing = _Found("Progressing", True, "Reconciling", f"{len(plan.actions)} changes are being made")
    else:
        progressing = _Found("Progressing", False, "Converged", "all is as the spec says")
    if problems:
        message = "; ".join(problem.message for problem in problems)
        degraded = _Found("Degraded", True, problems[0].reason, message)
    else:
        degraded = _Found("Degraded", False, "AsExpected", "nothing needs attention")
    return [serving, healthy, _source(observed, view), progressing, degraded, *_protected(desired, view)]


def _protected(desired: Desired, view: Quorum | None) -> Iterator[_Found]:
    """Only where another server may take the source's place."""
    if not desired.cluster.spec.source.fails_over:
        return
    state, why = (None if view is None else view.node.protected) or ("unknown", "the leader does not say")
    if state == "protected":
        yield _Found(
            "Protected", True, "Protected", "the source may be lost, and nothing that a client has seen with it"
        )
    else:
        yield _Found(
            "Protected", False if state == "unprotected" else None, state.capitalize(), why or "no reason is told"
        )


def _routable(desired: Desired, observed: Observed) -> Iterator[_Found]:
    """Report Services of the source and its candidates that do not work with failover.

    This is not `Degraded`: applications may reach the source another way, and a probe may pass on a fenced server.
    """
    if not desired.cluster.spec.source.fails_over:
        return
    ours = Names(desired.cluster.name, desired.cluster.namespace).source
    problems = [
        Problem(
            "ClusterIPSource",
            f"{service.host} resolves to the cluster IP of Service {service.namespace}/{service.name}. Kubernetes does "
            f"not route from one Service to another, so {ours} cannot reach that server. Name its pod through a "
            "headless Service (clusterIP: None) instead, as in mysql-0.mysql",
        )
        for service in observed.source_services
        if service.cluster_ip
    ]
    problems += [
        Problem(
            "NotReadyAddressesNotPublished",
            f"Service {namespace}/{name} drops pods that are not ready. A fenced server fails a readiness probe that "
            "logs in, and the cluster then cannot reach it to open it. Run `kubectl patch service "
            f"""{name} -n {namespace} -p '{{"spec":{{"publishNotReadyAddresses":true}}}}'`""",
        )
        for namespace, name in sorted({(one.namespace, one.name) for one in observed.source_services if one.ready_only})
    ]
    if problems:
        yield _Found("SourceRoutable", False, problems[0].reason, "; ".join(problem.message for problem in problems))
    else:
        checked = ", ".join(sorted({f"{one.namespace}/{one.name}" for one in observed.source_services}))
        text = f"the servers' Services work with failover: {checked}"
        unchecked = "no server is named through a Service that the operator can read"
        yield _Found("SourceRoutable", True, "Routable", text if checked else unchecked)


def _archived(desired: Desired, view: Quorum | None, now: str) -> Iterator[_Found]:
    """Only where there is to be an archive."""
    wanted = desired.cluster.spec.archive
    if wanted is None:
        return
    told = None if view is None else view.node.archive
    if told is None:
        yield _Found("Archived", None, "NoLeader", "only a leader stores binlogs, and none says how far it is")
    elif told.trouble is not None:
        yield _Found("Archived", False, "NotStored", told.trouble)
    elif told.url is None or told.recoverable is None:
        yield _Found("Archived", None, "Pending", "the leader has not begun to store binlogs, or to look what is there")
    elif datetime.fromisoformat(now) - told.recoverable > _BEHIND + _duration(wanted.interval):
        text = "what was written after lastRecoverableTime is not stored: the store is slow, or the source is away"
        yield _Found("Archived", False, "Behind", text)
    else:
        yield _Found("Archived", True, "Stored", f"binlogs are stored in {told.url}")


def _duration(text: str) -> timedelta:
    """Of ``archive.interval``."""
    return timedelta(seconds=sum(int(number) * _SECONDS[unit] for number, unit in re.findall(r"(\d+)([smh])", text)))


def _ready(observed: Observed) -> int:
    """How many pods serve this cluster."""
    return len({pod.name for pod in observed.pods if pod.ready} - strangers(observed).keys())


def _source(observed: Observed, view: Quorum | None) -> _Found:
    secret = next((p for p in observed.problems if p.reason.startswith("SourceCredentials")), None)
    if view is None:
        if secret is not None:
            return _Found("SourceConnected", False, secret.reason, secret.message)
        return _Found("SourceConnected", None, "NoLeader", "only a leader connects to the source")
    if view.node.awaited_voters:
        text = f"the source is read when {view.node.awaited_voters} nodes vote: nothing is to be on one disk only"
        return _Found("SourceConnected", None, "AwaitingVoters", text)
    source = view.node.source
    at = source.endpoint or "the source"
    if source.missing:
        text = f"{at} lacks transactions that the cluster holds, so the cluster stays away from it: {source.missing}"
        return _Found("SourceConnected", False, "SourceMissesTransactions", _short(text))
    if source.state == "connected":
        return _Found("SourceConnected", True, "Connected", ". ".join([f"reading from {at}", *source.warnings]))
    if secret is not None:
        return _Found("SourceConnected", False, secret.reason, secret.message)
    says = f"the leader does not read from {at} yet" if source.state == "stopped" else f"{at}: {source.state}"
    return _Found("SourceConnected", False, source.state.capitalize(), source.error or says)


def _problems(observed: Observed, plan: Plan, view: Quorum | None) -> Sequence[Problem]:
    found = [*observed.problems]
    found += [Problem("PodStuck", f"pod {pod.name}: {pod.stuck}") for pod in observed.pods if pod.stuck is not None]
    found += [
        Problem(
            "PodDoesNotEnd",
            f"pod {pod.name} was told to end and does not, and there is no other one before it has: if its machine is "
            f"gone for good, `kubectl delete pod {pod.name} --force`; if its volume is gone with it, "
            f"`kubectl annotate pvc data-{pod.name} {REPLACE_ANNOTATION}=true` instead",
        )
        for pod in observed.pods
        if pod.overdue
    ]
    found += [_lost(claim, observed) for claim in observed.claims if claim.lost]
    found += _suspended(observed)
    if view is not None and view.node.source.state == "refused":
        found.append(Problem("SourceRefused", view.node.source.error or "the source was refused"))
    return [*found, *plan.problems]


def _lost(claim: ClaimView, observed: Observed) -> Problem:
    text = f"volume {claim.name} is lost"
    if observed.pod_of(claim) is None:
        text += f", and no pod uses it: `kubectl delete pvc {claim.name} --wait=false`"
    return Problem("VolumeLost", text)


def _suspended(observed: Observed) -> Iterator[Problem]:
    """Nodes that take nothing: they never catch up, and don't count when others are away."""
    others = strangers(observed)
    for pod in observed.pods:
        if pod.node is None or pod.node.suspended is None or pod.terminating or pod.name in others:
            continue
        text = (
            f"pod {pod.name} takes nothing more: {pod.node.suspended}. For more room, let the volumes grow (a larger "
            "spec.storage.size), or drop binlogs (a smaller spec.storage.retention.maxBytes)"
        )
        yield Problem("NodeSuspended", text)


def moves(plan: Plan, observed: Observed) -> object:
    """What is different from one round to the next as long as something moves; None when nothing has to."""
    if plan.progress is None:
        return sorted(map(subject, plan.actions)) or None
    view = quorum(observed)
    learnt = [(member.name, member.index) for member in view.members if member.joining] if view is not None else []
    copied = [pod.node.copied for pod in observed.pods if pod.node is not None]
    return re.sub(r"[\d.]+ s\b", "", plan.progress), learnt, copied, len(plan.actions)


def standstill(cluster: str, plan: Plan) -> Problem:
    """For whatever nobody has thought of: a wait that does not end is told, too."""
    if plan.progress is None and plan.failures:
        return Problem("Standstill", f"for five minutes and more this could not be done: {'; '.join(plan.failures)}")
    if plan.progress is None:
        changed = ", ".join(sorted(set(map(subject, plan.actions))))
        text = (
            f"{changed} has to be put right again and again, for somebody or something undoes it: "
            "`kubectl get -o yaml --show-managed-fields` tells who changed it last"
        )
        return Problem("Standstill", text)
    text = (
        f"nothing has moved for five minutes and more: {plan.progress}. What is in the way stands in the events of the "
        f"pods and of the StatefulSet (`kubectl describe statefulset,pod -l app.kubernetes.io/instance={cluster}`), or "
        "in the pods' logs"
    )
    return Problem("Standstill", text)


def _long_without_leader(observed: Observed, present: Json, now: str) -> list[Problem]:
    """What only people can end, when it lasts. Nothing heals without a leader."""
    healthy = _by_type(present).get("QuorumHealthy", {})
    if quorum(observed) is not None or healthy.get("status") != "False":
        return []
    silent = datetime.fromisoformat(now) - datetime.fromisoformat(str(healthy["lastTransitionTime"]))
    if silent < _PATIENCE:
        return []
    return _deaf_to_us(observed) or _volumes_away(observed)


def _volumes_away(observed: Observed) -> list[Problem]:
    """The cluster is on volumes whose pods do not answer; those that answer are too few, or empty."""
    away = needed(observed)
    if not away:
        return []
    pods = [claim.name.removeprefix("data-") for claim in away]
    gone = (f"`kubectl delete pvc data-{pod} --wait=false; kubectl delete pod {pod} --force`" for pod in pods)
    text = (
        f"nobody leads cluster {own_cluster(observed)}, for too few of its disks answer: those of {', '.join(pods)} "
        f"are needed. Bring them back, and nothing is lost: `kubectl describe pod {' '.join(pods)}` says what is in "
        f"the way. Is the volume of one gone for good? Then say so, for that one only: {' or '.join(gone)}. What to do "
        "next stands here then"
    )
    return [Problem("VolumesAway", text)]


def _deaf_to_us(observed: Observed) -> list[Problem]:
    """Nodes that answer their kubelets, and not the operator: nothing begins then, and nothing heals."""
    running = [pod.name for pod in observed.pods if pod.answers_kubelet]
    if not running or any(pod.node for pod in observed.pods):
        return []
    text = (
        f"pods run ({', '.join(running)}), and none of them answers the operator, which must reach their port "
        f"{ADMIN_PORT}: does a NetworkPolicy or a service mesh keep it from them?"
    )
    return [Problem("NodesUnreachable", text)]


def _members(observed: Observed, view: Quorum | None) -> list[Json]:
    members = {member.name: member for member in view.members} if view is not None else {}
    others = strangers(observed)
    volumes = {claim.ordinal: claim.volume for claim in observed.claims}
    result: list[Json] = []
    for pod in sorted(observed.pods, key=lambda pod: pod.ordinal):
        member = members.get(pod.name) if pod.name not in others else None
        told = pod.node.role if pod.node is not None and pod.name not in others else "unknown"
        role = member.role if member is not None else told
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
    says = "; ".join(pod.node.reasons) if pod.node is not None else None
    return (pod.stuck or says or None) and str(pod.stuck or says)[:1000]


def _phase(desired: Desired, found: Sequence[_Found]) -> str:
    held = {condition.kind: condition.holds for condition in found}
    if desired.cluster.spec.paused:
        return "Paused"
    if held["Degraded"]:
        return "Degraded"
    if held["Progressing"]:
        return "Progressing" if held["QuorumHealthy"] else "Pending"
    return "Running" if held["Ready"] else "Pending"


def _verdict(found: Sequence[_Found], view: Quorum | None) -> str:
    """What `kingbus status` begins with; and what only the operator knows."""
    said = {condition.kind: condition for condition in found}
    if view is None:
        return _short(f"Down: {said['Degraded' if said['Degraded'].holds else 'QuorumHealthy'].message}")
    state, text = view.node.verdict or ("healthy", "all is well")
    if said["Degraded"].holds and state == "healthy":
        state, text = "degraded", said["Degraded"].message
    return _short(f"{state.capitalize()}: {text}")


def _dated(found: _Found, generation: int, present: Json, now: str) -> Json:
    said = "Unknown" if found.holds is None else str(found.holds)
    before = _by_type(present).get(found.kind, {})
    changed = before.get("lastTransitionTime") if before.get("status") == said else None
    return {
        "type": found.kind,
        "status": said,
        "observedGeneration": generation,
        "lastTransitionTime": changed or now,
        "reason": found.reason,
        "message": found.message[:32768],
    }


def _by_type(present: Json) -> Mapping[str, Json]:
    conditions = present.get("conditions")
    return {str(dig(found, "type")): found for found in conditions} if isinstance(conditions, list) else {}


def _short(text: str) -> str:
    return text if len(text) <= _LONGEST_SET else f"{text[:_LONGEST_SET]}..."


def _drop_nones(values: Json) -> Json:
    return {key: value for key, value in values.items() if value is not None}


def restless(value: Json) -> Json:
    """A status without what moves all the time while transactions flow."""
    calm = {key: part for key, part in value.items() if key not in ("gtid", "members", "lastRecoverableTime")}
    calm["verdict"] = re.sub(r"\d+", "", str(value.get("verdict")))
    members = value.get("members")
    if isinstance(members, list):
        moving = ("index", "problem")
        calm["members"] = [{key: part for key, part in member.items() if key not in moving} for member in members]
    if "Archived" in (conditions := dict(_by_type(value))):  # an error of the store says how long it took
        archived = conditions["Archived"]
        said = re.sub(r"[\d.]+([mnµ]?s\b)?", "", str(archived["message"]))
        calm["conditions"] = [*{**conditions, "Archived": {**archived, "message": said}}.values()]
    source = value.get("source")
    if isinstance(source, dict):
        calm["source"] = {key: part for key, part in source.items() if key != "lagSeconds"}
    return calm
