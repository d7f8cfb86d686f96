"""Finds the backup jobs that do not get to run.

The CronJob starts no job while an earlier one is unfinished, and a job that cannot pull its image never finishes. A
deadline on the job would also end a long dump, so the operator limits only the time that a job spends waiting.
"""

from collections.abc import Sequence
from datetime import datetime, timedelta
from typing import Final

from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig, dig_list

MAX_WAIT: Final = timedelta(hours=1)
"""Long enough for a slow pull, or for an autoscaler to add a host."""
_POD_COUNTS: Final = ("active", "terminating", "failed", "succeeded", "uncountedTerminatedPods")


def stall_reason(job: Json, pods: Sequence[Json], now: datetime) -> str | None:
    """Return why `job`, which has these `pods`, has been waiting for longer than `MAX_WAIT`, or None if it has not."""

    def is_overdue(time: object) -> bool:
        return isinstance(time, str) and now - datetime.fromisoformat(time) > MAX_WAIT

    if dig(job, "spec", "suspend"):
        return None
    if not pods:  # a job that is between two attempts has counted the first
        has_had_pod = any(dig(job, "status", count) for count in _POD_COUNTS)
        is_stalled = not has_had_pod and is_overdue(dig(job, "status", "startTime"))
        return "its pod could not be created" if is_stalled else None
    reasons = []
    for pod in pods:
        phase = dig(pod, "status", "phase")
        if phase in ("Failed", "Succeeded"):
            continue
        if is_overdue(dig(pod, "metadata", "deletionTimestamp")):
            reasons.append("its pod was deleted, and its host does not respond")
        elif phase == "Pending" and is_overdue(dig(pod, "metadata", "creationTimestamp")):
            reasons.append(f"its pod did not start ({waiting_reason(pod)})")
        else:
            return None
    return next(iter(reasons), None)


def waiting_reason(pod: Json) -> str:
    """Return Kubernetes' word for why a pod is pending, such as ImagePullBackOff or Unschedulable."""
    waiting = ("state", "waiting", "reason")
    for key, path in (("initContainerStatuses", waiting), ("containerStatuses", waiting), ("conditions", ("reason",))):
        for item in dig_list(pod, "status", key):
            if reason := dig(item, *path):
                return str(reason)
    return "Pending"
