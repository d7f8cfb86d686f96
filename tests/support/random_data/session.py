"""A connection that returns values as the bytes that the server sent.

Table rows are read with prepared statements. Their protocol carries floating-point numbers as they are stored, where
the text protocol rounds them (MySQL's source documentation, "Binary Protocol Resultset").
"""

import struct
from typing import Self

import pymysql
from pymysql.constants import COMMAND, FIELD_TYPE
from pymysql.protocol import FieldDescriptorPacket, MysqlPacket

from kingbus_node.demo.servers.instance import Server

RawRow = tuple[bytes | None, ...]

_FIRST_CLIENT_ERROR = 2000
_LAST_CLIENT_ERROR = 2999
_FIXED_SIZES = {
    FIELD_TYPE.TINY: 1,
    FIELD_TYPE.SHORT: 2,
    FIELD_TYPE.YEAR: 2,
    FIELD_TYPE.INT24: 4,
    FIELD_TYPE.LONG: 4,
    FIELD_TYPE.FLOAT: 4,
    FIELD_TYPE.LONGLONG: 8,
    FIELD_TYPE.DOUBLE: 8,
}


def quote_name(*parts: str) -> str:
    """Return a quoted identifier, which is qualified if it has several parts."""
    return ".".join("`" + part.replace("`", "``") + "`" for part in parts)


def quote_text(text: str) -> str:
    """Return a string literal that is valid with and without NO_BACKSLASH_ESCAPES."""
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def is_refusal(error: pymysql.MySQLError) -> bool:
    """Return whether the server refused a statement, as opposed to losing the connection."""
    code = error.args[0]
    return code > 0 and not _FIRST_CLIENT_ERROR <= code <= _LAST_CLIENT_ERROR


class RawSession:
    """A session of root, with the same settings on every server."""

    def __init__(self, server: Server, *, logged: bool) -> None:
        self._connection = pymysql.connect(
            host="127.0.0.1", port=server.port, user="root", autocommit=True, charset="utf8mb4", use_unicode=False,
            conv={}, read_timeout=300, ssl_disabled=True,
        )  # fmt: skip
        self.run("SET sql_mode = 'ALLOW_INVALID_DATES'")  # without it, a CSV table with such a date reads as crashed
        self.run(f"SET time_zone = '+00:00', character_set_results = NULL, sql_log_bin = {logged:d}")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def run(self, statement: str) -> int:
        """Run a statement, and return the number of rows that it changed."""
        with self._connection.cursor() as cursor:
            return cursor.execute(statement)

    def records(self, statement: str) -> list[dict[str, bytes | None]]:
        """Return the rows in the text protocol, keyed by the column's name in upper case."""
        with self._connection.cursor() as cursor:
            cursor.execute(statement)
            names = [column[0].upper() for column in cursor.description]
            return [dict(zip(names, row, strict=True)) for row in cursor.fetchall()]

    def texts(self, statement: str) -> list[tuple[str, ...]]:
        """Return the rows as text. NULL becomes ''."""
        return [tuple((value or b"").decode() for value in row.values()) for row in self.records(statement)]

    def stored_rows(self, statement: str) -> list[RawRow]:
        """Return the rows in the binary protocol."""
        connection = self._connection
        connection._execute_command(COMMAND.COM_STMT_PREPARE, statement)
        (handle,) = struct.unpack_from("<I", connection._read_packet().get_all_data(), 1)
        while not connection._read_packet().is_eof_packet():
            pass
        try:
            connection._execute_command(COMMAND.COM_STMT_EXECUTE, struct.pack("<IBI", handle, 0, 1))
            count = connection._read_packet().read_length_encoded_integer()
            types = [connection._read_packet(FieldDescriptorPacket).type_code for _ in range(count)]
            connection._read_packet()  # ends the columns
            rows = []
            while not (packet := connection._read_packet()).is_eof_packet():
                rows.append(_split_row(packet, types))
            return rows
        finally:
            connection._execute_command(COMMAND.COM_STMT_CLOSE, struct.pack("<I", handle))


def _split_row(packet: MysqlPacket, types: list[int]) -> RawRow:
    packet.advance(1)
    nulls = int.from_bytes(packet.read((len(types) + 9) // 8), "little") >> 2
    values: list[bytes | None] = []
    for number, kind in enumerate(types):
        if nulls >> number & 1:
            values.append(None)
        elif kind in _FIXED_SIZES:
            values.append(packet.read(_FIXED_SIZES[kind]))
        else:
            values.append(packet.read_length_coded_string())
    return tuple(values)
