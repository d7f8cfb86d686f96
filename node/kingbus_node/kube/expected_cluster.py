"""The cluster id that the operator assigned to this pod, for ``raft.expected_cluster``."""

from __future__ import annotations

import os
from collections.abc import Mapping


def expected_cluster(environ: Mapping[str, str] = os.environ) -> str | None:
    """Return the id, "" if the pod was created before bootstrap, or None if no operator manages this node."""
    cluster_id = environ.get("KINGBUS_CLUSTER_ID", "")
    return cluster_id if cluster_id or environ.get("KINGBUS_LEADER_SERVICE") else None
