"""``kubectl kingbus``: runs ``kingbus`` commands for a BinlogCluster. Start at `dispatch`.

It does everything through the user's kubectl, so that user's contexts, credentials and permissions apply. Short
commands run on this machine (`local`), and long ones as a Kubernetes Job (`long_jobs`).
"""

from __future__ import annotations

from kingbus_node.cli.kubectl.dispatch import complete, main

__all__ = ["complete", "main"]
