"""The end of a server's binlog, and its binlog filters."""

import contextlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.queries import Queries

_FILTERS: Final = ("Binlog_Do_DB", "Binlog_Ignore_DB")


@dataclass(frozen=True, slots=True)
class BinlogStatus:
    end: FilePosition
    filters: Mapping[str, str]  # by the option's name, such as binlog_do_db; they change only on a restart


def read_binlog_status(server: Queries) -> BinlogStatus | None:
    """Return None if the server writes no binlog. On MariaDB this hangs while commits wait for an acknowledgement."""
    for row in server.table(server.dialect.show_binlog_status):
        filters = {name.lower(): value for name in _FILTERS if (value := row[name])}
        return BinlogStatus(FilePosition(row["File"] or "", int(row["Position"] or 0)), filters)
    return None


def check_may_list_binlogs(server: Queries) -> None:
    """Raise Refused if the account lacks `Dialect.binlog_monitor_privilege`."""
    if not server.dialect.is_mariadb:
        server.query("SHOW BINARY LOGS")
        return
    # MariaDB blocks statements about existing binlogs while its commits wait for a semi-sync replica.
    with contextlib.suppress(QueryError):
        server.query("SHOW BINLOG EVENTS IN 'no such file'")
