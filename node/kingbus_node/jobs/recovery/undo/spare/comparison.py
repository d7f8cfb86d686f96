"""The SQL that finds the rows that a transaction changes in one table of the spare server.

The rows are compared on the server, and only those that differ leave it. They leave as row events of its own binlog,
because only the server can encode every value exactly as the source would have logged it.
"""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from concurrent.futures import wait
from contextlib import suppress
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.row_events import log_whole_rows
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.facts.tables import TableDefinition
from kingbus_node.jobs.recovery.inversion.forms import EXACT_SESSION
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.undo.mistake import Origin
from kingbus_node.jobs.recovery.undo.spare.record import SCHEMA, Difference
from kingbus_node.util.threads import in_thread

_LOCK: Final = "kingbus_undo_comparison"
_TIMEOUT: Final = 7 * 86_400  # seconds; the command's other session notices a lost server
_TICK: Final = 0.2  # seconds
_EXACT_TYPES: Final = (
    "tinyint", "smallint", "mediumint", "int", "bigint", "decimal", "year", "date", "time", "datetime", "timestamp",
)  # fmt: skip
_INDEX: Final = f"{SCHEMA}.lookup"


def end_comparison(spare: DbaSession) -> None:
    """End the connection of a `Workbench`, whose statement outlives a command that is killed."""
    with suppress(ServerError):
        if holder := spare.value(f"SELECT IS_USED_LOCK('{_LOCK}')"):
            spare.run(f"KILL {holder}")


class Workbench:
    """A second session on the spare, for long statements. Methods raise ServerError and OperationError.

    Open it while the server has the settings of a replay, and call `close` once.
    """

    def __init__(self, spare: DbaSession) -> None:
        self._spare = spare
        self.session = session = DbaSession(spare.login, spare.address, job=spare.job)
        if denied := log_whole_rows(session):
            raise OperationError(f"{spare.login.user} may not set {denied} on {spare.address}", Reason.PRIVILEGES)
        session.connection.set_timeout(_TIMEOUT)
        unlimited = "max_statement_time = 0, check_constraint_checks = 0"
        session.run(
            f"SET SESSION sql_log_bin = 0, sql_big_selects = 1, wait_timeout = {_TIMEOUT}",
            f"SET SESSION {unlimited if session.dialect.is_mariadb else 'max_execution_time = 0'}",
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",  # a copy then locks no rows
            EXACT_SESSION,
            f"DO GET_LOCK('{_LOCK}', 0)",
            f"CREATE DATABASE {SCHEMA}",
        )

    def close(self) -> None:
        self.session.close()

    def run(self, statement: str) -> str:
        """Run a statement that the user can interrupt, and return its first value."""
        future = in_thread("kingbus-compare", lambda: self.session.value(statement))
        try:
            while not wait([future], _TICK).done:
                self._spare.tick()
        except BaseException:
            end_comparison(self._spare)
            self.session.connection.interrupt()
            wait([future])
            raise
        return future.result()

    def count(self, table: str) -> int:
        return int(self.run(f"SELECT COUNT(*) FROM {table}"))

    def store(self, table: str, select: str) -> int:
        """Keep the rows of a query in a new table without indexes, and return their number."""
        try:
            self.run(f"CREATE TABLE {table} ENGINE = MyISAM {select}")  # which writes each row only once
        except QueryError:  # the engine is turned off, or lacks a type
            self.run(f"CREATE TABLE {table} ENGINE = InnoDB {select}")
        return self.count(table)

    def log(self, statement: str, server_id: int) -> None:
        """Run a statement with the binlog on, but not under the server's own name: that marks a user's writes, which no
        later load may delete. `server_id`: of a source.
        """
        session = self.session
        if session.dialect.is_mariadb:
            name, own = f"server_id = {min(read_position(session).writers(), default=server_id)}", []
        else:
            name, own = f"gtid_next = '{uuid.uuid4()}:1'", ["SET SESSION gtid_next = AUTOMATIC"]
        session.run("SET SESSION sql_log_bin = 1", f"SET SESSION {name}")
        self.run(statement)
        session.run(*own, "SET SESSION sql_log_bin = 0")


