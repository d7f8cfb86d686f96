"""Finds out why a StatefulSet lacks pods. Its controller reports that only in Events, and not in the status."""

from collections.abc import Sequence
from typing import Final

from kingbus_node.util.problems import Problem
from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig, number

_MAX_MESSAGE_LENGTH: Final = 1000


async def refused_pods(api: Api, statefulset: Json | None, pods: Sequence[Json]) -> list[Problem]:
    """Report a refusal to create a pod, as by a quota, unless a pod has been created since. Raises ApiError."""
    if statefulset is None or len(pods) >= number(dig(statefulset, "spec", "replicas")):
        return []
    namespace = str(dig(statefulset, "metadata", "namespace"))
    fields = {"involvedObject.uid": str(dig(statefulset, "metadata", "uid")), "reason": "FailedCreate"}
    events = await api.list("Event", namespace, fields=fields)
    last = max(events, key=_time_of, default=None)
    if last is None or any(str(dig(pod, "metadata", "creationTimestamp")) > _time_of(last) for pod in pods):
        return []
    return [Problem("PodsRefused", str(last.get("message"))[:_MAX_MESSAGE_LENGTH])]


def _time_of(event: Json) -> str:
    return str(event.get("lastTimestamp") or "")
