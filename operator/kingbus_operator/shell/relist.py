"""Lists all clusters periodically, to find any that a watch has missed, and namespaces that are out of reach."""

import asyncio
import logging
from collections.abc import Sequence
from http import HTTPStatus
from typing import Final

from kingbus_operator.api import KIND
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.queue import Key, Queue
from kingbus_operator.shell.reconcile import Reconciler

log = logging.getLogger(__name__)

_INTERVAL: Final = 60.0


async def relist(api: Api, namespaces: Sequence[str], queue: Queue, reconciler: Reconciler, metrics: Metrics) -> None:
    """Queue the clusters in `namespaces`, or else in all, until this task is cancelled."""
    while True:
        listings = [await _list_clusters(api, namespace, metrics) for namespace in namespaces or (None,)]
        clusters = [key for listing in listings for key in listing or ()]
        if None not in listings:
            reconciler.expect(clusters)
        for key in clusters:
            queue.ensure(*key)
        await asyncio.sleep(_INTERVAL)


async def _list_clusters(api: Api, namespace: str | None, metrics: Metrics) -> list[Key] | None:
    """Return the clusters that this operator can manage in a namespace, or None if they are unknown."""
    try:
        bodies = await api.list(KIND, namespace)
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN or namespace is None:
            log.warning("could not list BinlogClusters: %s", error)
            return None
        metrics.namespace_forbidden.labels(namespace).set(1)
        log.error(
            "the operator has no permissions in the namespace %s, so it manages no cluster there. If that namespace "
            "was deleted, its Role is gone too: run `helm upgrade` for the operator once the namespace exists again",
            namespace,
        )
        return []
    if namespace is not None:
        metrics.namespace_forbidden.labels(namespace).set(0)
    return [(str(dig(body, "metadata", "namespace")), str(dig(body, "metadata", "name"))) for body in bodies]
