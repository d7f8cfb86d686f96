"""Restores what SHOW CREATE TABLE loses. It prints a FLOAT with six digits, and prints text in utf8mb3, with a question
mark for each character or byte that this lacks.
"""

import contextlib
import re
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dba.sql_dump.literals import finish, hex_literal, literal
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession, to_bytes
from kingbus_node.dbserver.dba.sql_dump.tables import Table
from kingbus_node.dbserver.dialect import quote, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.gaps import Gap
from kingbus_node.dbserver.sql_words import Word
from kingbus_node.util.sql_syntax import STRING

_DEFAULT: Final = re.compile(rf"(?<= DEFAULT )(?:{STRING}|-?\d[\d.e+-]*)(?![^ ,\n])", re.DOTALL)
_LOSSY: Final = re.compile("[?\udc80-\udcff]|^x'")  # MySQL 8 prints some bytes of a member with one digit
_FOUR_BYTES: Final = re.compile("[\U00010000-\U0010ffff]")
_SHORT_STRINGS: Final = ("char", "varchar", "binary", "varbinary", "enum", "set")
_LOCK_WAIT: Final = 5  # seconds. DDL that waits for the dump's own lock would keep a second session out for ever

type _Edit = tuple[int, int, str]
"""The start and the end of a part of a statement, and the text to put in its place."""


class ExactDefinitions:
    """Gives tables their exact CREATE TABLE. Methods raise ServerError."""

    def __init__(self, session: DumpSession, connect: Callable[[], DumpSession], on_gap: Callable[[Gap], None]) -> None:
        self._session = session
        self._connect = connect
        self._on_gap = on_gap

    def statement(self, table: Table) -> str:
        text = table.definition.text
        clauses = {clause.column.name: clause for clause in table.definition.clauses}
        edits: list[_Edit] = []
        for column in table.columns:
            edits += self._members(table, column, clauses[column.name].data_type[2:-1:2])
            edits += self._default(table, column, clauses[column.name].default)
        for start, end, exact in reversed(edits):
            text = text[:start] + exact + text[end:]
        if self._session.dialect.has_data_dictionary and "????" in text:
            for expression in self._expressions(table):
                text = text.replace(_FOUR_BYTES.sub("????", expression), expression, 1)
        return text

    def _default(self, table: Table, column: TableColumn, words: Sequence[Word]) -> list[_Edit]:
        found = _DEFAULT.match(table.definition.text, words[0].start) if words else None
        if found is None:
            return []
        default = f"DEFAULT({column.quoted_name})"
        if column.type in ("float", "double"):
            spelled = literal(column, self._session.dialect, default)
        elif column.type in _SHORT_STRINGS and _LOSSY.search(found[0]):
            spelled = hex_literal(default)
        else:
            return []
        exact = finish(to_bytes(self._of_default(table, spelled))).decode()
        return [] if exact in ("", "NULL") else [(*found.span(), exact)]

    def _of_default(self, table: Table, expression: str) -> str:
        """Evaluate an expression with DEFAULT(). As a constant condition, it is evaluated even if there is no row."""
        self._session.query("SET @kingbus_default = NULL")
        self._session.query(f"SELECT 1 FROM {table.full_name} WHERE (@kingbus_default := {expression}) <> '' LIMIT 1")
        return self._session.value("SELECT @kingbus_default")

    def _members(self, table: Table, column: TableColumn, members: Sequence[Word]) -> list[_Edit]:
        if column.type not in ("enum", "set") or not any(map(_LOSSY.search, members)):
            return []
        numbers = [index + 1 if column.type == "enum" else 1 << index for index in range(len(members))]
        known = self._read_members(table, column, numbers)
        exact = [_exact_member(member, known.get(number)) for number, member in zip(numbers, members, strict=True)]
        if unknown := [member for member in exact if _LOSSY.search(member)]:
            text = (
                f"the dump may lack an emoji in the member {unknown[0]} of {table}.{column.quoted_name} (use an "
                "account that may set sql_log_bin and create temporary tables)"
            )
            self._on_gap(Gap(text, table.database, table.name))
        return [(members[0].start, members[-1].end, ",".join(exact))]

    def _read_members(self, table: Table, column: TableColumn, numbers: list[int]) -> dict[int, bytes]:
        """Return the bytes of ENUM or SET members by their numeric values. Only a stored value shows them."""
        if self._session.dialect.is_mariadb:  # it gives a recursive query's column the very type of its first row
            value = "n + 1" if column.type == "enum" else "1 << n"
            rows = self._session.texts(
                f"WITH RECURSIVE kingbus_members (n, v) AS (SELECT 0, {column.quoted_name} FROM (SELECT 1) kingbus_row "
                f"LEFT JOIN {table.full_name} ON FALSE UNION ALL SELECT n + 1, {value} FROM kingbus_members "
                f"WHERE n < {len(numbers)}) SELECT {_number_and_bytes('v')} FROM kingbus_members WHERE n"
            )
        else:
            try:
                rows = self._store_members(table, column, numbers)
            except QueryError:  # the documented privileges do not allow that
                rows = self._session.texts(
                    f"SELECT DISTINCT {_number_and_bytes(column.quoted_name)} FROM {table.full_name}"
                )
                with contextlib.suppress(QueryError):  # it has no default
                    both = f"CONCAT_WS(' ', {_number_and_bytes(f'DEFAULT({column.quoted_name})')})"
                    rows.append(self._of_default(table, both).partition(" ")[::2])
        values = {int(number): bytes.fromhex(data) for number, data in rows if number not in ("", "0")}
        if column.type == "enum":
            return values
        comma = bytes.fromhex(self._session.value(f"SELECT HEX(CONVERT(',' USING {column.charset}))"))
        return {
            bit: member
            for value, data in values.items()
            for bit, member in zip((bit for bit in numbers if value & bit), data.split(comma), strict=False)
        }

    def _store_members(self, table: Table, column: TableColumn, numbers: list[int]) -> list[tuple[str, ...]]:
        copy = f"{quote_name(table.database)}.kingbus_members"
        with contextlib.closing(self._connect()) as session:
            session.query(f"SET SESSION sql_log_bin = 0, lock_wait_timeout = {_LOCK_WAIT}")
            session.query(
                f"CREATE TEMPORARY TABLE {copy} (n INT AUTO_INCREMENT PRIMARY KEY) "
                f"SELECT {column.quoted_name} AS v FROM {table.full_name} LIMIT 0"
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
