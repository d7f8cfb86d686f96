"""Reads and sets the GTIDs after which a server would start to replicate. Functions raise ServerError."""

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.executor import Executor
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.queries import Queries


def read_position(server: Queries) -> ExecutedSet:
    """Return the GTIDs after which replication would start."""
    name = "gtid_slave_pos" if server.dialect.is_mariadb else "gtid_executed"
    return executed_from_json(server.dialect.flavor, server.value(f"SELECT @@GLOBAL.{name}"))


def reset_gtids(server: Executor, position: ExecutedSet | str | None = None) -> None:
    """Delete the server's binlogs and GTIDs, and then give it `position`."""
    dialect = server.dialect
    if not dialect.is_mariadb or read_variable(server, "log_bin") == "1":
        server.run(dialect.reset_binlogs)
    if position is not None or (dialect.is_mariadb and read_position(server)):
        server.run(f"SET GLOBAL {dialect.position_variable} = '{position or ''}'")


def anonymous_binlog(server: Queries) -> str:
    """Return a MySQL server's binlog with transactions that have no GTID, and follow all that have one; or ''."""
    if not server.dialect.has_gtid_mode or read_variable(server, "log_bin") != "1":
        return ""
    # A change of gtid_mode starts a new file, so the event after a file's two header events stands for all.
    for name, _ in reversed(read_binlog_files(server)):
        for event in server.table(f"SHOW BINLOG EVENTS IN {quote(name)} LIMIT 2, 1"):
            if event["Event_type"] not in ("Rotate", "Stop"):
                return name if event["Event_type"] == "Anonymous_Gtid" else ""
    return ""
