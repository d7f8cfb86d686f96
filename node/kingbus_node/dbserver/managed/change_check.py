"""Tells with one query whether a replica's state has changed. A whole poll takes over twenty."""

from typing import Final

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.managed.polling import read_polled_variables
from kingbus_node.dbserver.markers import JOURNAL_SCHEMA, PROVISION_LOCK, Mark
from kingbus_node.dbserver.queries import Queries

_STATE: Final = (
    f"IS_USED_LOCK('{PROVISION_LOCK}')",
    (
        "(SELECT COUNT(*) FROM information_schema.SCHEMATA "
        f"WHERE SCHEMA_NAME IN ({', '.join(map(quote, (JOURNAL_SCHEMA, *Mark)))}))"
    ),
    # A channel's source, filters and delay change only while a thread is stopped, and that returns with a higher id.
    (
        "(SELECT CONCAT_WS(' ', COUNT(*), SUM(ID), SUM(STATE LIKE '%connect%')) FROM information_schema.PROCESSLIST "
        "WHERE USER = 'system user' OR COMMAND LIKE 'Binlog Dump%')"
    ),
)


class ChangeCheck:
    """Watches the polled variables, the marks of commands and the replication threads. Methods raise ServerError."""

    def __init__(self, server: Queries) -> None:
        variables = (f"@@GLOBAL.{name}" for name in read_polled_variables(server))
        values = ", ".join(f"IFNULL(HEX({value}), '-')" for value in (*variables, *_STATE))
        self._server = server
        self._query = f"SELECT CONCAT_WS(',', {values})"
        self._first = server.required_value(self._query)

    def has_changed(self) -> bool:
        """Return whether any of them differs from when this object was created."""
        return self._server.required_value(self._query) != self._first
