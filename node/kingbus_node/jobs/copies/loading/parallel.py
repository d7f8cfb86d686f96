"""Loads a dump with the rows of its InnoDB tables on several connections, so that the result is that of one.

1. The client program runs every other statement, in order. So only its session has to understand the dump.
2. Before rows go to the connections, the client commits, and reports the settings of its session. They take those.
3. A table's first INSERT runs alone. Its further ones run at the same time, unless their order makes a difference.
4. Meanwhile, the client goes on only with its settings, and with other InnoDB tables that no foreign key ties to any.
   All else, such as a trigger, waits for the connections.
5. A table with more than one INSERT loses its plain indexes, and gets them back after its rows. Sorting builds an index
   with less work than inserting does, and with far less once it outgrows the buffer pool.
"""

import re
from collections.abc import Callable, Collection
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS
from kingbus_node.dbserver.dba.settings import literal
from kingbus_node.dbserver.dba.sql_dump.session import to_bytes
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.jobs.copies.loading.connections import LoadConnections, RunStatement, TableJob
from kingbus_node.jobs.copies.loading.pieces import DumpPiece, PieceKind
from kingbus_node.jobs.copies.loading.runner import LoadingClient
from kingbus_node.jobs.copies.loading.table_plan import TablePlan

_INSERT_SETTINGS: Final = (
    *("character_set_client", "collation_connection", "sql_mode", "old_mode", "time_zone", "lc_time_names"),
    *("foreign_key_checks", "unique_checks", "check_constraint_checks", "innodb_strict_mode", "sql_notes"),
    *("system_versioning_insert_history", "div_precision_increment", "default_week_format"),
    *("sql_require_primary_key", "sql_generate_invisible_primary_key", "restrict_fk_on_non_standard_key"),
)
"""The session variables that decide what an INSERT of literals stores, or whether it or an index is accepted."""
_SET: Final = "SET /*!50700 explicit_defaults_for_timestamp = 1, */ /*M!101001 explicit_defaults_for_timestamp = 1, */"
"""Without that, ALTER TABLE may give a TIMESTAMP a default. Older servers have no such session variable."""
_BY_A_TOOL: Final = re.compile(rb"^(?:-- (?:MySQL|MariaDB) dump |/\*!40101 SET @OLD_CHARACTER_SET_CLIENT=)", re.M)
_READS_UTF8: Final = b"character_set_client = 'utf8"
_INTERRUPTED: Final = (1317, 1927)  # ER_QUERY_INTERRUPTED, and MariaDB's ER_CONNECTION_KILLED
_MIN_ROWS: Final = 16 << 10  # bytes of a table's only INSERT, below which handing it over saves nothing
_LATE_KEYS_FROM: Final = 512 << 10  # bytes of rows


@dataclass(slots=True)
class _OpenTable:
    """The InnoDB table whose rows the dump has reached."""

    name: tuple[str, str]
    plan: TablePlan
    size: int = 0  # bytes of rows so far
    setup: tuple[bytes, ...] = ()  # of its last job; () before the first
    keys: _LateKeys | None = None


