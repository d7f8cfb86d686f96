"""Lists the steps and statements of a promotion without changing anything."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from kingbus_node.failover.monitor import LastPoll
from kingbus_node.failover.server.base import ManagedServer, Script
from kingbus_node.failover.server.connect import SERVERS
from kingbus_node.failover.server.status import ServerStatus, Upstream
from kingbus_node.failover.state import Step
from kingbus_node.failover.topology import Servers
from kingbus_node.util.addresses import Address

_APPLY_SECONDS: Final = 2


def planned_steps(servers: Servers, target: Address, former: Address, lag: float | None) -> list[Step]:
    """Return the steps that would replace `former` with `target`. `lag`: seconds that the log is behind the source.
    A step has a duration only if it can be measured without changing anything.
    """
    started = time.monotonic()
    with servers.connect(target) as server:
        candidate = server.poll()
        checking = Step(f"check {target}", round(time.monotonic() - started, 3), str(target))
        started, executed = time.monotonic(), servers.state.executed
        applied = executed is None or server.await_applied(executed, _APPLY_SECONDS)
        apply_seconds = round(time.monotonic() - started, 3) if applied else None
    poll = servers.polls.get(former, LastPoll())
    source = poll.status or candidate

    def rejoin(server: ManagedServer) -> None:
        server.shut()
        server.demand_nothing()
        server.replicate(servers.upstream() or Upstream("THIS CLUSTER", 3306, "REPLICATION USER"), "PASSWORD")
        server.let_read()

    old, new = str(former), str(target)
    closing = [
        Step(f"make {old} read-only", None, old, _statements(source, lambda server: server.refuse_writes())),
        Step("wait for its last transactions to reach the cluster", lag),
    ]
    promoting = [
        Step(f"wait for {new} to apply the whole log", apply_seconds, new),
        Step(
            f"stop replication on {new}", None, new, _statements(candidate, lambda server: server.pause_replication())
        ),
        Step(
            f"enable semi-sync on {new}",
            None,
            new,
            _statements(candidate, lambda server: server.demand_acknowledgements()),
        ),
        Step(f"switch the cluster to {new}", None),
        Step(f"reset replication on {new}", None, new, _statements(candidate, lambda server: server.end_replication())),
        Step(f"make {new} writable", None, new, _statements(candidate, lambda server: server.open())),
    ]
    joining = Step(f"fence {old} and make it a replica of the cluster", None, old, _statements(source, rejoin))
    return [checking, *promoting] if poll.failed else [checking, *closing, *promoting, joining]


def _statements(status: ServerStatus, action: Callable[[ManagedServer], object]) -> list[str]:
    """Return the statements that `action` would send to a server like this one."""
    script = Script()
    action(SERVERS[status.flavor](script, old_plugin=status.old_plugin))
    return script.lines
