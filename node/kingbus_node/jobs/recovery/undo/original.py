"""One transaction of a mistake, and its changes to each table."""

from __future__ import annotations

import hashlib
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple, TypeAlias

from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.records import WHOLE

_OF_DIFFERENCE: Final = 10**18  # added to the number in a savepoint; stored

TableKind: TypeAlias = tuple[TableName, ChangeKind]


class StatementShape(NamedTuple):
    """The tables that a statement has changed, and how. Statements of the same shape are selected together."""

    changes: tuple[TableKind, ...]  # in the order of its table maps
    is_text: bool = False  # it was logged in statement format, so the tables of its triggers are missing

    def __str__(self) -> str:
        """Return the text whose digest savepoints store."""
        return ",".join(sorted(f"{table} {kind}" for table, kind in self.changes))


@dataclass(slots=True, eq=False)
class OriginalTransaction:
    """A named transaction, and its place in the cluster's binlogs."""

    transaction: Transaction
    start: FilePosition
    has_gtid: bool
    committed: int  # Unix microseconds
    server_id: int
    event: bytes = b""  # its first
    end: FilePosition | None = None
    xid: bytes = b""  # as XA statements spell it
    ends_xa: bool = False  # it is the XA COMMIT or XA ROLLBACK of another one
    parts: dict[TableName, TransactionPart] = field(default_factory=dict)
    records: array[int] = field(default_factory=lambda: array("Q"))  # the offsets of its events in the file
    differences: int = 0  # how many of those, from the first, are from a spare server
    other_tables: tuple[TableName, ...] = ()  # that it has changed, and that are not selected
    statements: tuple[StatementShape, ...] = ()  # each shape once
    is_completed_by_spare: bool = False  # a spare server has given all that its events lack

    @property
    def name(self) -> str:
        """Its GTID, or else FILE:POSITION."""
        return self.transaction.gtid


@dataclass(slots=True, eq=False)
class TransactionPart:
    """The changes of one transaction to one table. The first `left` of them have yet to be undone."""

    original: OriginalTransaction
    table: TableName
    rows: int = 0
    rows_left: int = 0
    columns: Sequence[TableColumn] | None = None  # as the table had them then, if a spare server has shown that
    sources: tuple[int | None, ...] = ()  # after a migration, the old position of each present column that has one
    has_other_numbering: bool = False  # an earlier run has numbered the changes in the other way
    scope: int = WHOLE  # what this run undoes of it; see `records`
    rows_left_by_scope: dict[int, int] = field(default_factory=dict)  # what earlier runs have left of narrower scopes
    statements: list[tuple[int, StatementShape]] = field(default_factory=list)  # each with the row before which it ends
    selected: Mapping[StatementShape, frozenset[ChangeKind]] | None = None  # None if all its changes are
    shape: StatementShape | None = None  # if this stands only for the changes by such statements
    shares: Sequence[
        TransactionPart
    ] = ()  # one for each shape, if it has several. They hold the progress that differs by shape

    @property
    def is_partly_undone(self) -> bool:
        """Whether an earlier run has undone only some of its types, columns or statements."""
        return bool(self.rows_left_by_scope) or any(
            share.rows_left_by_scope or share.rows_left < share.rows for share in self.shares
        )

    @property
    def may_split_updates(self) -> bool:
        """Whether a delete and an insert may be one update, in which a spare server has found no common key."""
        transaction = self.original.transaction
        has_both = all(transaction.counts[self.table, kind] for kind in (ChangeKind.INSERT, ChangeKind.DELETE))
        only_replaces = transaction.kinds == {(ChangeKind.INSERT,), (ChangeKind.DELETE,)}
        return self.columns is not None and has_both and not only_replaces

    def to_record(self, left: int) -> int:
        """Return the number for a savepoint. A difference has other changes than the binlog, in another order."""
        return left if self.columns is None else left + _OF_DIFFERENCE

    def take_record(self, number: int, scope: int = WHOLE) -> None:
        """Take account of a savepoint's number."""
        is_of_difference, left = divmod(number, _OF_DIFFERENCE)
        if is_of_difference == (self.columns is not None) or (is_of_difference and not left):
            if scope == WHOLE:
                self.rows_left = min(self.rows_left, left)
            else:
                self.rows_left_by_scope[scope] = min(self.rows_left_by_scope.get(scope, left), left)
        else:
            self.has_other_numbering = True

    @property
    def digest(self) -> str:
        return part_digest(f"{self.original.name} {self.shape}" if self.shape else self.original.name, self.table)


def part_digest(transaction: str, table: TableName) -> str:
    return hashlib.sha256("\0".join((transaction, *map(str, table))).encode()).hexdigest()[:24]
