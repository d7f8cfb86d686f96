"""The transactions to undo. Their rows are kept in a temporary file, and are handed out in batches, newest first.

The changes of single rows are numbered in the order of the log. Such a number is called a step. A run is the rows of
one event, and a part is the changes of one transaction to one table.
"""

import os
import pickle
import tempfile
from array import array
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import closing
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.commit_time import application_commit_time
from kingbus_node.binlog.constants import FIRST_POSITION, GTID_EVENTS, ChecksumAlgorithm, EventType
from kingbus_node.binlog.invert import MappedTable, RowRun
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.rows import ROW_EVENTS, STATEMENT_END
from kingbus_node.binlog.scan import format_checksum
from kingbus_node.binlog.stream import LargeEvent, end_position
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, mapped_name
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.binlog.wanted import WantedGtids, WantedSet
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import (
    Transaction,
    TransactionReader,
    head_and_size,
    single_events,
)
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.lost_tables import LostTable
from kingbus_node.jobs.recovery.undo.original import OriginalTransaction as OriginalTransaction
from kingbus_node.jobs.recovery.undo.original import StatementShape
from kingbus_node.jobs.recovery.undo.original import TransactionPart as TransactionPart
from kingbus_node.jobs.recovery.undo.original import part_digest as part_digest
from kingbus_node.jobs.recovery.undo.selection import Selection
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

MAX_TRANSACTIONS: Final = 50_000
MAX_EVENT_BYTES: Final = 24 << 20
"""The limits of what is held in memory: a record of each transaction, and several copies of one row."""

_BATCH_BYTES: Final = 16 << 20
_DETOUR: Final = 1 << 20  # bytes of other transactions after which the node is asked where the next one is


class Piece(NamedTuple):
    """Consecutive row changes from one event.

    :ivar row: the number of the first change among those of `part`. Savepoints count in these numbers
    :ivar step: the number of the first change among all that this run has to undo
    :ivar run: the row images
    """

    part: TransactionPart
    row: int
    step: int
    run: RowRun

    @property
    def steps(self) -> range:
        return range(self.step, self.step + self.run.rows)

    def take(self, start: int, end: int) -> Piece:
        """Return the changes from the index `start` up to `end`, as a slice would."""
        return Piece(self.part, self.row + start, self.step + start, self.run.take(slice(start, end)))

    def without(self, steps: Collection[int]) -> Iterator[Piece]:
        """Yield what remains without some steps, newest first."""
        end = self.run.rows
        removed_rows = [step - self.step for step in reversed(self.steps) if step in steps]
        for row in removed_rows:
            if row + 1 < end:
                yield self.take(row + 1, end)
            end = row
        if end:
            yield self.take(0, end)


class Batch(NamedTuple):
    """The changes that one transaction undoes."""

    pieces: Sequence[Piece]  # newest first

    @property
    def steps(self) -> range:
        return range(self.pieces[-1].step, self.pieces[0].steps.stop)

    def without(self, steps: Collection[int]) -> list[Piece]:
        """Return the pieces that remain without some steps, newest first."""
        if not steps:
            return list(self.pieces)
        return [rest for piece in self.pieces for rest in piece.without(steps)]


