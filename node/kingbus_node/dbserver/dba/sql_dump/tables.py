"""A table as SHOW CREATE TABLE and SHOW COLUMNS describe it."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.dialect import quote_name

STRING: Final = r"'(?:[^'\\]|''|\\.)*'"
NAME: Final = r"`(?:[^`]|``)*`"

_LINE: Final = re.compile(rf"(?:{STRING}|{NAME}|[^\n])+", re.DOTALL)
_COLUMN: Final = re.compile(rf"  ({NAME}) ")
_ENGINE: Final = re.compile(r" ENGINE=(\w+)")
_WITHOUT_OWN_ROWS: Final = frozenset({"mrg_myisam", "federated", "blackhole", "connect", "oqgraph", "spider", "sphinx"})


@dataclass(frozen=True, slots=True)
class Column:
    name: str  # quoted
    type: str  # such as decimal(9,2) unsigned
    charset: str  # '' if it has none
    is_nullable: bool
    is_generated: bool
    line: int  # its index in `Table.lines`

    @property
    def kind(self) -> str:
        """The first word of the type."""
        return re.split(r"[( ]", self.type, maxsplit=1)[0]


@dataclass(frozen=True, slots=True)
class Table:
    database: str
    name: str
    lines: tuple[str, ...]  # of its CREATE TABLE
    engine: str  # in lower case
    options: str  # those after the columns, without any quoted text
    columns: tuple[Column, ...]  # none if its rows are stored elsewhere

    def __str__(self) -> str:
        return f"{self.database}.{self.name}"

    @property
    def full_name(self) -> str:
        return f"{quote_name(self.database)}.{quote_name(self.name)}"

    @property
    def is_versioned(self) -> bool:
        return " WITH SYSTEM VERSIONING" in self.options

    def keywords(self, column: Column) -> str:
        """Return a column's definition without any quoted text."""
        return _without_quoted(self.lines[column.line])


def read_table(session: DumpSession, database: str, name: str) -> Table:
    """Describe a table or a sequence. Raises ServerError."""
    full_name = f"{quote_name(database)}.{quote_name(name)}"
    lines = tuple(_LINE.findall(session.texts(f"SHOW CREATE TABLE {full_name}")[0][1]))
    options = _without_quoted(next(line for line in lines if line.startswith(")")))
    engine = found[1].lower() if (found := _ENGINE.search(options)) else ""
    if engine in _WITHOUT_OWN_ROWS:
        return Table(database, name, lines, engine, options, ())
    line_of = {found[1]: number for number, line in enumerate(lines) if (found := _COLUMN.match(line))}
    columns = tuple(
        Column(
            name=quote_name(field),
            type=type_,
            charset=collation.partition("_")[0],
            is_nullable=nullable == "YES",
            is_generated=" GENERATED ALWAYS AS " in _without_quoted(lines[line_of[quote_name(field)]]),
            line=line_of[quote_name(field)],
        )
        for field, type_, collation, nullable, *_ in session.texts(f"SHOW FULL COLUMNS FROM {full_name}")
    )
    return Table(database, name, lines, engine, options, columns)


def _without_quoted(text: str) -> str:
    return re.sub(f"{STRING}|{NAME}", "", text, flags=re.DOTALL)
