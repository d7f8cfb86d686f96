"""One transaction of a mistake, and its changes to each table."""

import hashlib
from array import array
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.records import WHOLE, Numbering, ProgressRecord

type TableKind = tuple[TableName, ChangeKind]
"""A table and a kind of change to it."""


class StatementShape(NamedTuple):
    """The tables that a statement has changed, and how. Statements of the same shape are selected together."""

    changes: tuple[TableKind, ...]  # in the order of its table maps
    is_text: bool = False  # it was logged in statement format, so the tables of its triggers are missing

    def __str__(self) -> str:
        """Return the text whose digest savepoints store."""
        return ",".join(sorted(f"{table} {kind}" for table, kind in self.changes))


@dataclass(slots=True, eq=False)
class OriginalTransaction:
    """A transaction that is to be undone, and its place in the cluster's binlogs.

    :ivar transaction: what its events say: its tables and numbers of rows, and why they may not be enough for an undo
    :ivar committed: its commit time, in Unix microseconds
    :ivar event: its first event, which identifies it even if it has no GTID
    :ivar xid: the name of an XA transaction, as XA statements spell it
    :ivar ends_xa: it is the XA COMMIT or XA ROLLBACK of another transaction
    :ivar parts: its changes to each selected table
    :ivar offsets: where the mistake's temporary file has the rows of each of its events, oldest first
    :ivar offsets_from_spare: how many of those, from the first, are from a spare server
    :ivar other_tables: the tables that it has changed, and that are not selected
    :ivar statements: the shapes of its statements, each once
    :ivar unchanged_targets: for each of those shapes, the table that its statements have mapped first without changing
        it, as an UPDATE does that sets the present values. None unless that is the same table for all of them
    :ivar is_completed_by_spare: a spare server has given all the changes that its events lack
    """

    transaction: Transaction
    start: FilePosition
    has_gtid: bool
    committed: int
    server_id: int
    event: bytes = b""
    end: FilePosition | None = None
    xid: bytes = b""
    ends_xa: bool = False
    parts: dict[TableName, TransactionPart] = field(default_factory=dict)
    offsets: array[int] = field(default_factory=lambda: array("Q"))
    offsets_from_spare: int = 0
    other_tables: tuple[TableName, ...] = ()
    statements: tuple[StatementShape, ...] = ()
    unchanged_targets: dict[StatementShape, TableName | None] = field(default_factory=dict)
    is_completed_by_spare: bool = False

    @property
    def name(self) -> str:
        """Its GTID, or else FILE:POSITION."""
        return self.transaction.gtid


@dataclass(slots=True, eq=False)
class TransactionPart:
    """The changes of one transaction to one table. An undo records its progress for each such part.

    :ivar rows: the number of its row changes
    :ivar rows_left: how many of them, from the first, have yet to be undone. An undo begins with the last
    :ivar columns: the table's columns at that time, if the changes are from a spare server; otherwise None
    :ivar sources: after a migration, the old position of each present column; None for an added one
    :ivar has_other_numbering: a savepoint of an earlier run has another `Numbering`, and so could not be used
    :ivar scope: the kinds of change and the columns that this run undoes, as the bits that `records` describes
    :ivar rows_left_by_scope: like `rows_left`, for each narrower scope that an earlier run has worked on
    :ivar statements: the shapes of its statements in order, each with the number of the row before which it ends
    :ivar selected: for each shape, the kinds of change that --table and --type select; None if they select all
    :ivar shape: set if this stands only for the changes by statements of that shape
    :ivar shares: such a part for each shape, if there are several. They hold the progress that differs by shape
    """

    original: OriginalTransaction
    table: TableName
    rows: int = 0
    rows_left: int = 0
    columns: Sequence[TableColumn] | None = None
    sources: tuple[int | None, ...] = ()
    has_other_numbering: bool = False
    scope: int = WHOLE
    rows_left_by_scope: dict[int, int] = field(default_factory=dict)
    statements: list[tuple[int, StatementShape]] = field(default_factory=list)
    selected: Mapping[StatementShape, frozenset[ChangeKind]] | None = None
    shape: StatementShape | None = None
    shares: Sequence[TransactionPart] = ()

    @property
    def is_from_spare(self) -> bool:
        """Whether its changes are the difference that a spare server has found, instead of the binlog's row events."""
        return self.columns is not None

    @property
    def numbering(self) -> Numbering:
        return Numbering.SPARE if self.is_from_spare else Numbering.BINLOG

    @property
    def is_partly_undone(self) -> bool:
        """Whether an earlier run has undone only some of its types, columns or statements."""
        if self.rows_left_by_scope:
            return True
        return any(share.rows_left_by_scope or share.rows_left < share.rows for share in self.shares)

    @property
    def may_split_updates(self) -> bool:
        """Whether a delete and an insert may be one update, in which a spare server has found no common key."""
        transaction = self.original.transaction
        has_both = all(transaction.counts[self.table, kind] for kind in (ChangeKind.INSERT, ChangeKind.DELETE))
        # A transaction that has logged only inserts and deletes has updated no row.
        only_replaces = transaction.kinds == {(ChangeKind.INSERT,), (ChangeKind.DELETE,)}
        return self.is_from_spare and has_both and not only_replaces

    def progress_record(self, rows_left: int) -> ProgressRecord:
        """Return the record which says that only the first `rows_left` of its changes are left."""
        return ProgressRecord(self.digest, rows_left, self.scope, self.numbering)

    def take_record(self, record: ProgressRecord) -> None:
        """Lower the number of changes that are left to that in the savepoint of an earlier run."""
        # A spare server's changes cover all that the binlog has, so with none of them left the numbering is irrelevant.
        is_finished_from_spare = record.numbering is not Numbering.BINLOG and not record.rows_left
        if record.numbering is not self.numbering and not is_finished_from_spare:
            self.has_other_numbering = True
        elif record.scope == WHOLE:
            self.rows_left = min(self.rows_left, record.rows_left)
        else:
            known = self.rows_left_by_scope.get(record.scope, record.rows_left)
            self.rows_left_by_scope[record.scope] = min(known, record.rows_left)

    @property
    def digest(self) -> str:
        """Its name in savepoints."""
        transaction = f"{self.original.name} {self.shape}" if self.shape else self.original.name
        return part_digest(transaction, self.table)


def part_digest(transaction: str, table: TableName) -> str:
    """Return the name that savepoints store for a transaction's changes to a table. It must never change."""
    return hashlib.sha256("\0".join((transaction, *map(str, table))).encode()).hexdigest()[:24]
