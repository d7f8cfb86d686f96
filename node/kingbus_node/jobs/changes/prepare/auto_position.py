"""Makes a candidate that reads the cluster by file and position go by GTID, as a promotion needs."""

from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.copies.attach import await_position
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.follow import position_goal
from kingbus_node.util.problems import Message

_CONNECT_TIMEOUT: Final = 30.0


def can_switch(server: ServerPlan, cluster: ClusterView) -> bool:
    """Return whether this is a MySQL replica whose one channel, the default one, reads the cluster by position."""
    if not server.dialect.has_gtid_mode or len(server.channels) != 1 or server.is_delayed:
        return False
    (channel,) = server.channels
    is_ours = channel.source.name == cluster.name_for(server.dialect)
    return is_ours and channel.is_working and not channel.name and not channel.by_gtid


def switch(server: ServerPlan, cluster: ClusterView) -> None:
    """Turn auto-position on, or add to the server's work why not. Raises OperationError and ServerError."""
    session = server.session
    channel = ReplicaChannel(server.session, default=True)
    session.observer.step(f"Let {server.address} replicate by GTID")
    # With auto-position, it would apply these transactions a second time. A dry run skips this check.
    if missing := session.after_changes(lambda: _missing_gtids(server, cluster)):
        server.todo.append(
            Message(
                f"has replicated past {missing} without counting these GTIDs as executed, so it cannot use "
                "auto-position. Run ",
                cluster.rebuild_command(server.address),
            )
        )
        return
    channel.use_auto_position()

    def is_working() -> bool:
        status = channel.status()
        if status is not None and not status.receiving:  # its node may have been a moment behind with the gtid_mode
            channel.start()
        return status is not None and status.is_working

    if not session.wait_for_changes(is_working, _CONNECT_TIMEOUT):
        server.todo.append("does not replicate with auto-position: see SHOW REPLICA STATUS there")


def _missing_gtids(server: ServerPlan, cluster: ClusterView) -> ExecutedSet:
    """Let the server catch up, and return the GTIDs that it would then ask for a second time."""
    cluster.refresh()
    state = cluster.state
    await_position(server.session, position_goal(state))
    return compare(read_position(server.session), state).unapplied()