class ParallelLoad:
    """One load. Methods raise OperationError."""

    def __init__(
        self,
        client: LoadingClient,
        connections: LoadConnections,
        connect: Callable[[], None],
        variables: Collection[str],
    ) -> None:
        """`connect` adds as many `connections` as it can, and is called at most once. `variables`: the server's."""
        self._client = client
        self._connections = connections
        self._connect: Callable[[], None] | None = connect
        self._names = [name for name in _INSERT_SETTINGS if name in variables]
        self._settings: bytes | None = None  # None while the client may be running something
        self._table: _OpenTable | None = None
        self._is_by_a_tool = False  # other rows may leave out a value that depends on their order, such as their id

    def add(self, piece: DumpPiece) -> None:
        """Run the dump's next piece, perhaps later."""
        kind = piece.kind
        name = (piece.database, piece.table)
        table = self._table
        if kind in (PieceKind.COMMENT, PieceKind.SETTING):
            self._is_by_a_tool = self._is_by_a_tool or _BY_A_TOOL.search(piece.text) is not None
        elif table is not None and table.name == name and kind is PieceKind.LOCK:
            self._leave_out(piece)  # the lock would keep the connections out, and InnoDB cannot disable keys
            return
        elif table is not None and table.name == name and kind in (PieceKind.ROWS, PieceKind.OTHER_ROWS):
            is_handed_over = kind is PieceKind.ROWS and self._hand_over(table, piece)
            table.size += len(piece.text)
            if is_handed_over:
                return
            self._connections.wait(name)  # the client runs these rows itself, after the table's earlier ones
        else:  # the piece is not among the rows of the open table, so those have ended
            self._end_table()
            self._table = self._open_table(piece)
            self._wait_before(piece)
        self._client.run(piece)
        # Any statement may have changed the client's settings, or have left a transaction open.
        if kind is not PieceKind.COMMENT:
            self._settings = None

    def finish(self) -> None:
        """Wait until all has run."""
        self._end_table()
        self._connections.wait()
        self._client.finish()

    def _open_table(self, piece: DumpPiece) -> _OpenTable | None:
        """Return the table that a piece creates, if its rows may go to the further connections."""
        # The database is '' if the dump has had no USE yet.
        if piece.kind is not PieceKind.CREATE_TABLE or piece.database in ("", *SYSTEM_SCHEMAS):
            return None
        plan = TablePlan.of(piece.text)
        return _OpenTable((piece.database, piece.table), plan) if plan.is_innodb and self._is_by_a_tool else None

    def _wait_before(self, piece: DumpPiece) -> None:
        """Wait for the jobs that a statement could interfere with: those of its own table, or else all."""
        # `_table` is set here only if this piece creates an InnoDB table.
        is_unrelated = self._table is not None and not self._table.plan.has_foreign_keys
        is_harmless = piece.kind in (PieceKind.USE, PieceKind.DROP_TABLE) and piece.database not in SYSTEM_SCHEMAS
        if is_unrelated or is_harmless:
            self._connections.wait((piece.database, piece.table))
        else:
            self._connections.wait()

    def _hand_over(self, table: _OpenTable, piece: DumpPiece) -> bool:
        """Give an INSERT to the connections, and return True, unless the client had better run it."""
        if table.size + len(piece.text) < _MIN_ROWS:
            return False
        # The further connections are opened only when the first large table needs them.
        if self._connect is not None:
            self._await_client()  # which needs its connection more
            self._connect()
            self._connect = None
        if not self._connections.count:
            return False
        self._leave_out(piece)
        setup: tuple[bytes, ...] = (self._await_client(), to_bytes(f"USE {quote_name(piece.database)}"))
        # The table has proved to be large, so drop its plain indexes now, and build them after its rows.
        if table.plan.late_keys and table.keys is None and table.size >= _LATE_KEYS_FROM:
            table.keys = _LateKeys(piece.table, table.plan)
            # With the checks on, the server keeps an index that another table's foreign key needs.
            self._connections.submit(TableJob(table.name, (*setup, b"SET foreign_key_checks = 1"), table.keys.drop))
        # `table.setup` is empty for the table's first job. That runs alone, because MariaDB locks an empty table for
        # its first INSERT.
        is_alone = not (table.plan.any_order and table.setup)
        table.setup = setup
        # Text in pure ASCII means the same in latin1 as in UTF-8, and the server parses latin1 faster.
        if table.plan.ascii_setting and _READS_UTF8 in setup[0] and piece.database.isascii() and piece.text.isascii():
            setup += (table.plan.ascii_setting,)
        self._connections.submit(TableJob(table.name, setup, self._client.inserter(piece), len(piece.text), is_alone))
        return True

    def _end_table(self) -> None:
        """Finish the open table, whose rows have all been handed over: queue the building of its indexes."""
        table = self._table
        self._table = None
        if table is None:
            return
        if table.keys is not None:  # a job was queued to drop its plain indexes
            self._await_client()
            self._connections.submit(TableJob(table.name, table.setup, table.keys.add))
        if table.plan.has_foreign_keys:  # creating a parent locks its children
            self._connections.wait(table.name)

    def _await_client(self) -> bytes:
        """Wait until the client has committed all that it was sent. Return a SET statement with its settings."""
        if self._settings is None:
            values = self._client.commit_and_select([f"@@SESSION.{name}" for name in self._names])
            pairs = zip(self._names, values, strict=True)
            self._settings = f"{_SET} {', '.join(f'{name} = {literal(name, value)}' for name, value in pairs)}".encode()
        return self._settings

    def _leave_out(self, piece: DumpPiece) -> None:
        """Tell the client that it does not get a piece, so that its errors still name the right line."""
        self._client.skip_lines(_count_lines(piece.text))


class _LateKeys:
    """The indexes of one table that are built after its rows."""

    def __init__(self, table: str, plan: TablePlan) -> None:
        self._alter = to_bytes(f"ALTER TABLE {quote_name(table)} ")
        self._keys = plan.late_keys
        self._are_dropped = False

    def drop(self, run: RunStatement) -> None:
        try:
            run(self._alter + b"".join(b"DROP KEY %b, " % name for name, _ in self._keys) + b"ALGORITHM = INPLACE")
        except QueryError:
            return  # the server needs one of them, as for an AUTO_INCREMENT column, so all stay
        self._are_dropped = True

    def add(self, run: RunStatement) -> None:
        if not self._are_dropped:
            return
        statement = self._alter + b"".join(b"ADD %b, " % definition for _, definition in self._keys)
        try:
            run(statement + b"ALGORITHM = INPLACE, LOCK = SHARED")
        except QueryError as error:
            if error.code in _INTERRUPTED:
                raise
            run(statement + b"ALGORITHM = COPY")  # sorting needs room in the server's tmpdir, and this does not


def _count_lines(text: bytes) -> int:
    is_one_line = text.find(b"\n") == len(text) - 1  # as most INSERTs are, and `find` is faster than `count`
    return 1 if is_one_line else text.count(b"\n")
