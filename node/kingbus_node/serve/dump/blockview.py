"""Moved to `store.blockview`."""

from __future__ import annotations

from kingbus_node.store.blockview import BlockView

__all__ = ["BlockView"]
