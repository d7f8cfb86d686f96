"""The entry points, which choose the comparison by the kind of position."""

from __future__ import annotations

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition, Position
from kingbus_node.dbserver.comparison.base import Comparison, LogGtids
from kingbus_node.dbserver.comparison.mariadb import MariadbComparison
from kingbus_node.dbserver.comparison.mysql import MysqlComparison
from kingbus_node.dbserver.facts.gtids import ServerGtids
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
