"""The I/O around the decisions: observe, plan, act and report; work queue; leader election. Start at `reconcile`."""

from __future__ import annotations
