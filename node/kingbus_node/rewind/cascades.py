"""Find the foreign keys that change other rows with those of a table. The binlog does not show such changes.

InnoDB's own list of foreign keys is read, because MariaDB's other lists open every table. That list may not tell two
tables or two keys apart. A key then counts for both tables, and for all columns.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final, NamedTuple

from kingbus_node.binlog.invert import MappedTable, RowChange
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote

_ON_DELETE, _ON_UPDATE = 0x1 | 0x2, 0x4 | 0x8  # CASCADE or SET NULL, in the TYPE of InnoDB's foreign keys
_LISTED_LENGTH: Final = 193
"""The characters after which MariaDB's list cuts a name. In a file's name, a Chinese character takes five."""


class Cascade(NamedTuple):
    """A foreign key that changes other rows when a row that it refers to changes."""

    child: str
    positions: Sequence[int]  # of the columns that it refers to; none if they are unknown
    on_delete: bool
    on_update: bool

    def acts_on(self, change: RowChange) -> bool:
        """Return whether the foreign key may have changed rows."""
        if change.before is None or not (self.on_delete if change.after is None else self.on_update):
            return False
        if not self.positions or change.table.absent.intersection(self.positions):
            return True
        before = self._key(change.table, change.before)
        if None in before:  # no row refers to such a key
            return False
        return change.after is None or before != self._key(change.table, change.after)

    def _key(self, table: MappedTable, image: bytes) -> list[bytes | None]:
        values = table.values(image)
        return [values[position] for position in self.positions]


def read_cascades(session: DbaSession, database: str, table: str, columns: Sequence[str]) -> list[Cascade]:
    """Return the foreign keys with actions, in any database, that may refer to a table. Its `columns` are in lower
    case. Raises ServerError.
    """
    if not session.is_mariadb:
        view, refers = "information_schema.INNODB_FOREIGN", f"REF_NAME = {quote(f'{database}/{table}')}"
    elif names := _file_names(session, database, table):
        cut = ", ".join(quote(name[:_LISTED_LENGTH]) for name in names)
        view, refers = "information_schema.INNODB_SYS_FOREIGN", f"LEFT(REF_NAME, {_LISTED_LENGTH}) IN ({cut})"
    else:
        return [Cascade("other tables (InnoDB's catalogue lacks this one)", (), on_delete=True, on_update=True)]
    keys = session.connection.query(
        f"SELECT ID, FOR_NAME, N_COLS, TYPE FROM {view} WHERE {refers} AND TYPE & {_ON_DELETE | _ON_UPDATE}"
    )
    cascades = []
    for key, child, count, flags in keys:
        rows = session.connection.query(f"SELECT REF_COL_NAME FROM {view}_COLS WHERE ID = {quote(str(key))}")
        referenced = [str(column).lower() for (column,) in rows]
        # With a column of another key among them, a NULL there would hide the cascade.
        is_known = len(referenced) == int(count or 0) and set(referenced) <= set(columns)
        positions = list(map(columns.index, referenced)) if is_known else []
        actions, name = int(flags or 0), _table_name(session, str(child))
        cascades.append(Cascade(name, positions, bool(actions & _ON_DELETE), bool(actions & _ON_UPDATE)))
    return cascades


def _file_names(session: DbaSession, database: str, table: str) -> list[str]:
    """Return the names under which MariaDB's InnoDB knows a table: those of its directory and its file."""
    parts = (f"CAST(CONVERT({quote(part)} USING filename) AS BINARY)" for part in (database, table))
    encoded = f"CONVERT(CONCAT_WS('/', {', '.join(parts)}) USING utf8mb4)"
    # A partition's name follows a #. The server appends @@@ to the names of Windows' devices, such as aux.
    rows = session.connection.query(
        "SELECT DISTINCT SUBSTRING_INDEX(NAME, '#', 1) FROM information_schema.INNODB_SYS_TABLES "
        f"WHERE REPLACE(SUBSTRING_INDEX(NAME, '#', 1), '@@@', '') = CONVERT(REPLACE({encoded}, '@@@', '') USING utf8)"
    )
    return [str(name) for (name,) in rows]


def _table_name(session: DbaSession, listed: str) -> str:
    """Return a name in InnoDB's list as a user would write it."""
    parts = listed.split("/", 1)
    if session.is_mariadb:
        decode = "SELECT CONVERT(CAST({} AS BINARY) USING filename)"
        parts = [session.value(decode.format(quote(part))) or part for part in parts]
    return ".".join(parts)
