"""The input, the criteria and the results of a search."""

from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kingbus_node.binlog.commit_time import CommitTime
from kingbus_node.binlog.stream import EventBlock
from kingbus_node.binlog.table_names import ChangeKind, ColumnPattern, TableName, TablePattern
from kingbus_node.util.problems import Text


class Run(NamedTuple):
    """Consecutive events of one binlog file, from the start of a transaction or of the file."""

    file: str
    position: int  # of the first event; the events' own positions correct a small error
    chunks: Iterator[bytes | EventBlock]  # raises IncompleteError; must be read to its end before the next run


class Gap(NamedTuple):
    """A place in the binlogs at which transactions are missing, or cannot be read."""

    reason: Text
    is_placed: bool = True  # it ends before the next transaction; otherwise it may be anywhere in the next run
    is_temporary: bool = False  # another attempt may read it


class IncompleteError(Exception):
    """A run ends within a transaction. If that is a fault, a `Gap` follows."""


@dataclass(frozen=True, slots=True)
class Criteria:
    """The conditions of a search. Times are Unix microseconds."""

    tables: Sequence[TablePattern] = ()  # none: all tables
    kinds: frozenset[ChangeKind] = frozenset(ChangeKind)
    since: int | None = None
    until: int | None = None  # exclusive
    min_rows: int = 0
    columns: Sequence[ColumnPattern] = ()  # only the updates that have changed one; see `columns.ColumnFilter`

    def wants_table(self, name: TableName) -> bool:
        """Return whether a table can match both the patterns of `tables` and those of `columns`, if there are any."""
        if self.columns and not any(pattern.table.may_match(name) for pattern in self.columns):
            return False
        return not self.tables or any(pattern.may_match(name) for pattern in self.tables)

    def wants_time(self, commit: CommitTime) -> bool:
        return (self.since is None or commit.reaches(self.since)) and (self.until is None or commit.time < self.until)


@dataclass(slots=True)
class Change:
    """One transaction's changes of one kind to one table."""

    table: TableName
    kind: ChangeKind
    rows: int | None = 0  # None if the binlog does not tell
    statement: str | None = None  # the start of the first statement, if statements were logged instead of rows
    note: str | None = None  # why `rows` is unknown, if not for that reason
    kept: array[int] = field(default_factory=lambda: array("Q"))  # its events in a `spool.Spool`
    columns: frozenset[int] | None = None  # only the rows count in which one of these has changed
    parent: TableName | None = None  # the change is only possible, by a foreign key's cascade from this table


class Match(NamedTuple):
    """A transaction with changes that meet the criteria."""

    commit: CommitTime
    gtid: str | None
    file: str
    position: int
    changes: Sequence[Change]
    prepared: bool  # it is the XA PREPARE of its changes, and another GTID commits them or rolls them back

    @property
    def name(self) -> str:
        """Its GTID or, if it has none, the FILE:POSITION at which it starts."""
        return self.gtid or f"{self.file}:{self.position}"


class Note(NamedTuple):
    """Something that the user should know about the matches."""

    text: Text
    rolled_back: str = ""  # the name of the match, if the note says that it never took effect
