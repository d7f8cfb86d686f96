"""Decides when to start the Job that fills an empty server, for ``source.failover.autoFill``.

The leader reports which servers may be empty. The Job has an administrator's login, so it proves that before it changes
anything. A cluster's Job always has the same name, so only one server is filled at a time. A finished Job stays until
the next one replaces it, and hands on the record of the attempts so far.
"""

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Final, NamedTuple

from kingbus_node.util.older_texts import read_last_error
from kingbus_operator.api.types import AutoFill, Json
from kingbus_operator.build.common import Inputs, digest, manifest, with_metadata
from kingbus_operator.build.configmap import address
from kingbus_operator.build.fills import fill_pod
from kingbus_operator.build.job_pods import job_labels
from kingbus_operator.planning.actions import StartFill
from kingbus_operator.planning.backup_jobs import stall_reason, waiting_reason
from kingbus_operator.planning.conditions import as_written
from kingbus_operator.planning.observed import JobView, NodeView, dig, dig_list

FIRST_DELAY: Final = 30
"""Seconds between two attempts on a server. Each further failure doubles them, up to `MAX_DELAY`."""
MAX_DELAY: Final = 3600
_KEPT_SECONDS: Final = 86400
_SERVER, _ATTEMPTS, _SETTINGS = "kingbus.io/server", "kingbus.io/attempts", "kingbus.io/settings"
_MAX_ERROR_LENGTH: Final = 600


@dataclass(frozen=True, slots=True)
class FillPlan:
    """The condition Filled, and the Job to start."""

    is_filled: bool | None
    reason: str
    message: str
    start: StartFill | None = None


class _Attempt(NamedTuple):
    """The last attempt on a server."""

    failures: int = 0  # in a row
    ended: float = 0.0  # Unix time
    error: str = ""

    @property
    def due(self) -> float:
        """The time of the next attempt. After a success, the delay lets the leader notice it."""
        return self.ended + min(MAX_DELAY, FIRST_DELAY << min(max(self.failures - 1, 0), 10))


def plan_fill(inputs: Inputs, fill: AutoFill, job: JobView | None, leader: NodeView | None, now: datetime) -> FillPlan:
    """Return the state of filling, and the next Job if one is due. `job` is the current or the last one."""
    name = inputs.names.fill
    attempts: dict[str, _Attempt] = {}
    if job is not None:
        if dig(job.body, "metadata", "ownerReferences", 0, "uid") != inputs.cluster.uid:
            return FillPlan(None, "NameConflict", f"the Job {name} belongs to something else: delete it")
        is_outdated = _annotation(job, _SETTINGS) != _settings_digest(inputs, fill)
        ending = _ending(job, now, is_outdated=is_outdated)
        if ending is None:
            return FillPlan(False, "Filling", _describe_running(job, name, _annotation(job, _SERVER)))
        attempts = _attempts_after(job, *ending, is_outdated=is_outdated)
    if leader is None or not leader.servers:
        return FillPlan(None, "NoLeader", "no leader reports the state of the servers")

    listed = {*map(address, inputs.cluster.spec.source.servers)}
    attempts = {server: attempt for server, attempt in attempts.items() if server in listed}
    server = _next_server(leader, listed, attempts)
    if server is None:
        return _without_fill(listed, leader)
    if leader.source.state != "connected":
        return FillPlan(False, "Waiting", f"{server} may be empty, but the cluster has no source to fill it from")
    last = attempts.get(server, _Attempt())
    if now.timestamp() < last.due:
        return _between_attempts(server, last)
    start = _start_job(inputs, fill, server, attempts, replaced=job)
    return FillPlan(False, "Filling", f"starting the Job {name} to fill {server}", start)


def _settings_digest(inputs: Inputs, fill: AutoFill) -> str:
    """Return a digest of the Job's pod that is the same for every server."""
    return digest(fill_pod(inputs, fill, ""))


def _attempts_after(job: JobView, ended: float, error: str, *, is_outdated: bool) -> dict[str, _Attempt]:
    """Return the last attempt on each server, including that of `job`. `is_outdated`: its settings have changed."""
    attempts = _read_attempts(job)
    server = _annotation(job, _SERVER)
    failures = attempts.get(server, _Attempt()).failures + 1 if error else 0
    attempts[server] = _Attempt(failures, ended, error)
    if is_outdated:  # the change may have removed the cause of the failures, so try again at once
        attempts |= {name: attempt._replace(ended=0.0) for name, attempt in attempts.items() if attempt.failures}
    return attempts


