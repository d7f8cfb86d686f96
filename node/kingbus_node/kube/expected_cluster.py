"""Reads the cluster id that the operator assigned to this pod. The module `raft.expected_cluster` enforces it."""

from __future__ import annotations

import os
from collections.abc import Mapping


def expected_cluster(environ: Mapping[str, str] = os.environ) -> str | None:
    """Return this pod's cluster id: "" if the pod was created before bootstrap, None if no operator manages it."""
    cluster_id = environ.get("KINGBUS_CLUSTER_ID", "")
    return cluster_id if cluster_id or environ.get("KINGBUS_LEADER_SERVICE") else None
