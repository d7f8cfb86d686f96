"""Gives a new cluster the short waits after a crash and for a lost host, if it can heal afterwards.

With those, a source is replaced even if systemd restarts it at once. It then often has errant transactions, and the
new source has no candidate until those are undone. With the long wait, it would simply have stayed the source.
"""

from collections.abc import Sequence
from typing import Final

from kingbus_node.config.schema import Failover
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.changes.prepare.undo_format import lacking_for_whole_rows
from kingbus_node.jobs.cluster_files.files import ClusterFiles

SHORT_WAITS: Final = {"crashed_after": "1s", "host_down_after": "2.5s"}
"""The keys of ``source.failover`` that a new cluster gets."""


def plan_short_waits(files: ClusterFiles, servers: Sequence[ServerPlan], *, is_new: bool) -> str:
    """Set the `SHORT_WAITS` if the cluster `is_new` and can rewind its `servers`, whose settings must be planned.
    Return a note for the user if automatic failover will be slow, or may not heal; or else ''.
    """
    needs = " and ".join(_needs_for_rewinds(files.config.source.failover, servers))
    if is_new and not needs:
        files.change_source(lambda source: source["failover"].update({**SHORT_WAITS, **source["failover"]}))
    failover = files.config.source.failover
    if failover.mode != "automatic":
        return ""
    waits = {"crashed_after": failover.crashed_after, "host_down_after": failover.host_down_after}
    short = [f"source.failover.{key}" for key, wait in waits.items() if wait is not None and wait < failover.after]
    if needs and short:
        return (
            f"Warning: with {' and '.join(short)}, even a source that restarts at once is replaced, and may then not "
            f"rejoin by itself. Remove that, or set {needs}."
        )
    if unset := [f"source.failover.{key}: {SHORT_WAITS[key]}" for key, wait in waits.items() if wait is None]:
        victim = "A crashed source" if failover.crashed_after is None else "A source whose host is down"
        first = f"{needs}, and then " if needs else ""
        return (
            f"{victim} gets at least {failover.after:g} s to return before it is replaced. To replace it sooner, set "
            f"{first}{' and '.join(unset)}."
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
