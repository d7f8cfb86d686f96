"""Reads from a pod's status whether it is ready, and why it cannot start."""

from datetime import datetime
from typing import Final

from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig, dig_list

_STUCK: Final = frozenset(
    (
        "CrashLoopBackOff",
        "CreateContainerConfigError",
        "CreateContainerError",
        "ErrImageNeverPull",
        "ErrImagePull",
        "ImagePullBackOff",
        "InvalidImageName",
        "RunContainerError",
    )
)


def is_ready(pod: Json) -> bool:
    return dig(_condition(pod, "Ready"), "status") == "True"


def seconds_since_readiness_changed(pod: Json, now: datetime) -> float:
    """Return for how long a pod has been ready, or else for how long it has not."""
    since = dig(_condition(pod, "Ready"), "lastTransitionTime") or dig(pod, "metadata", "creationTimestamp")
    return 0.0 if since is None else (now - datetime.fromisoformat(str(since))).total_seconds()


def is_unschedulable(pod: Json) -> bool:
    return dig(_condition(pod, "PodScheduled"), "reason") == "Unschedulable"


def stuck_reason(pod: Json, *container_states: object) -> str | None:
    """Return why a pod or one of these containers cannot start or keeps crashing; None if it runs or is starting."""
    if dig(pod, "status", "phase") == "Failed":
        return f"it failed: {dig(pod, 'status', 'reason') or dig(pod, 'status', 'message') or 'no reason given'}"
    if is_unschedulable(pod):
        return f"it cannot be scheduled: {dig(_condition(pod, 'PodScheduled'), 'message')}"
    for state in container_states:
        if (reason := dig(state, "waiting", "reason")) in _STUCK:
            return f"{reason}: {dig(state, 'waiting', 'message') or 'no message'}"
    return None


def _condition(pod: Json, kind: str) -> object:
    return next((found for found in dig_list(pod, "status", "conditions") if dig(found, "type") == kind), None)