class Mistake(TransactionReader):
    """The transactions to undo, as far as they have changed selected tables. Call `read` first, and `close` once."""

    def __init__(self, selection: Selection | None = None) -> None:
        super().__init__(MAX_EVENT_BYTES)
        self.originals: list[OriginalTransaction] = []  # in the order of the log, once they are read
        self.maps: dict[MappedTable, int] = {}  # each table map, with its number in the file
        self.largest_row = 0  # bytes
        self.other_tables: set[TableName] = set()  # those that are not selected
        self.left_out: Counter[tuple[TableName, ChangeKind]] = Counter()  # changes that a choice has removed
        self.lost: list[LostTable] = []  # the tables that it has dropped or emptied, as a spare server describes them
        self.savepoints: Sequence[str] = ()  # that each transaction of the undo logs, beside its progress
        self._places: list[FilePosition] = []  # that have yet to be read, the next one last
        self._selection = selection
        self._mapped: dict[bytes, tuple[TableName, set[ChangeKind]]] = {}  # by the open statement, by table id
        self._shapes: dict[StatementShape, StatementShape] = {}  # so that transactions share them
        self._file = tempfile.TemporaryFile(prefix="kingbus-undo-")  # noqa: SIM115
        self._starts: set[FilePosition] = set()  # of the transactions that have been read
        self._tick: Callable[[], None] = lambda: None

    def close(self) -> None:
        self._file.close()

    def read(
        self, log: ClusterLog, gtids: WantedGtids, places: Sequence[FilePosition], tick: Callable[[], None]
    ) -> None:
        """Read the transactions. Raises CannotUndoError if one is missing, BinlogError and OSError."""
        self._tick = tick
        self._read_all(log, gtids, places)
        if self._selection is not None and self._selection.follow_statements(self.originals):
            # Triggers or cascades of selected changes have reached tables whose rows were not kept. So start over.
            places = [original.start for original in self.originals]
            for read in (self.originals, self.transactions, self.maps, self.other_tables, self._starts):
                read.clear()
            self._file.truncate(0)
            self._read_all(log, WantedSet(""), places)
            self._selection.follow_statements(self.originals)
        for part in self.parts:
            # Another run may select only some of these statements, so progress is also recorded for each shape.
            if len(shapes := dict.fromkeys(shape for _, shape in part.statements)) > 1:
                part.shares = [
                    TransactionPart(part.original, part.table, part.rows, part.rows, shape=shape) for shape in shapes
                ]

    def _read_all(self, log: ClusterLog, gtids: WantedGtids, places: Sequence[FilePosition]) -> None:
        """Read the transactions at `places`, and then those with `gtids`, which loses each GTID that is found."""
        self._places = sorted(set(places), key=lambda place: place.order, reverse=True)
        while self._places:
            place = self._places[-1]
            if not log.can_start(place) or not self._read_from(log, place, None):
                raise _missing(f"no transaction starts at {place} in the cluster's binlogs")
        # The text is empty once every GTID has been found.
        while str(gtids):
            first = gtids.first()
            start = log.find(first)
            if start is None or not self._read_from(log, start, gtids):
                raise _missing(f"the cluster's binlogs do not have {first}")
        self.originals.sort(key=lambda original: original.start.order)

    @property
    def parts(self) -> list[TransactionPart]:
        return [part for original in self.originals for part in original.parts.values()]

    @property
    def rows_left(self) -> int:
        """The number of row changes that have yet to be undone."""
        return sum(part.rows_left for part in self.parts)

    def counts(self) -> Counter[tuple[TableName, ChangeKind]]:
        """Return the numbers of changes by table and kind. A part counts in full unless nothing is left of it."""
        counts: Counter[tuple[TableName, ChangeKind]] = Counter()
        for original in self.originals:
            counts.update(
                {key: rows for key, rows in original.transaction.counts.items() if original.parts[key[0]].rows_left}
            )
        return counts

    def savepoint_names(self, progress: Mapping[TransactionPart, int]) -> Iterator[str]:
        """Yield the names that record how many changes of some parts are left."""
        yield from self.savepoints
        for part, left in progress.items():
            yield from part.progress_record(left).names()

    def matches(self, table: TableName, original: OriginalTransaction | None = None) -> bool:
        """Return whether a table is selected in a transaction, or by default in any."""
        return self._selection is None or self._selection.wants(table, original)

    def runs(self, original: OriginalTransaction) -> Iterator[RowRun]:
        """Yield all the changes of a transaction, oldest first."""
        maps = list(self.maps)
        return (self._load(offset, maps)[-1] for offset in original.offsets)

    def drop_events(self, original: OriginalTransaction, tables: Collection[TableName]) -> None:
        """Forget a transaction's refusal and its changes to some tables, whose differences are to follow."""
        transaction = original.transaction
        stored = zip(original.offsets, self.runs(original), strict=True)
        original.offsets = array("Q", [offset for offset, run in stored if run.table.map.name not in tables])
        original.parts = {name: part for name, part in original.parts.items() if name not in tables}
        transaction.maps = {mapped: None for mapped in transaction.maps if mapped.map.name not in tables}
        transaction.counts = Counter({key: rows for key, rows in transaction.counts.items() if key[0] not in tables})
        transaction.refusal = None
        original.is_completed_by_spare = True

    def add_difference(self, original: OriginalTransaction, run: RowRun, columns: Sequence[TableColumn]) -> None:
        """Add changes from a spare server. They precede the logged ones, so that parents return before children."""
        transaction = original.transaction
        name = run.table.map.name
        # The spare server has compared a table that --table or --keep-table leaves out.
        if not self.matches(name, original):
            self.other_tables.add(name)
            return
        transaction.tables[name] = None
        transaction.maps[run.table] = None
        transaction.counts[name, run.kind] += run.rows
        original.offsets.insert(original.offsets_from_spare, self._extend(original, run))
        original.offsets_from_spare += 1
        original.parts[name].columns = columns

    def batches(self, rows: int) -> Iterator[Batch]:
        """Yield the changes that are left, newest first, in batches of at most `rows` changes and about 16 MiB."""
        pieces: list[Piece] = []
        room = rows
        size = 0
        for piece, piece_size in self._pieces():
            end = piece.run.rows
            while end:
                taken = min(room, end)
                pieces.append(piece if taken == piece.run.rows else piece.take(end - taken, end))
                room -= taken
                end -= taken
                size += piece_size * taken // piece.run.rows
                if not room or size >= _BATCH_BYTES:
                    yield Batch(pieces)
                    pieces = []
                    room = rows
                    size = 0
        if pieces:
            yield Batch(pieces)

    def rewrite(self, parts: Collection[TransactionPart], convert: Callable[[TransactionPart, RowRun], RowRun]) -> None:
        """Replace each run of some parts, oldest first, by one with as many changes."""
        maps = list(self.maps)
        for original in self.originals:
            tables = {name for name, part in original.parts.items() if part in parts}
            if not tables:
                continue
            original.transaction.maps = {old: None for old in original.transaction.maps if old.map.name not in tables}
            for index, offset in enumerate(original.offsets):
                row, _, run = self._load(offset, maps)
                if run.table.map.name in tables:
                    run = convert(original.parts[run.table.map.name], run)
                    original.offsets[index] = self._store(row, run)
                    original.transaction.maps[run.table] = None

    def _store(self, row: int, run: RowRun) -> int:
        """Add a run that starts at a row of its part to the file, and return its offset."""
        sizes = [list(map(len, images)) for images in (run.before, run.after) if images]
        self.largest_row = max(self.largest_row, sum(map(max, sizes)))
        offset = self._file.seek(0, os.SEEK_END)
        number = self.maps.setdefault(run.table, len(self.maps))
        pickle.dump((number, row, sum(map(sum, sizes)), run.before, run.after, run.hides_cascades), self._file)
        return offset

    def _load(self, offset: int, maps: Sequence[MappedTable]) -> tuple[int, int, RowRun]:
        """Return the first row of a stored run, about how many bytes it has, and the run."""
        self._file.seek(offset)
        number, row, size, *fields = pickle.load(self._file)  # noqa: S301 - our own file, which has no name
        return row, size, RowRun(maps[number], *fields)

    def _pieces(self) -> Iterator[tuple[Piece, int]]:
        """Yield each event's changes that are left, newest first, and about how many bytes they have."""
        maps = list(self.maps)
        step = self.rows_left
        for original in reversed(self.originals):
            if not any(part.rows_left for part in original.parts.values()):
                continue
            for offset in reversed(original.offsets):
                row, size, run = self._load(offset, maps)
                part = original.parts[run.table.map.name]
                if row >= part.rows_left:
                    continue
                if row + run.rows > part.rows_left:  # an earlier run has stopped within this event
                    run = run.take(slice(part.rows_left - row))
                step -= run.rows
                yield Piece(part, row, step, run), size

    def _read_from(self, log: ClusterLog, start: FilePosition, gtids: WantedGtids | None) -> bool:
        """Read the transaction at `start`, and the wanted ones that follow closely. Return whether it was there.

        The wanted transactions are those with `gtids`, or without that, those that start at `_places`.
        """
        position = start.offset
        detour = 0  # the bytes of other transactions since the last wanted one
        has_checksum = False
        is_copying = False  # the events belong to a wanted transaction
        has_found = False
        with closing(log.read_file(start)) as chunks:
            for event in single_events(chunks):
                head, size = head_and_size(event)
                if head[4] == EventType.FORMAT_DESCRIPTION:
                    has_checksum = format_checksum(head) is ChecksumAlgorithm.CRC32
                    self.add(head)
                    if start.offset != FIRST_POSITION:  # it is from the file's start, and takes no room here
                        continue
                elif head[4] in GTID_EVENTS:
                    position = end_position(head, position + size) - size
                    place = FilePosition(start.file, position)
                    is_wanted = self._take(place) if gtids is None else gtids.take(head, has_checksum)
                    if is_wanted:
                        has_found = True
                        detour = 0
                        is_copying = self._begin(head, place, has_checksum=has_checksum)
                elif is_copying:
                    self.add(event)
                    is_copying = self.is_open
                    if not is_copying:
                        self._end_statement()
                        self.originals[-1].end = start._replace(offset=end_position(head, position + size))
                    self._tick()
                    if not is_copying and not self._may_follow_closely(gtids, start.file, position):
                        break
                elif gtids is None and not has_found:  # no transaction starts at `start`
                    break
                else:
                    detour += size
                    if detour > _DETOUR:
                        break
                position += size
        self.expect_end()
        return has_found

    def _take(self, place: FilePosition) -> bool:
        """Return whether this is the next place to read, and if so count it as read."""
        if not self._places or self._places[-1] != place:
            return False
        self._places.pop()
        return True

    def _may_follow_closely(self, gtids: WantedGtids | None, file: str, position: int) -> bool:
        """Return whether a further wanted transaction may start soon after a position. Any remaining GTID may."""
        if gtids is not None:
            return bool(str(gtids))
        if not self._places:
            return False
        following = self._places[-1]
        return following.file == file and following.offset < position + _DETOUR

    def _begin(self, event: bytes, start: FilePosition, *, has_checksum: bool) -> bool:
        """Begin a transaction with its GTID event. Return False if it was named twice, and has already been read."""
        if start in self._starts:
            return False
        if len(self.originals) == MAX_TRANSACTIONS:
            raise CannotUndoError(
                f"these are more than {MAX_TRANSACTIONS:,} transactions",
                Obstacle.TOO_LARGE,
                advice="Undo them in parts, newest first",
            )
        self._starts.add(start)
        self.add(event)
        transaction = self.transactions[-1]
        committed = application_commit_time(event, has_checksum).time
        has_gtid = bool(transaction.gtid)
        # An anonymous transaction is named by FILE:POSITION.
        transaction.gtid = transaction.gtid or str(start)
        server_id = int.from_bytes(event[5:9], "little")
        self.originals.append(OriginalTransaction(transaction, start, has_gtid, committed, server_id, event))
        return True

    def _wants(self, table: TableName) -> bool:
        """Return whether a table is selected in the open transaction. If not, note it among the other tables."""
        is_wanted = self.matches(table, self.originals[-1])
        # A name without a database stands for a statement that names no table, such as GRANT.
        if not is_wanted and table.database is not None and table not in self.originals[-1].other_tables:
            self.originals[-1].other_tables += (table,)
            self.other_tables.add(table)
        return is_wanted

    def _whole(self, item: bytes | LargeEvent, trailer: int) -> bytes:
        """Return an event's bytes. A row event that is too large to be kept still counts for its statement's shape."""
        event = super()._whole(item, trailer)
        if not event and isinstance(item, LargeEvent) and item.head[4] in ROW_EVENTS:
            self._note_rows(item.head)
        return event

    def _add_content(self, event: bytes) -> None:
        """Take in an event of the open transaction, and note which tables and kinds of change its statement has."""
        super()._add_content(event)
        if event[4] == EventType.TABLE_MAP:
            self._mapped.setdefault(event[TABLE_ID], (mapped_name(event[DEFINITION_AT:]), set()))
        elif event[4] in ROW_EVENTS:
            self._note_rows(event)

    def _add_statement(self, transaction: Transaction, statement: Statement) -> None:
        """Take in an event with SQL text. For DDL or a change in statement format, also note its shape."""
        super()._add_statement(transaction, statement)
        if transaction.statements:  # which BEGIN, COMMIT and SAVEPOINT are not among
            changes = tuple((table, kind) for table, kinds in changed_tables(statement) for kind in kinds)
            self._add_shape(StatementShape(changes, is_text=True))

    def _note_rows(self, head: bytes) -> None:
        """Note the table and the kind of change of a row event for the open statement, and whether that ends here."""
        # No table map has described this table id, so its table is not known.
        if (number := head[TABLE_ID]) not in self._definitions:
            return
        if number not in self._mapped:
            self._mapped[number] = mapped_name(self._definitions[number]), set()
        self._mapped[number][1].add(ROW_EVENTS[head[4]])
        if head[TABLE_ID.stop] & STATEMENT_END:
            self._end_statement()

    def _end_statement(self) -> None:
        """Note the shape of the statement that has ended, and in each of its parts the row before which it ends."""
        changes = tuple((table, kind) for table, kinds in self._mapped.values() for kind in sorted(kinds))
        shape = self._add_shape(StatementShape(changes))
        if changes:
            self._note_unchanged_target(shape)
        self._mapped.clear()
        for table, _ in changes:
            # A table has no part if it is not selected, or if its rows were not kept because of a refusal.
            if part := self.originals[-1].parts.get(table):
                if part.statements and part.statements[-1][1] is shape:  # a series of one shape has one entry
                    part.statements.pop()
                part.statements.append((part.rows, shape))

    def _note_unchanged_target(self, shape: StatementShape) -> None:
        """Note the first table that the statement which has just ended has mapped, if it has no rows for that one."""
        table, kinds = next(iter(self._mapped.values()))
        unchanged = None if kinds else table
        targets = self.originals[-1].unchanged_targets
        # Savepoints tell statements apart only by their shape, so all of one shape must be treated alike.
        if targets.setdefault(shape, unchanged) != unchanged:
            targets[shape] = None

    def _add_shape(self, shape: StatementShape) -> StatementShape:
        """Add a statement's shape to the open transaction, and return the object that all equal shapes share."""
        shape = self._shapes.setdefault(shape, shape)
        original = self.originals[-1]
        if shape.changes and shape not in original.statements:
            original.statements += (shape,)
        return shape

    def _add_xa(self, transaction: Transaction, statement: bytes) -> None:  # noqa: ARG002
        _, verb, xid = statement.split(b" ", 2)
        original = self.originals[-1]
        original.xid = xid
        original.ends_xa = verb in (b"COMMIT", b"ROLLBACK")

    def _keep(self, transaction: Transaction, run: RowRun) -> None:  # noqa: ARG002
        self.originals[-1].offsets.append(self._extend(self.originals[-1], run))

    def _extend(self, original: OriginalTransaction, run: RowRun) -> int:
        """Write the next changes of a part, and return their offset in the file."""
        name = run.table.map.name
        if name not in original.parts:
            original.parts[name] = TransactionPart(original, name)
        part = original.parts[name]
        offset = self._store(part.rows, run)
        part.rows += run.rows
        part.rows_left = part.rows
        return offset


def _missing(problem: str) -> CannotUndoError:
    """Return the refusal for a transaction that the user has named, and that the binlogs do not have."""
    advice = Message("Check it against ", suggest("binlogs search"))
    return CannotUndoError(problem, Obstacle.NOT_IN_BINLOG, advice=advice)
