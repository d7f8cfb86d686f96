"""Restores what SHOW CREATE TABLE loses. It prints a FLOAT with six digits, and prints text in utf8mb3, with a question
mark for each character or byte that this lacks.
"""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Final

from kingbus_node.dbserver.dba.sql_dump.literals import finish, hex_literal, literal
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession, to_bytes
from kingbus_node.dbserver.dba.sql_dump.tables import NAME, STRING, Column, Table
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import QueryError

_DEFAULT: Final = re.compile(rf"  {NAME} (?:{STRING}|[^'])*? DEFAULT ({STRING}|-?\d[\d.e+-]*)(?![^ ,])", re.DOTALL)
_MEMBERS: Final = re.compile(rf"  {NAME} \w+\(((?:x?{STRING},?)+)\)", re.DOTALL)
_MEMBER: Final = re.compile(f"x?{STRING}", re.DOTALL)
_LOSSY: Final = re.compile("[?\udc80-\udcff]|^x'")  # MySQL 8 prints some bytes of a member with one digit
_FOUR_BYTES: Final = re.compile("[\U00010000-\U0010ffff]")
_FOREIGN_KEY_NAME: Final = re.compile(r"(?<=^  CONSTRAINT )`(.*?)`(?= FOREIGN KEY \()", re.DOTALL)
_SHORT_STRINGS: Final = ("char", "varchar", "binary", "varbinary", "enum", "set")
_LOCK_WAIT: Final = 5  # seconds. DDL that waits for the dump's own lock would keep a second session out for ever


