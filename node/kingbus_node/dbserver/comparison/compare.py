"""The entry points, which choose the comparison by the kind of position."""

from dataclasses import replace

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition, Position
from kingbus_node.dbserver.comparison.base import Comparison, LogGtids
from kingbus_node.dbserver.comparison.mariadb import MariadbComparison
from kingbus_node.dbserver.comparison.mysql import MysqlComparison
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.store.state import LogState


def compare(server: ServerGtids | ExecutedSet, log: LogState | LogGtids | ExecutedSet | None) -> Comparison:
    """Compare a server with the log. A bare set stands for `executed`, without any other fact.

    Raises BinlogError if the two have GTIDs of different flavors.
    """
    if not isinstance(server, ServerGtids):
        server = ServerGtids(server)
    if isinstance(log, LogState):
        log = LogGtids.of(log)
    elif not isinstance(log, LogGtids):
        log = LogGtids(log)
    if server.executed.flavor is Flavor.MARIADB:
        return MariadbComparison(server, log)
    return MysqlComparison(server, log)


def has_reached(position: Position, goal: Position) -> bool:
    """Return whether a server at `position` has all that the log has at `goal`.

    False if the two are of different kinds. File positions must be of the same history.
    """
    if isinstance(position, FilePosition) or isinstance(goal, FilePosition):
        return isinstance(position, FilePosition) and isinstance(goal, FilePosition) and position.reaches(goal)
    return position.flavor is goal.flavor and compare(position, goal).has_reached()


def logged_gtids(server: ServerGtids) -> ExecutedSet:
    """Return all GTIDs whose changes may be visible on a server. MySQL records a GTID only after its commit."""
    return server.executed | server.committing if isinstance(server.executed, GtidSet) else server.executed


def has_committed(replica: ServerGtids, identity: ServerIdentity, goal: ExecutedSet) -> bool:
    """Return whether a snapshot that the replica begins now sees all transactions of `goal`."""
    if not isinstance(replica.executed, GtidSet):
        # MariaDB logs a replicated transaction before its commit, and adds it to gtid_slave_pos afterwards.
        replica = replace(replica, executed=replica.executed.written_by(identity.name))
    return not compare(replica, goal).unapplied()


def new_foreign_gtids(earlier: ServerGtids, replica: ServerGtids, source: ServerGtids) -> ExecutedSet:
    """Return the transactions that a replica has gained since `earlier`, and that a source, read later, lacks."""
    gained = earlier.lacks(logged_gtids(replica)) or earlier.lacks(replica.applied or replica.executed)
    return replace(source, executed=logged_gtids(source)).lacks(gained)
