"""The ``kingbus`` command line, which runs a node, administers a cluster, and runs the demo. Start at `app`.

Importing this package is fast and does not need the ``node`` extra. Each command imports its dependencies when it runs.
"""

from __future__ import annotations

from kingbus_node.cli.app import main

__all__ = ["main"]
