"""Lists the steps and statements of a promotion without changing anything."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.server.base import ManagedServer, Script
from kingbus_node.failover.server.connect import SERVER_CLASSES
from kingbus_node.failover.server.status import ServerStatus, Upstream
from kingbus_node.failover.state import Step
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address

_APPLY_SECONDS: Final = 2


def planned_steps(topology: Topology, target: Address, former: Address, lag: float | None) -> list[Step]:
    """Return the steps that would replace `former` with `target`. `lag`: seconds that the log is behind the source.
    A step has a duration only if it can be measured without changing anything.
    """
    started = time.monotonic()
    with topology.connect(target) as server:
        candidate = server.poll()
        check = Step(f"check {target}", round(time.monotonic() - started, 3), str(target))
        started, executed = time.monotonic(), topology.state.executed
        applied = executed is None or server.await_applied(executed, _APPLY_SECONDS)
        apply_seconds = round(time.monotonic() - started, 3) if applied else None
    poll = topology.polls.get(former, LastPoll())
    source = poll.status or candidate

    def rejoin(server: ManagedServer) -> None:
        server.fence()
        server.disable_semi_sync()
        server.replicate(topology.upstream() or Upstream("THIS CLUSTER", 3306, "REPLICATION USER"), "PASSWORD")
        server.unfence()

    old, new = str(former), str(target)
    stop_writes = [
        Step(f"make {old} read-only", None, old, _statements(source, lambda server: server.set_read_only())),
        Step("wait for its last transactions to reach the cluster", lag),
    ]
    promote = [
        Step(f"wait for {new} to apply the whole log", apply_seconds, new),
        Step(f"stop replication on {new}", None, new, _statements(candidate, lambda server: server.stop_replication())),
        Step(f"enable semi-sync on {new}", None, new, _statements(candidate, lambda server: server.enable_semi_sync())),
        Step(f"switch the cluster to {new}", None),
        Step(
            f"reset replication on {new}", None, new, _statements(candidate, lambda server: server.reset_replication())
        ),
        Step(f"make {new} writable", None, new, _statements(candidate, lambda server: server.make_writable())),
    ]
    fence_old = Step(f"fence {old} and make it a replica of the cluster", None, old, _statements(source, rejoin))
    return [check, *promote] if poll.failed else [check, *stop_writes, *promote, fence_old]


def _statements(status: ServerStatus, action: Callable[[ManagedServer], object]) -> list[str]:
    """Return the SQL that `action` would send to a server with the flavor and semi-sync plugin of `status`."""
    script = Script()
    action(SERVER_CLASSES[status.flavor](script, old_plugin=status.old_plugin))
    return script.lines
