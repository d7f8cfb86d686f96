"""Moved to `cluster.filtered_replicas`."""

from __future__ import annotations

from kingbus_node.cluster.filtered_replicas import Filtered, find_filtered, replica_id

__all__ = ["Filtered", "find_filtered", "replica_id"]
