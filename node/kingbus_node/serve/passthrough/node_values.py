"""Put the node's identity, file names and privileges into statements for the source, and into the source's results."""

import contextlib
from typing import Final

from kingbus_node.serve.passthrough.connection_ids import merge_process_lists
from kingbus_node.serve.passthrough.grants import merge_grants
from kingbus_node.serve.passthrough.positions import Positions
from kingbus_node.serve.passthrough.relay_connection import RelayConnection, RelayedResult
from kingbus_node.serve.passthrough.scan import NODE_VARIABLES
from kingbus_node.serve.passthrough.statements import Kind
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.serve.sql.lexer import Grammar, TokenKind, tokenize
from kingbus_node.serve.sql.privileges import check
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.errors import ErrorCode, MySQLError, error
from kingbus_node.wire.resultset import ColumnType, ResultSet, Value

_NODE_STATUS: Final = frozenset(
    ("ssl_cipher", "ssl_version", "compression", "compression_algorithm", "compression_level")
)
"""Status variables that describe the client's connection to the node."""


class NodeValues:
    """Rewrites one pass-through session's statements and results, so that they describe the node and not the source."""

    def __init__(self, sql: SqlSession, upstream: RelayConnection, reader: LogReader, grammar: Grammar) -> None:
        self._sql = sql
        self._upstream = upstream
        self._grammar = grammar
        self.positions = Positions(reader, upstream)

    def evaluate(self, expression: str) -> str | None:
        """Return SQL to substitute for `expression`, or None to leave it unchanged. This is a `statements.Evaluate`."""
        if expression.upper().startswith("BINLOG_GTID_POS"):
            if not self._grammar.mariadb:
                return None
            name = next(token for token in tokenize(expression, self._grammar) if token.kind is TokenKind.STRING)
            source_name = self.positions.source_names.get(name.value)
            if source_name is not None:  # the log may not have reached that position yet
                return expression[: name.start] + _literal(source_name.encode()) + expression[name.end :]
        result = self._query_node(b"SELECT " + expression.encode("utf-8", "surrogateescape") + b" LIMIT 1")
        value = next(iter(result.rows))[0]
        if value is not None and result.columns[0].type in (ColumnType.LONG, ColumnType.LONGLONG):
            return f"CAST({int(value)} AS UNSIGNED)"
        if value is not None and result.columns[0].type is ColumnType.DOUBLE:
            return f"ROUND({value.decode()}e0, 6)"  # a server prints such a variable with six decimals
        return _literal(value)

    def position_query(self, statement: bytes) -> bytes:
        """Return the statement to run at the source for the client's SHOW MASTER STATUS. Raises `MySQLError`.

        On MariaDB, the privilege for it also reads the binlog, so a filtered user's account lacks it. The node then
        asks with its own account, and the session selects the answer, which so gets its character set and status flags.
        """
        info = self._sql.info
        if info.tables is None or not self._grammar.mariadb:
            return statement
        check(info.privileges, "BINARY LOG STATUS", mariadb=True)
        columns = []
        for name, value in self.positions.source_status().items():
            literal = f"CAST({int(value or 0)} AS UNSIGNED)" if name == "Position" else _literal((value or "").encode())
            columns.append(f"{literal} AS `{name}`")
        return f"SELECT {', '.join(columns)} LIMIT 1".encode()

    def edit(self, kind: Kind, result: RelayedResult, statement: bytes | None) -> None:
        """Put the node's values into the source's `result` of a SHOW. `statement` is its text, or None if prepared."""
        if result.rows and b"\0" in (result.rows[0][0] or b""):
            text = (
                "Kingbus cannot put its values into a result in UCS-2, UTF-16 or UTF-32. Change character_set_results"
            )
            raise error(ErrorCode.NOT_SUPPORTED_YET, text)
        match kind:
            case Kind.POSITION:
                for row in result.rows:
                    row[:2] = self._translate(row[0], row[1])
            case Kind.VARIABLES:
                self._replace_rows(result, statement, b"SHOW VARIABLES", NODE_VARIABLES)
            case Kind.STATUS:
                self._replace_rows(result, statement, b"SHOW STATUS", _NODE_STATUS)
                self._translate_snapshot(result)
            case Kind.PROCESSES:
                assert statement is not None  # it cannot be prepared
                at_node = [list(row) for row in self._query_node(statement).rows]
                result.rows = merge_process_lists(result.rows, at_node, self._sql.node.processes())
            case _:
                info = self._sql.info
                at_source = [row[0] or b"" for row in result.rows]
                merged = merge_grants(at_source, info.privileges, info.tables, mariadb=self._grammar.mariadb)
                result.rows = [[line] for line in merged]

    def _query_node(self, statement: bytes) -> ResultSet:
        result = self._sql.execute(statement)
        assert isinstance(result, ResultSet)
        return result

    def _translate(self, name: Value, position: Value) -> tuple[bytes, bytes]:
        served, offset = self.positions.translate((name or b"").decode("utf-8", "replace"), int(position or 0))
        return served.encode(), b"%d" % offset

    def _translate_snapshot(self, result: RelayedResult) -> None:
        """Translate MariaDB's Binlog_snapshot_file and _position rows in place. `result` may have only one of them."""
        rows = {(row[0] or b"").lower(): row for row in result.rows}
        names = b"binlog_snapshot_file", b"binlog_snapshot_position"
        if not any(name in rows for name in names):
            return
        if all(name in rows for name in names):
            pair = [rows[name] for name in names]
        else:
            pair = self._upstream.fetch("SHOW STATUS LIKE 'binlog_snapshot_%'")
        for name, value in zip(names, self._translate(pair[0][1], pair[1][1]), strict=True):
            if name in rows:
                rows[name][1] = value

    def _replace_rows(
        self, result: RelayedResult, statement: bytes | None, unfiltered: bytes, names: frozenset[str]
    ) -> None:
        """Replace the source's rows for the variables in `names` with the node's. `unfiltered` is the bare SHOW."""

        def name_of(row: list[Value]) -> str:
            return (row[0] or b"").decode("ascii", "replace").lower()

        own = None
        if statement is not None:  # this also finds names that only a node has
            with contextlib.suppress(MySQLError):  # a WHERE clause that only the source understands
                own = [list(row) for row in self._query_node(statement).rows]
        if own is None:
            wanted = set(map(name_of, result.rows))
            own = [row for row in map(list, self._query_node(unfiltered).rows) if name_of(row) in wanted]
        kept = [row for row in result.rows if name_of(row) not in names]
        result.rows = sorted([*kept, *(row for row in own if name_of(row) in names)], key=name_of)


def _literal(value: Value) -> str:
    """Return `value` as a SQL literal that means the same in every sql_mode."""
    return "NULL" if value is None else f"_utf8mb4 X'{value.hex()}'"
