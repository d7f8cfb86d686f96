"""Gives a new cluster the short wait after a crash, if it can heal afterwards.

With that wait, a source is replaced even if systemd restarts it at once. It then often has errant transactions, and the
new source has no candidate until those are undone. With the long wait, it would simply have stayed the source.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from kingbus_node.config.schema import Failover
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.undo_format import lacking_for_whole_rows
from kingbus_node.jobs.cluster_files.files import ClusterFiles

CRASHED_AFTER: Final = "1s"
HOST_DOWN_AFTER: Final = "2.5s"


def plan_crash_wait(files: ClusterFiles, servers: Sequence[ServerPlan], *, is_new: bool) -> str:
    """Set ``crashed_after`` if the cluster `is_new` and can rewind its `servers`, whose settings must be planned.
    Return a note for the user if automatic failover will be slow after a crash, or may not heal; or else ''.
    """
    needs = " and ".join(_needs_for_rewinds(files.config.source.failover, servers))
    if is_new and not needs:
        files.change_source(lambda source: source["failover"].setdefault("crashed_after", CRASHED_AFTER))
        files.change_source(lambda source: source["failover"].setdefault("host_down_after", HOST_DOWN_AFTER))
    failover = files.config.source.failover
    if failover.mode != "automatic":
        return ""
    if failover.crashed_after is None:
        first = f"{needs}, and then " if needs else ""
        return (
            f"A crashed source gets {failover.after:g} s to restart before it is replaced. To replace it sooner, set "
            f"{first}source.failover.crashed_after: {CRASHED_AFTER}."
        )
    if needs and failover.crashed_after < failover.after:
        return (
            "Warning: source.failover.crashed_after replaces even a source that restarts at once, which may then not "
            f"rejoin by itself. Remove that setting, or set {needs}."
        )
    return ""


def _needs_for_rewinds(failover: Failover, servers: Sequence[ServerPlan]) -> list[str]:
    """Return the settings that an automatic rewind of any of these servers still needs."""
    needs = [] if failover.rejoin == "rewind" else ["rejoin: rewind (--rejoin rewind)"]
    for server in servers:
        if server.address not in failover.read_replicas:  # which never become the source
            lacking = lacking_for_whole_rows(server)
            needs += [f"{name} = '{value}' on {server.address}" for name, value in lacking.items()]
    return needs
