"""Makes a dump mean on this server what it meant on the release that it was taken of.

This is done by the load and not by the dump, so that it holds for the dumps of every tool and release.
"""

import re
from collections.abc import Iterable, Iterator
from typing import Final

from kingbus_node.dbserver.columns import HIDDEN_PERIOD
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.loading.pieces import INSERT, NAME, DumpPiece, PieceKind, unquote
from kingbus_node.util.sql_syntax import STRING

_ENDS_OF_TIME: Final = {
    "2147483647.999999": rb"'2038-01-1[89] \d\d:\d\d:07\.999999'",
    "4294967295.999999": rb"'2106-02-0[67] \d\d:\d\d:15\.999999'",
}
"""The row_end of a current row in a system-versioned table, before and since MariaDB 11.5: its Unix time, and its
literal in any time zone. A row with the other one counts as history.
"""
_SERVER_VERSION: Final = re.compile(rb"^-- Server version\t(\d+)\.(\d+)\.(.*)", re.MULTILINE)
# These two have no line feed, so that errors name the right line of the dump.
_EARLIER_MYSQL: Final = b"/*!80011 SET default_collation_for_utf8mb4 = utf8mb4_general_ci */;"
_EARLIER_MARIADB: Final = b"/*M!110201 SET character_set_collations = '' */;"


def with_default_collations(pieces: Iterable[DumpPiece]) -> Iterator[DumpPiece]:
    """Add the setting under which a character set without COLLATE has the collation that it had on the dump's server.
    MySQL 8.0 and MariaDB 11.5 changed that of utf8mb4.
    """
    rest = iter(pieces)
    for piece in rest:
        if piece.kind is PieceKind.COMMENT and (found := _SERVER_VERSION.search(piece.text)):
            series = int(found[1]), int(found[2])
            is_mariadb = b"MariaDB" in found[3]
            if series < ((11, 2) if is_mariadb else (8, 0)):
                yield DumpPiece(PieceKind.SETTING, _EARLIER_MARIADB if is_mariadb else _EARLIER_MYSQL)
        yield piece
        if piece.kind is not PieceKind.COMMENT:  # the header has ended
            break
    yield from rest


def read_end_of_time(server: Queries) -> str:
    """Return the Unix time with which a MariaDB server marks a current row. Raises ServerError."""
    earlier, later = _ENDS_OF_TIME
    return later if server.value(f"SELECT FROM_UNIXTIME({later}) IS NOT NULL") == "1" else earlier


def with_current_rows(pieces: Iterable[DumpPiece], end_of_time: str) -> Iterator[DumpPiece]:
    """Give the current rows of system-versioned tables the `end_of_time` of the server that loads them."""
    (foreign,) = (literal for seconds, literal in _ENDS_OF_TIME.items() if seconds != end_of_time)
    own = b"FROM_UNIXTIME(%b)" % end_of_time.encode()
    versioned: dict[tuple[str, str], CreateTable] = {}
    statement = bytearray()  # a long INSERT comes in several pieces
    for piece in pieces:
        name = piece.database, piece.table
        if piece.kind is PieceKind.CREATE_TABLE and b"VERSIONING" in piece.text:
            if (table := CreateTable(piece.text.decode(errors="surrogateescape"), {})).is_versioned:
                versioned[name] = table
        elif piece.kind in (PieceKind.ROWS, PieceKind.OTHER_ROWS) and name in versioned:
            statement += piece.text
            if statement.endswith(b";\n"):
                yield piece._replace(text=_replace_row_ends(bytes(statement), versioned[name], foreign, own))
                statement.clear()
            continue
        if statement:  # the dump is truncated or damaged, which the client will find
            yield piece._replace(kind=PieceKind.UNREAD, text=bytes(statement))
            statement.clear()
        yield piece
    if statement:
        yield DumpPiece(PieceKind.UNREAD, bytes(statement))


def _replace_row_ends(sql: bytes, table: CreateTable, old: bytes, new: bytes) -> bytes:
    """Replace the pattern `old` in an INSERT, but only where it is the value of the period's end."""
    if (head := INSERT.match(sql)) is None:
        return sql
    listed = re.findall(NAME, head["columns"] or b"")
    names = [unquote(name).lower() for name in listed] or [column.name.lower() for column in table.columns]
    row_end = next(column.name.lower() for column in (*table.columns, *HIDDEN_PERIOD) if column.formula == "ROW END")
    if row_end not in names:  # the dump has no history
        return sql
    later_values = rb"(?:,(?:%b|[^,()'])*+){%d}" % (STRING.encode(), len(names) - 1 - names.index(row_end))
    # Within a string, a quotation mark follows a backslash.
    return re.sub(rb"(?<=[,(])%b(?=%b\))" % (old, later_values), new, sql, flags=re.DOTALL)
