"""Lists the steps and statements of a promotion without changing anything."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kingbus_node.api.failover import Step
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.executor import RecordingExecutor
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.queries import Queries, Row
from kingbus_node.failover.switching.steps import PROMOTION_STAGES, Stage
from kingbus_node.failover.topology import Topology
from kingbus_node.failover.upstreams import borrowed
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

_APPLY_SECONDS: Final = 2


def planned_steps(topology: Topology, target: Address, former: Address, lag: float | None) -> list[Step]:
    """Return the steps that would replace `former` with `target`. `lag`: seconds that the log is behind the source.
    A step has a duration only if it can be measured without changing anything.
    """
    started = runtime.monotonic()
    with topology.connect(target) as server:
        candidate = server.poll()
        check_seconds = round(runtime.monotonic() - started, 3)
        started = runtime.monotonic()
        executed = topology.state.executed
        applied = executed is None or server.await_applied(executed, _APPLY_SECONDS)
        apply_seconds = round(runtime.monotonic() - started, 3) if applied else None
    seen = topology.observe()
    poll = seen.poll(former)
    source = poll.status or candidate
    placeholder = borrowed(Upstream("THIS CLUSTER", 3306, "REPLICATION USER"))
    upstream = seen.upstream_for(former, source.upstream, has_list=source.has_list) or placeholder
    events = topology.metadata.event_scheduler

    def prepare(server: ManagedServer) -> None:
        server.stop_replication()
        server.rotate_binlog()
        server.enable_semi_sync()

    def stop_writes(server: ManagedServer) -> None:
        server.set_read_only()
        server.fence()

    def make_writable(server: ManagedServer) -> None:
        if candidate.has_lossy_flush:
            server.flush_commits()
        server.make_writable(events=events)

    def rejoin(server: ManagedServer) -> None:
        server.disable_semi_sync()
        server.replicate(upstream, "PASSWORD", lambda: None)
        server.unfence()

    def statements_of(status: PolledServer, action: Callable[[ManagedServer], object]) -> list[str]:
        return recorded_statements(status.dialect, action, old_plugin=status.semi_sync.has_old_names)

    seconds = {Stage.CHECK: check_seconds, Stage.DRAIN: lag, Stage.APPLY: apply_seconds}
    statements = {
        Stage.READ_ONLY: statements_of(source, stop_writes),
        Stage.PREPARE: statements_of(candidate, prepare),
        Stage.RESET: statements_of(candidate, lambda server: server.reset_replication()),
        Stage.WRITABLE: statements_of(candidate, make_writable),
        Stage.REJOIN: statements_of(source, rejoin),
    }
    return [
        stage.step(former, target, seconds.get(stage), statements.get(stage, ()))
        for stage in PROMOTION_STAGES
        if not (poll.failed and stage.switchover_only)
    ]


def recorded_statements(
    dialect: Dialect, action: Callable[[ManagedServer], object], *, old_plugin: bool = False
) -> list[str]:
    """Return the SQL that `action` would send to a server. For `old_plugin`, see `ManagedServer`."""
    statements: list[str] = []
    recorder = RecordingExecutor(_NotAsked(dialect), statements.extend)
    action(managed_server(recorder, ClusterIdentity(), old_plugin=old_plugin))
    return statements


class _NotAsked(Queries):
    """A server whose answers are empty. A real one would describe its state before the earlier steps, or be down."""

    def __init__(self, dialect: Dialect) -> None:
        self.dialect = dialect

    def query(self, sql: str) -> Sequence[Row]:  # noqa: ARG002
        return ()

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:  # noqa: ARG002
        return ()
