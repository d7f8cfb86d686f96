"""Table names, the kinds of change to a table, and the patterns with which users select tables."""

import re
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple

_PART: Final = r"`(?:[^`]|``)+`|[^`.]+"
_PATTERN: Final = re.compile(rf"(?:({_PART})\.)?({_PART})")
_COLUMN_PATTERN: Final = re.compile(rf"(?:((?:{_PART})\.(?:{_PART}))\.)?({_PART})")
_NEEDS_QUOTES: Final = re.compile(r"[.`*\s]")


class ChangeKind(StrEnum):
    INSERT = "insert"
    UPDATE = "update"
    DELETE = "delete"
    DDL = "ddl"


class TableName(NamedTuple):
    """A table. Without `table`, it stands for any table of the database; without `database`, of any database."""

    database: str | None
    table: str | None

    def __str__(self) -> str:
        """Return the name as a pattern that matches it."""
        return ".".join(map(_quoted, self))


ANY_TABLE: Final = TableName(None, None)


def _quoted(name: str | None) -> str:
    if name is None:
        return "*"
    return f"`{name.replace('`', '``')}`" if _NEEDS_QUOTES.search(name) else name


@dataclass(frozen=True, slots=True)
class TablePattern:
    """A pattern ``database.table``, in which ``*`` is the only wildcard. In backticks, every character is literal."""

    database: re.Pattern[str]
    table: re.Pattern[str]

    @classmethod
    def parse(cls, text: str, *, ignore_case: bool) -> TablePattern:
        """Parse a pattern. One without a database matches that table in every database. Raises ValueError."""
        database, table = split_pattern(text)
        flags = re.DOTALL | (re.IGNORECASE if ignore_case else re.NOFLAG)
        return cls(re.compile(_regex(database or "*"), flags), re.compile(_regex(table), flags))

    def may_match(self, name: TableName) -> bool:
        """Return whether the table matches, or one of the tables that `name` stands for may."""
        return (name.database is None or bool(self.database.fullmatch(name.database))) and (
            name.table is None or bool(self.table.fullmatch(name.table))
        )


@dataclass(frozen=True, slots=True)
class ColumnPattern:
    """A pattern ``column`` or ``database.table.column``, written like a `TablePattern`. Letter case is ignored."""

    text: str
    table: TablePattern
    column: re.Pattern[str]

    @classmethod
    def parse(cls, text: str) -> ColumnPattern:
        """Raises ValueError."""
        match = _COLUMN_PATTERN.fullmatch(text)
        if match is None:
            raise ValueError(f"{text!r}: expected COLUMN or DATABASE.TABLE.COLUMN. A name with a dot needs backticks")
        table = TablePattern.parse(match[1] or "*", ignore_case=True)
        return cls(text, table, re.compile(_regex(match[2]), re.DOTALL | re.IGNORECASE))

    def __str__(self) -> str:
        return self.text

    def matches(self, table: TableName, column: str) -> bool:
        return bool(self.column.fullmatch(column)) and self.table.may_match(table)


def column_name(table: TableName, column: str) -> str:
    """Return a column's name as a pattern that matches it."""
    return f"{table}.{_quoted(column)}"


def split_pattern(text: str) -> tuple[str | None, str]:
    """Return a pattern's database, if it has one, and its table, both with their backticks. Raises ValueError."""
    match = _PATTERN.fullmatch(text)
    if match is None:
        raise ValueError(
            f"{text!r}: expected DATABASE.TABLE, not a regular expression. The only wildcard is *, and a name that has"
            " a dot needs backticks"
        )
    return match[1], match[2]


def with_database(text: str) -> str:
    """Return a pattern in the form that a filter stores: ``orders`` becomes ``*.orders``. Raises ValueError."""
    database, table = split_pattern(text)
    return f"{database or '*'}.{table}"


def _regex(part: str) -> str:
    if part.startswith("`"):
        return re.escape(part[1:-1].replace("``", "`"))
    return ".*".join(map(re.escape, re.split(r"\*+", part)))
