"""Reads the binlog format of a running cluster's servers, and changes it as a careful DBA would."""

from collections.abc import Sequence

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import wait_caught_up

FORMATS = ("ROW", "MIXED", "STATEMENT")


def read_format(server: Server) -> str:
    return text(server.value("SELECT @@GLOBAL.binlog_format"))


def change_format(source: Server, candidates: Sequence[Server], new: str) -> None:
    """Give all servers a format that lasts across restarts.

    With STATEMENT, an applier of MySQL stops at a row event. So the source takes that format first, and others last.
    """
    if new == "STATEMENT":
        _set_format(source, new)
    for candidate in candidates:
        wait_caught_up(source, candidate)
        candidate.sql("STOP REPLICA SQL_THREAD")
        _set_format(candidate, new)
        candidate.sql("START REPLICA SQL_THREAD")
    if new != "STATEMENT":
        _set_format(source, new)


def _set_format(server: Server, new: str) -> None:
    server.sql(f"SET {'PERSIST' if server.flavor is Flavor.MYSQL else 'GLOBAL'} binlog_format = '{new}'")
    with (server.directory / "my.cnf").open("a") as file:
        file.write(f"binlog_format = {new}\n")