class ExactDefinitions:
    """Gives tables their exact CREATE TABLE. Methods raise ServerError."""

    def __init__(self, session: DumpSession, connect: Callable[[], DumpSession], warn: Callable[[str], None]) -> None:
        self._session, self._connect, self._warn = session, connect, warn

    def lines(self, table: Table) -> list[str]:
        lines = [_FOREIGN_KEY_NAME.sub(_quoted_properly, line) for line in table.lines]
        for column in table.columns:
            line = self._with_default(table, column, lines[column.line])
            lines[column.line] = self._with_members(table, column, line) if column.kind in ("enum", "set") else line
        if self._session.dialect.has_data_dictionary and any("????" in line for line in lines):
            for expression in self._expressions(table):
                printed = _FOUR_BYTES.sub("????", expression)
                if at := next((number for number, line in enumerate(lines) if printed in line), None):
                    lines[at] = lines[at].replace(printed, expression, 1)
        return lines

    def _with_default(self, table: Table, column: Column, line: str) -> str:
        found = None if column.is_generated or " DEFAULT " not in line else _DEFAULT.match(line)
        if found is None:
            return line
        default = f"DEFAULT({column.name})"
        if column.kind in ("float", "double"):
            spelled = literal(column, self._session.dialect, default)
        elif column.kind in _SHORT_STRINGS and _LOSSY.search(found[1]):
            spelled = hex_literal(default)
        else:
            return line
        exact = finish(to_bytes(self._of_default(table, spelled))).decode()
        return line if exact in ("", "NULL") else line[: found.start(1)] + exact + line[found.end(1) :]

    def _of_default(self, table: Table, expression: str) -> str:
        """Evaluate an expression with DEFAULT(). As a constant condition, it is evaluated even if there is no row."""
        self._session.query("SET @kingbus_default = NULL")
        self._session.query(f"SELECT 1 FROM {table.full_name} WHERE (@kingbus_default := {expression}) <> '' LIMIT 1")
        return self._session.value("SELECT @kingbus_default")

    def _with_members(self, table: Table, column: Column, line: str) -> str:
        found = _MEMBERS.match(line)
        members: list[str] = _MEMBER.findall(found[1]) if found else []
        if found is None or not any(map(_LOSSY.search, members)):
            return line
        numbers = [index + 1 if column.kind == "enum" else 1 << index for index in range(len(members))]
        known = self._read_members(table, column, numbers)
        exact = [_exact_member(member, known.get(number)) for number, member in zip(numbers, members, strict=True)]
        if unknown := [member for member in exact if _LOSSY.search(member)]:
            self._warn(
                f"The server prints a member of {table}.{column.name} as {unknown[0]}, and no row has it. If that "
                "stands for an emoji, the dump lacks it: use an account that may set sql_log_bin and create "
                "temporary tables."
            )
        return line[: found.start(1)] + ",".join(exact) + line[found.end(1) :]

    def _read_members(self, table: Table, column: Column, numbers: list[int]) -> dict[int, bytes]:
        """Return the bytes of ENUM or SET members by their numeric values. Only a stored value shows them."""
        if self._session.dialect.is_mariadb:  # it gives a recursive query's column the very type of its first row
            value = "n + 1" if column.kind == "enum" else "1 << n"
            rows = self._session.texts(
                f"WITH RECURSIVE kingbus_members (n, v) AS (SELECT 0, {column.name} FROM (SELECT 1) kingbus_row "
                f"LEFT JOIN {table.full_name} ON FALSE UNION ALL SELECT n + 1, {value} FROM kingbus_members "
                f"WHERE n < {len(numbers)}) SELECT {_number_and_bytes('v')} FROM kingbus_members WHERE n"
            )
        else:
            try:
                rows = self._store_members(table, column, numbers)
            except QueryError:  # the documented privileges do not allow that
                rows = self._session.texts(f"SELECT DISTINCT {_number_and_bytes(column.name)} FROM {table.full_name}")
                with contextlib.suppress(QueryError):  # it has no default
                    both = f"CONCAT_WS(' ', {_number_and_bytes(f'DEFAULT({column.name})')})"
                    rows.append(self._of_default(table, both).partition(" ")[::2])
        values = {int(number): bytes.fromhex(data) for number, data in rows if number not in ("", "0")}
        if column.kind == "enum":
            return values
        comma = bytes.fromhex(self._session.value(f"SELECT HEX(CONVERT(',' USING {column.charset or 'binary'}))"))
        return {
            bit: member
            for value, data in values.items()
            for bit, member in zip((bit for bit in numbers if value & bit), data.split(comma), strict=False)
        }

    def _store_members(self, table: Table, column: Column, numbers: list[int]) -> list[tuple[str, ...]]:
        copy = f"{quote_name(table.database)}.kingbus_members"
        with contextlib.closing(self._connect()) as session:
            session.query(f"SET SESSION sql_log_bin = 0, lock_wait_timeout = {_LOCK_WAIT}")
            session.query(
                f"CREATE TEMPORARY TABLE {copy} (n INT AUTO_INCREMENT PRIMARY KEY) "
                f"SELECT {column.name} AS v FROM {table.full_name} LIMIT 0"
            )
            session.query(f"INSERT INTO {copy} (v) VALUES {', '.join(f'({number})' for number in numbers)}")
            return session.texts(f"SELECT {_number_and_bytes('v')} FROM {copy}")

    def _expressions(self, table: Table) -> Iterator[str]:
        """Yield the expressions of columns, indexes and checks that have four-byte characters."""
        where = f"TABLE_SCHEMA = {quote(table.database)} AND TABLE_NAME = {quote(table.name)}"
        columns = (
            "SELECT IF(EXTRA LIKE 'DEFAULT_GENERATED%', COLUMN_DEFAULT, GENERATION_EXPRESSION) "
            f"FROM information_schema.COLUMNS WHERE {where} ORDER BY ORDINAL_POSITION"
        )
        indexes = f"SELECT EXPRESSION FROM information_schema.STATISTICS WHERE {where}"
        checks = (
            "SELECT CHECK_CLAUSE FROM information_schema.CHECK_CONSTRAINTS JOIN information_schema.TABLE_CONSTRAINTS "
            f"USING (CONSTRAINT_SCHEMA, CONSTRAINT_NAME) WHERE {where} ORDER BY CONSTRAINT_NAME"
        )
        for query in (columns, indexes, checks):
            for (stored,) in self._session.texts(query):
                # The catalogue has each byte as a character, and is escaped once more.
                with contextlib.suppress(UnicodeError):
                    expression = re.sub(r"\\([\\'])", r"\1", to_bytes(stored).decode().encode("latin-1").decode())
                    if _FOUR_BYTES.search(expression):
                        yield expression


def _exact_member(printed: str, data: bytes | None) -> str:
    if data is not None and _LOSSY.search(printed):
        return f"X'{data.hex()}'"
    is_invalid = printed.startswith("x") and len(printed) % 2 == 0
    return "'?'" if is_invalid else printed


def _number_and_bytes(value: str) -> str:
    return f"CAST({value} AS UNSIGNED), HEX(CAST({value} AS BINARY))"


def _quoted_properly(name: re.Match[str]) -> str:
    """Return a foreign key's name as SQL. MariaDB 10.11 does not escape the backticks in it."""
    return name[0] if re.fullmatch(NAME, name[0]) else quote_name(name[1])