def _next_server(leader: NodeView, listed: set[str], attempts: dict[str, _Attempt]) -> str | None:
    """Return the listed server that needs filling and is due first, or None if none needs it."""
    # Unfinished work is continued only if it is the operator's own.
    interrupted = {server for server, attempt in attempts.items() if attempt.failures}
    servers = [one for one in leader.servers if one.server in listed]
    wanted = [one.server for one in servers if one.may_be_empty or (one.unfinished and one.server in interrupted)]
    return min(wanted, key=lambda server: attempts.get(server, _Attempt()).due, default=None)


def _between_attempts(server: str, last: _Attempt) -> FillPlan:
    """Return the condition during the delay after an attempt."""
    if not last.failures:
        return FillPlan(False, "Filling", f"{server} has been filled: waiting for the leader to see that")
    retry = f"Attempt {last.failures + 1} starts at {datetime.fromtimestamp(last.due, UTC):%H:%M:%S} UTC"
    return FillPlan(False, "Failed", f"could not fill {server}: {last.error}. {retry}")


def _start_job(
    inputs: Inputs, fill: AutoFill, server: str, attempts: dict[str, _Attempt], replaced: JobView | None
) -> StartFill:
    name = inputs.names.fill
    notes = {_SERVER: server, _ATTEMPTS: json.dumps(attempts), _SETTINGS: _settings_digest(inputs, fill)}
    spec = {"backoffLimit": 0, "ttlSecondsAfterFinished": _KEPT_SECONDS, "template": fill_pod(inputs, fill, server)}
    body = manifest(inputs, "batch/v1", "Job", name, annotations=notes, spec=spec)
    replaced_uid = None if replaced is None else str(dig(replaced.body, "metadata", "uid"))
    return StartFill(name, server, with_metadata(body, labels=job_labels(inputs, "job")), replaced_uid)


def _without_fill(listed: set[str], leader: NodeView) -> FillPlan:
    """Return the condition while no server is to be filled. It is True only if the leader has examined every one."""
    answering = {one.server for one in leader.servers if one.answers}
    if silent := sorted(listed - answering):
        return FillPlan(None, "ServerUnreachable", f"waiting for {', '.join(silent)} to answer")
    if leader.source.state != "connected":  # the leader never calls its source empty, not even one that it refuses
        return FillPlan(None, "NoSource", "the cluster has no source with which to compare the servers")
    if unfinished := sorted(one.server for one in leader.servers if one.unfinished and one.server in listed):
        return FillPlan(None, "Unfinished", f"a command is changing {', '.join(unfinished)}, or was interrupted there")
    return FillPlan(True, "NoEmptyServer", "no listed server is empty")


def _annotation(job: JobView, key: str) -> str:
    return str(dig(job.body, "metadata", "annotations", key) or "")


def _read_attempts(job: JobView) -> dict[str, _Attempt]:
    try:
        stored = json.loads(_annotation(job, _ATTEMPTS)).items()
        return {at: _Attempt(int(failures), float(ended), str(error)) for at, (failures, ended, error) in stored}
    except ValueError, TypeError, AttributeError:  # somebody has edited it
        return {}


def _ending(job: JobView, now: datetime, *, is_outdated: bool) -> tuple[float, str] | None:
    """Return when the Job ended, and its error or ''. Return None while it is to go on."""
    for condition in dig_list(job.body, "status", "conditions"):
        if condition["type"] in ("Complete", "Failed") and condition["status"] == "True":
            ended = datetime.fromisoformat(condition["lastTransitionTime"]).timestamp()
            return ended, "" if condition["type"] == "Complete" else _error(job)
    if is_outdated and all(map(_is_pending, job.pods)):
        return 0.0, "its pod did not start"
    reason = stall_reason(job.body, job.pods, now)
    return None if reason is None else (0.0, reason)


def _is_pending(pod: Json) -> bool:
    return dig(pod, "status", "phase") == "Pending"


def _error(job: JobView) -> str:
    """Return the error with which the Job's log ends."""
    for pod in job.pods:
        for one in (*dig_list(pod, "status", "initContainerStatuses"), *dig_list(pod, "status", "containerStatuses")):
            ended = dig(one, "state", "terminated")
            if code := dig(ended, "exitCode"):
                text = read_last_error(str(dig(ended, "message") or ""))
                if code != 1 or not text:
                    text = f"its pod ended with code {code} ({dig(ended, 'reason')})"
                return " ".join(as_written(text).split())[:_MAX_ERROR_LENGTH].rstrip(".")
    return "its pod was deleted or evicted"


def _describe_running(job: JobView, name: str, server: str) -> str:
    if not all(map(_is_pending, job.pods)):
        return f"filling {server}: see `kubectl logs job/{name}`"
    why = waiting_reason(job.pods[0]) if job.pods else "not created yet"
    return f"waiting for the pod that fills {server} ({why}): see `kubectl describe job {name}`"
