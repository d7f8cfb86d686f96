"""Keeps newer settings of ``source`` from nodes of earlier releases, which would not start with them.

An upgrade of the database chart adds these fields, also while the pods' update is deferred or ``spec.image`` pins them.
"""

from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Final

from kingbus_operator.api.types import Cluster
from kingbus_operator.planning.observed import NodeView, Observed

_IS_ACCEPTED_BY: Final[Mapping[str, Callable[[NodeView], bool]]] = {
    "host_down_after": lambda node: node.supports_placement,
    "purge_binlogs": lambda node: node.supports_purge,
    "standby": lambda node: node.supports_standby,
}
"""By the setting's name, which is the same in the model and in the nodes' file."""
_OF_FAILOVER: Final = ("host_down_after", "purge_binlogs")


def without_unknown_settings(cluster: Cluster, observed: Observed, live_configuration: str) -> Cluster:
    """Return the cluster without each failover setting that not all of its nodes are known to accept."""
    source = cluster.spec.source
    unknown = [key for key in _OF_FAILOVER if not nodes_accept(key, cluster, observed, live_configuration)]
    source = source.model_copy(update={"failover": source.failover.model_copy(update=dict.fromkeys(unknown))})
    return replace(cluster, spec=cluster.spec.model_copy(update={"source": source}))


def nodes_accept(key: str, cluster: Cluster, observed: Observed, live_configuration: str) -> bool:
    """Return whether a setting of `_IS_ACCEPTED_BY` may be in the nodes' file."""
    nodes = [pod.node for pod in observed.pods if pod.node is not None]
    if not all(map(_IS_ACCEPTED_BY[key], nodes)):
        return False
    if f"{key}:" in live_configuration:  # it must stay while a host is down, and its node does not respond
        return True
    if observed.statefulset is None and not observed.pods:
        return cluster.spec.image is None  # the operator's own image
    return 0 < len(nodes) == len(observed.pods)