class Comparison:
    """One table around one transaction. In its SQL, ``o`` is a row from before that, and ``n`` one from after it."""

    def __init__(self, bench: Workbench, number: int, origin: Origin, name: TableName, table: TableDefinition) -> None:
        self._bench, self._origin, self._name, self._definition = bench, origin, name, table
        self._table = quote_table(name)
        self._copy, self._old, self._new, self._logged = (
            f"{SCHEMA}.{role}_{number}" for role in ("copy", "old", "new", "logged")
        )
        self._stored = [column for column in table.columns if not column.is_virtual]
        self._plain = [column for column in table.columns if not column.formula]
        named = {column.name.lower(): column for column in self._stored}
        self._index = next((one for one in table.unique_indexes if one.finds_rows and {*one.columns} <= {*named}), None)
        self.key = [] if self._index is None else [named[column] for column in self._index.columns]
        self._rows = self._old_rows = self._new_rows = 0
        # This has the table's columns, also the hidden ones, but neither its triggers nor its foreign keys.
        bench.run(f"CREATE TABLE {self._logged} LIKE {self._table}")

    def keep_rows(self, *, in_place: bool) -> None:
        """Remember the rows before the transaction. `in_place`: the server will not apply it."""
        if in_place:
            self._copy, self._rows = self._table, self._bench.count(self._table)
        else:
            self._rows = self._bench.store(self._copy, f"SELECT {_listed('o', self._stored)} FROM {self._table} o")

    def compare(self, *, is_emptied: bool) -> None:
        """Keep only the rows that differ, after the transaction."""
        rows = 0 if is_emptied else self._bench.count(self._table)
        if not rows:
            self._old, self._old_rows = self._copy, self._rows
            return
        if self.key:
            self._compare_by_key(rows)
        else:
            self._compare_by_values()
        self._bench.run(f"DROP TABLE IF EXISTS {self._copy}, {_INDEX}")

    def _compare_by_key(self, rows: int) -> None:
        bench, table, first = self._bench, self._table, self.key[0].quoted_name
        old, new = (f"SELECT {_listed(row, self._stored)} FROM" for row in "on")
        on_key = "ON " + " AND ".join(f"o.{column.quoted_name} = n.{column.quoted_name}" for column in self.key)
        differs = f"n.{first} IS NULL OR NOT ({' AND '.join(map(_is_same, self._plain))})"
        self._old_rows = bench.store(self._old, f"{old} {self._copy} o LEFT JOIN {table} n {on_key} WHERE {differs}")
        self._new_rows = bench.store(self._new, f"{new} {self._old} o STRAIGHT_JOIN {table} n {on_key}")
        # Only new keys need an index of the old ones, and the counts tell whether there are any.
        if rows != self._rows - self._old_rows + self._new_rows:
            keys = f"SELECT {_listed('o', self.key)} FROM {self._copy} o"
            bench.run(f"CREATE TABLE {_INDEX} (PRIMARY KEY ({self._key_parts()})) ENGINE = InnoDB {keys}")
            added = f"{new} {table} n LEFT JOIN {_INDEX} o {on_key} WHERE o.{first} IS NULL"
            bench.run(f"INSERT INTO {self._new} ({_listed('', self._stored)}) {added}")
            self._new_rows = bench.count(self._new)

    def _key_parts(self) -> str:
        assert self._index is not None
        database, table, index = (quote(str(name)) for name in (*self._name, self._index.name))
        parts = self._bench.session.query(
            f"SELECT COLUMN_NAME, SUB_PART FROM information_schema.STATISTICS WHERE TABLE_SCHEMA = {database} "
            f"AND TABLE_NAME = {table} AND INDEX_NAME = {index} ORDER BY SEQ_IN_INDEX"
        )
        return ", ".join(quote_name(str(column)) + (f"({length})" if length else "") for column, length in parts)

    def _compare_by_values(self) -> None:
        """Keep all copies of each row whose number of copies has changed."""
        digest = _digest(self._plain)
        self._bench.run(
            f"CREATE TABLE {_INDEX} (digest BINARY(32) PRIMARY KEY) ENGINE = InnoDB SELECT digest FROM ("
            f"SELECT {digest} AS digest, -1 AS delta FROM {self._copy} o UNION ALL SELECT {digest}, 1 "
            f"FROM {self._table} o) counted GROUP BY digest HAVING SUM(delta) <> 0"
        )
        select, changed = f"SELECT {_listed('o', self._stored)}", f"STRAIGHT_JOIN {_INDEX} i ON i.digest = {digest}"
        self._old_rows = self._bench.store(self._old, f"{select} FROM {self._copy} o {changed}")
        self._new_rows = self._bench.store(self._new, f"{select} FROM {self._table} o {changed}")

    def log(self) -> Difference:
        """Write the old and then the new rows to the binlog, once the replay has ended. Also raises CannotUndoError."""
        for rows, count in ((self._old, self._old_rows), (self._new, self._new_rows)):
            if count:
                self._log_rows(rows)
        scratch = {self._old, self._new, self._logged} - {self._table}
        self._bench.run(f"DROP TABLE IF EXISTS {', '.join(scratch)}")
        positions = {column.name.lower(): at for at, column in enumerate(self._definition.columns)}
        others = (index for index in self._definition.unique_indexes if index != self._index and all(index.columns))
        return Difference(
            self._origin.name,
            self._name,
            self._definition.columns,
            self._old_rows,
            self._new_rows,
            [positions[column.name.lower()] for column in self.key],
            [[positions[column] for column in index.columns] for index in others],
        )

    def _log_rows(self, rows: str) -> None:
        bench, columns = self._bench, _listed("", self._plain)
        is_computed = self._stored != self._plain
        bench.run(f"TRUNCATE TABLE {self._logged}")
        if is_computed:  # in the zone that its writer most likely had
            bench.run("SET SESSION time_zone = @@GLOBAL.time_zone")
        bench.log(f"INSERT INTO {self._logged} ({columns}) SELECT {columns} FROM {rows}", self._origin.server_id)
        bench.run(EXACT_SESSION)
        checksum = f"SELECT SUM(CRC32({_digest(self._stored)})) FROM"
        if is_computed and bench.run(f"{checksum} {rows} o") != bench.run(f"{checksum} {self._logged} o"):
            reason = f"changed {self._name}, in which a stored column cannot be computed again, as in another time zone"
            raise self._origin.transaction.cannot_undo(Obstacle.GENERATED_COLUMN, reason)


def _listed(row: str, columns: Sequence[TableColumn]) -> str:
    return ", ".join(f"{row}.{column.quoted_name}" if row else column.quoted_name for column in columns)


def _exact(row: str, column: TableColumn) -> str:
    """Return a value in a form for which ``=`` heeds case, trailing spaces and the sign of a zero."""
    value = f"{row}.{column.quoted_name}"
    if column.type in _EXACT_TYPES:
        return value
    if column.type in ("bit", "enum", "set"):
        return f"CAST({value} AS UNSIGNED)"
    return f"SUBSTRING(POINT({value}, 0), 10, 8)" if column.type in ("float", "double") else f"CAST({value} AS BINARY)"


def _is_same(column: TableColumn) -> str:
    same, name = f"{_exact('o', column)} <=> {_exact('n', column)}", column.quoted_name
    return f"{same} AND o.{name} <=> n.{name}" if column.type == "json" else same  # a date prints like a string


def _digest(columns: Sequence[TableColumn]) -> str:
    values = (f"IFNULL(SHA2({_exact('o', column)}, 256), 'N')" for column in columns)
    return f"UNHEX(SHA2(CONCAT({', '.join(values)}), 256))"
