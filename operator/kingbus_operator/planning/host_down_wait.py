"""Keeps ``hostDownAfter`` from nodes of earlier releases, which do not start with its key in their file.

An upgrade of the database chart adds that field, also while the pods' update is deferred or ``spec.image`` pins them.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from kingbus_operator.api.types import Cluster
from kingbus_operator.planning.observed import Observed

_KEY: Final = "host_down_after:"


def without_unknown_wait(cluster: Cluster, observed: Observed, live_configuration: str) -> Cluster:
    """Return the cluster without ``hostDownAfter`` unless all of its nodes are known to accept that."""
    source = cluster.spec.source
    if source.failover.host_down_after is None or _nodes_accept_wait(cluster, observed, live_configuration):
        return cluster
    source = source.model_copy(update={"failover": source.failover.model_copy(update={"host_down_after": None})})
    return replace(cluster, spec=cluster.spec.model_copy(update={"source": source}))


def _nodes_accept_wait(cluster: Cluster, observed: Observed, live_configuration: str) -> bool:
    nodes = [pod.node for pod in observed.pods if pod.node is not None]
    if not all(node.supports_placement for node in nodes):
        return False
    if _KEY in live_configuration:  # it must stay while a host is down, and its node does not respond
        return True
    if observed.statefulset is None and not observed.pods:
        return cluster.spec.image is None  # the operator's own image
    return 0 < len(nodes) == len(observed.pods)
