"""``kubectl kingbus``: runs ``kingbus`` commands for a BinlogCluster. Start at `dispatch`.

It does everything through the user's kubectl, so that user's contexts, credentials and permissions apply. Short
commands run on this machine (`local`), and long ones as a Kubernetes Job (`long_jobs`).

`commands`     the table of the commands that the plugin treats specially
`credentials`  the token and the name with which the user reaches the admin API
`undo`         runs ``binlogs undo`` locally, or as a Job if it needs the archive

Tests: ``tests/unit/cli/test_kubectl.py``, ``tests/unit/cli/test_kubectl_jobs.py``,
``tests/e2e/test_kubectl_plugin.py``.
"""

from kingbus_node.cli.kubectl.dispatch import complete, main

__all__ = ["complete", "main"]
