"""Keeps ``hostDownAfter`` from nodes of earlier releases, which do not start with its key in their file.

An upgrade of the database chart adds that field, also while the pods' update is deferred or ``spec.image`` pins them.
"""

from __future__ import annotations

import re
from dataclasses import replace
from typing import Final

from kingbus_operator.api.types import Cluster
from kingbus_operator.planning.observed import Observed

_FIRST_RELEASE: Final = (0, 6)
_KEY: Final = "host_down_after:"


def without_unknown_wait(cluster: Cluster, observed: Observed, live_configuration: str) -> Cluster:
    """Return the cluster without ``hostDownAfter`` unless all of its nodes are known to accept that."""
    source = cluster.spec.source
    if source.failover.host_down_after is None or _nodes_accept_wait(cluster, observed, live_configuration):
        return cluster
    source = source.model_copy(update={"failover": source.failover.model_copy(update={"host_down_after": None})})
    return replace(cluster, spec=cluster.spec.model_copy(update={"source": source}))


def _nodes_accept_wait(cluster: Cluster, observed: Observed, live_configuration: str) -> bool:
    versions = [pod.node.version for pod in observed.pods if pod.node is not None]
    if not all(map(_knows_wait, versions)):
        return False
    if _KEY in live_configuration:  # it must stay while a host is down, and its node does not respond
        return True
    if observed.statefulset is None and not observed.pods:
        return cluster.spec.image is None  # the operator's own image
    return 0 < len(versions) == len(observed.pods)


def _knows_wait(version: str | None) -> bool:
    release = re.match(r"(\d{1,9})\.(\d{1,9})", version or "")
    return release is not None and (int(release[1]), int(release[2])) >= _FIRST_RELEASE
