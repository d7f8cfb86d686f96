"""Events for ``kubectl describe``."""

import secrets
from datetime import datetime

from kingbus_operator.api import API_VERSION, KIND
from kingbus_operator.api.types import Cluster, Json
from kingbus_operator.build.common import MANAGER
from kingbus_operator.planning.actions import Event


def event_manifest(cluster: Cluster, event: Event, now: datetime, instance: str) -> Json:
    """Build a core/v1 Event. The message is truncated to fit the API server's limit of 1024 bytes."""
    stamp = now.strftime("%Y-%m-%dT%H:%M:%SZ")
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": f"{cluster.name}.{secrets.token_hex(8)}", "namespace": cluster.namespace},
        "involvedObject": {
            "apiVersion": API_VERSION,
            "kind": KIND,
            "namespace": cluster.namespace,
            "name": cluster.name,
            "uid": cluster.uid,
        },
        "type": event.type,
        "reason": event.reason,
        "message": event.message.encode()[:1000].decode("utf-8", "ignore"),
        "source": {"component": MANAGER},
        "reportingComponent": MANAGER,
        "reportingInstance": instance,
        "firstTimestamp": stamp,
        "lastTimestamp": stamp,
        "count": 1,
    }
