"""Finds the matching transactions in a run of events.

`Scanner._handle` reads one event, and would find everything if it were given them all. For speed, `_interesting` uses
numpy to pass on only the events of a block that can matter.
"""

import functools
import re
from collections.abc import Callable, Generator, Iterable, Iterator
from dataclasses import dataclass, field
from typing import Final

import numpy as np

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement, changed_tables
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.commit_time import CommitTime, application_commit_time
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    GTID_EVENTS,
    HEADER_LENGTH,
    EventFlag,
    EventType,
    Flavor,
    type_name,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import XaPrepare, gtid_text, parse_incident
from kingbus_node.binlog.fragments import Fragments
from kingbus_node.binlog.invert import hides_cascades
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.rows import ROW_EVENTS, RowCounter, read_rows
from kingbus_node.binlog.scan import Bools, Ints, gather
from kingbus_node.binlog.statements import is_begin_or_commit
from kingbus_node.binlog.stream import EventBlock, LargeEvent, Reader, end_position, split_events, unpack_payload
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, TableMap, mapped_name
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName
from kingbus_node.jobs.recovery.search.cascades import Cascade, CascadeFinder
from kingbus_node.jobs.recovery.search.columns import MAX_COMPARED, ColumnFilter, changes_columns
from kingbus_node.jobs.recovery.search.model import Change, Criteria, Gap, IncompleteError, Match, Note, Run
from kingbus_node.jobs.recovery.search.spool import Spool

_TABLE_MAP: Final = int(EventType.TABLE_MAP)
_PAYLOAD: Final = int(EventType.TRANSACTION_PAYLOAD)
_XA_PREPARE: Final = int(EventType.XA_PREPARE)
_INCIDENT: Final = int(EventType.INCIDENT)
_FRAGMENT: Final = int(EventType.PARTIAL_ROW_DATA)
_MARIADB_GTID: Final = int(EventType.MARIADB_GTID)
_GTIDS: Final = frozenset(GTID_EVENTS)
_STATEMENTS: Final = frozenset(STATEMENT_EVENTS)
_E = EventType
_WITHOUT_CHANGES: Final = frozenset((
    _E.FORMAT_DESCRIPTION, _E.START_V3, _E.START_ENCRYPTION, _E.ROTATE, _E.STOP, _E.HEARTBEAT, _E.HEARTBEAT_V2,
    _E.PREVIOUS_GTIDS, _E.GTID_LIST, _E.BINLOG_CHECKPOINT, _E.XID, _E.TRANSACTION_CONTEXT, _E.VIEW_CHANGE,
    _E.ROWS_QUERY, _E.ANNOTATE_ROWS, _E.IGNORABLE, _E.INTVAR, _E.RAND, _E.USER_VAR,
    _E.BEGIN_LOAD_QUERY, _E.APPEND_BLOCK, _E.DELETE_FILE,
))  # fmt: skip
"""The only events that are skipped without a word."""

_SKIP, _GTID, _MAP, _ROWS, _STATEMENT, _OTHER = range(6)
_ID: Final = np.dtype([("id", "<u8")])
_ID_MASK: Final = np.uint64((1 << 48) - 1)
_FEW_EVENTS: Final = 48  # up to this many in a block, a loop is faster than numpy
_CACHED_TABLES: Final = 256
_SUMMARY: Final = 1024  # the characters of a statement that a change keeps
_XA_END: Final = re.compile(rb"XA (COMMIT|ROLLBACK) X'([0-9a-fA-F]*)',X'([0-9a-fA-F]*)',(\d+)")

type Watcher = Callable[[Statement, str, FilePosition], None]
"""Takes a statement, and the name and the start of its transaction."""


@dataclass(slots=True)
class _Table:
    """A table that meets the criteria (`is_wanted`), or whose changes may cascade to one that does."""

    name: TableName
    definition: bytes
    is_wanted: bool
    counter: RowCounter | None = None


@dataclass(slots=True)
class _Transaction:
    """The transaction that is being read, and its matching changes so far."""

    event: bytes  # its GTID event
    position: int
    tables: dict[bytes, _Table] = field(default_factory=dict)  # by table id
    changes: dict[tuple[TableName, ChangeKind, TableName | None], Change] = field(default_factory=dict)
    xid: tuple[str, str, int] | None = None  # if it is an XA PREPARE
    has_gap: bool = False  # one of its events could not be read


class Scanner:
    """Scans runs in the order of the log. A match's events are in `spool` until the next result is requested."""

    def __init__(
        self,
        criteria: Criteria,
        spool: Spool | None,
        watch: Watcher | None = None,
        columns: ColumnFilter | None = None,
        cascades: CascadeFinder | None = None,
    ) -> None:
        """`watch` is shown the statements of all transactions, matching or not. It may miss BEGIN and COMMIT."""
        self.scanned = 0  # bytes
        self.last: FilePosition | None = None  # where the last transaction starts that was read
        self._watch = watch
        self._columns = columns
        self._criteria = criteria
        self._spool = spool
        self._cascades = cascades
        kinds = set(criteria.kinds)
        if cascades is not None and ChangeKind.UPDATE in kinds:
            kinds.add(ChangeKind.DELETE)  # for ON DELETE SET NULL
        self._cascading = () if cascades is None else kinds & {ChangeKind.UPDATE, ChangeKind.DELETE}
        self._skipped = _WITHOUT_CHANGES | {code for code, kind in ROW_EVENTS.items() if kind not in kinds}
        self._roles = np.full(256, _OTHER, np.uint8)
        self._roles[list(GTID_EVENTS)] = _GTID
        self._roles[_TABLE_MAP] = _MAP
        self._roles[list(ROW_EVENTS)] = _ROWS
        self._roles[list(STATEMENT_EVENTS)] = _STATEMENT
        self._roles[list(self._skipped)] = _SKIP
        self._table = functools.lru_cache(_CACHED_TABLES)(self._wanted_table)
        self._wants = functools.lru_cache(16 * _CACHED_TABLES)(criteria.wants_table)
        self._prepared: dict[tuple[str, str, int], str | None] = {}  # open XA transactions; the name of a match
        self._file = ""
        self._flavor = Flavor.MYSQL
        self._trailer: int | None = None  # the bytes of checksum in this run's events; None before its first GTID
        self._txn: _Transaction | None = None
        self._results: list[Gap | Note] = []
        self._fragments = Fragments()
        self._ignored: set[int] = set()  # the unknown types of event that have had their note

    def scan(self, run: Run) -> Iterator[Match | Gap | Note | CommitTime]:
        """Yield the matches of a run. In between, yield the times of the first and last transactions of each block."""
        self._start(run.file)
        position = run.position
        try:
            for item in split_events(run.chunks):
                if isinstance(item, LargeEvent):
                    self._handle_large(item, self._trailer or 0)
                    size = item.size
                else:
                    position = yield from self._scan_block(item, position)
                    size = int(item.bounds[-1])
                position += size
                self.scanned += size
            yield from self._finish()
        except IncompleteError:
            # The run ends within a transaction, which is left out. If that is a fault, the caller gets a gap next.
            pass
        except BinlogError as error:
            yield Gap(f"cannot decode {run.file} after position {position}: {error}")
        finally:
            self._fragments.clear()
        yield from self._take_results()

    def scan_or_pass(self, part: Run | Gap) -> Iterable[Match | Gap | Note | CommitTime]:
        """Return the results of `scan` for a run, and a gap between runs as it is."""
        return self.scan(part) if isinstance(part, Run) else [part]

    def _start(self, file: str) -> None:
        self._file = file
        self._trailer = None
        self._txn = None

    def _scan_block(self, block: EventBlock, position: int) -> Generator[Match | Gap | Note | CommitTime, None, int]:
        """Scan a block that starts at about `position`, and return that position as the events have corrected it."""
        data = block.data
        first = True
        last = None
        for start, end in self._interesting(block, self._trailer):
            if data[start + 4] not in _GTIDS:
                self._handle(data[start : end - (self._trailer or 0)])
                continue
            txn = self._txn
            # A GTID event ends the previous transaction. Most have nothing to report, and skip this call for speed.
            if self._results or self._fragments.is_open or (txn is not None and (txn.changes or txn.xid)):
                yield from self._finish()
            if self._spool is not None:
                self._spool.clear()
            last = data[start:end]
            position = end_position(last, position + end) - end
            self._txn = _Transaction(last, position + start)
            if self._trailer is None:  # a run in the archive need not have the file's header
                self._trailer = CHECKSUM_LENGTH if has_valid_crc(last) else 0
                self._flavor = Flavor.MARIADB if last[4] == _MARIADB_GTID else Flavor.MYSQL
            if first:
                first = False
                yield application_commit_time(last, bool(self._trailer))
        if last is not None and self._txn is not None:
            self.last = FilePosition(self._file, self._txn.position)
            yield application_commit_time(last, bool(self._trailer))
        return position

    def _interesting(self, block: EventBlock, trailer: int | None) -> Iterable[tuple[int, int]]:
        """Return the start and end of each event of a block that `_handle` must see, and of some GTID events."""
        if len(block.bounds) <= _FEW_EVENTS:
            return block.spans()
        bounds = np.asarray(block.bounds, np.int64)
        starts = bounds[:-1]
        ends = bounds[1:]
        roles = self._roles[np.frombuffer(block.data, np.uint8)[starts + 4]]
        gtids = np.flatnonzero(roles == _GTID)
        # This is the run's first block with a GTID event, which shows whether events have checksums.
        if trailer is None:
            has_checksum = any(has_valid_crc(block.data[starts[row] : ends[row]]) for row in gtids[:1])
            trailer = CHECKSUM_LENGTH if has_checksum else 0
        statements = np.flatnonzero(roles == _STATEMENT)
        roles[statements[is_begin_or_commit(block.data, starts[statements], ends[statements] - trailer)]] = _SKIP
        tabled = np.flatnonzero((roles == _MAP) | (roles == _ROWS))
        roles[tabled[~self._of_wanted_tables(block.data, starts[tabled], ends[tabled] - trailer)]] = _SKIP
        # Keep the transactions that still have more than table maps. Also keep the events before the first GTID, which
        # continue an earlier block, and the first and the last transaction, whose times are reported.
        owners = np.cumsum(roles == _GTID)
        kept = np.zeros(len(gtids) + 1, np.bool_)
        kept[owners[roles > _MAP]] = kept[:2] = kept[-1] = True
        rows = np.flatnonzero(kept[owners] & (roles != _SKIP))
        return zip(starts[rows].tolist(), ends[rows].tolist(), strict=True)

    def _of_wanted_tables(self, data: bytes, starts: Ints, ends: Ints) -> Bools:
        """Return which of these TABLE_MAP and row events may belong to a table that meets the criteria."""
        if not self._criteria.tables or not len(starts):
            return np.ones(len(starts), np.bool_)
        if (ends - starts < DEFINITION_AT).any():
            raise BinlogError("expected a table id in each TABLE_MAP and row event")
        ids = gather(data, starts + HEADER_LENGTH, _ID)["id"] & _ID_MASK
        # A server gives an id to only one table while it runs, and a restart begins a new file.
        _, firsts, inverse = np.unique(ids, return_index=True, return_inverse=True)
        # If an id is first seen in a row event, its TABLE_MAP is in an earlier block, so it has to count as wanted.
        wanted = [
            data[start + 4] != _TABLE_MAP or self._table(data[start + DEFINITION_AT : end]) is not None
            for start, end in zip(starts[firsts].tolist(), ends[firsts].tolist(), strict=True)
        ]
        is_wanted: Bools = np.array(wanted, np.bool_)[inverse]
        return is_wanted

    def _wanted_table(self, definition: bytes) -> _Table | None:
        """Return the table of a table map, or None if its changes cannot lead to a match."""
        name = mapped_name(definition)
        is_wanted = self._wants(name)
        is_parent = any(self._caused_by(name, kind) for kind in self._cascading)
        return _Table(name, definition, is_wanted) if is_wanted or is_parent else None

    def _caused_by(self, table: TableName, kind: ChangeKind) -> list[Cascade]:
        return self._cascades.caused_by(table, kind) if self._cascades and kind in self._cascading else []

    def _handle(self, event: bytes) -> None:
        """Take in an event without its checksum, other than a GTID event."""
        code = event[4]
        txn = self._txn
        if code == _INCIDENT:
            reason = parse_incident(_resized(event), False)
            self._results.append(Gap(f"the source could not log some changes, and wrote an incident: {reason}"))
        elif code in self._skipped:
            return
        elif txn is None:  # the event is outside any transaction
            self._report_unknown(event)
        elif code == _TABLE_MAP:
            if table := self._table(event[DEFINITION_AT:]):
                txn.tables[event[TABLE_ID]] = table
        elif code in ROW_EVENTS:
            self._handle_rows(txn, event, len(event), None)
        elif code in _STATEMENTS:
            self._handle_statement(txn, len(event), Reader([event]))
        elif code == _PAYLOAD:
            self._handle_payload(Reader([event]))
        elif code == _FRAGMENT:  # a part of a row event that the server has split
            self._handle_fragment(txn, Reader([event]))
        elif code != _XA_PREPARE:
            self._report_unknown(event)
        elif not (prepare := XaPrepare.parse(_resized(event), False)).one_phase:
            # XA COMMIT ONE PHASE logs the same event, but leaves nothing prepared.
            txn.xid = (prepare.gtrid.hex(), prepare.bqual.hex(), prepare.format_id)

    def _handle_large(self, event: LargeEvent, trailer: int) -> None:
        """Like `_handle`, for an event that is read as a stream. `trailer` is the size of its checksum."""
        code = event.head[4]
        size = event.size - trailer
        reader = Reader(event.reader.chunks(size))
        if code in self._skipped:
            return
        if self._txn is None:
            self._report_unknown(event.head)
        elif code in ROW_EVENTS:
            self._handle_rows(self._txn, event.head, size, reader)
        elif code in _STATEMENTS:
            self._handle_statement(self._txn, size, reader)
        elif code == _PAYLOAD:
            self._handle_payload(reader)
        elif code == _FRAGMENT:
            self._handle_fragment(self._txn, reader)
        else:
            self._report_unknown(event.head)

    def _handle_payload(self, event: Reader) -> None:
        """Take in the events of a compressed transaction, which have no checksums."""
        for item in split_events(unpack_payload(event)):
            if isinstance(item, LargeEvent):
                _refuse_nesting(item.head[4])
                self._handle_large(item, 0)
                continue
            for start, end in self._interesting(item, 0):
                _refuse_nesting(item.data[start + 4])
                self._handle(item.data[start:end])

    def _handle_fragment(self, txn: _Transaction, fragment: Reader) -> None:
        """Collect a fragment of a row event, and take that event in once it is whole."""
        try:
            event = self._fragments.add(fragment, lambda head: head[TABLE_ID] in txn.tables)
        except BinlogError as error:
            self._fragments.clear()
            self._report_gap(f"a fragmented row event that cannot be joined: {error}")
        else:
            if event is not None:  # it is None before the last fragment, and for a table that is not wanted
                self._handle_large(event, 0)

    def _report_unknown(self, head: bytes) -> None:
        """Report an event that is of an unknown type, or outside a transaction.

        It may hide changes, and so is a gap, unless the server has flagged it as ignorable. Such a type gets one note.
        """
        code = head[4]
        if not head[17] & EventFlag.IGNORABLE.value:
            self._report_gap(f"an event that the search cannot read: {type_name(code)}")
        elif code not in self._ignored:
            self._ignored.add(code)
            self._results.append(Note(f"skipped events of {type_name(code)}, which the source marks as ignorable"))

    def _report_gap(self, what: str) -> None:
        """Report the first event of the current transaction that may hide changes."""
        txn = self._txn
        if txn is None:  # the event is outside any transaction, so the gap names only its file
            if (gap := Gap(f"{self._file} has {what}")) not in self._results:
                self._results.append(gap)
        elif not txn.has_gap:
            txn.has_gap = True
            self._results.append(Gap(f"the transaction at {self._file}:{txn.position} has {what}"))

    def _handle_rows(self, txn: _Transaction, event: bytes, size: int, large: Reader | None) -> None:
        """Take in a row event. If it is too large for memory, `large` streams it, and `event` is only its start."""
        table = txn.tables.get(event[TABLE_ID])
        kind = ROW_EVENTS[event[4]]
        if table is None:
            return
        if table.is_wanted and kind in self._criteria.kinds:
            self._count_rows(txn, table, event, size, large)
        for cascade in self._caused_by(table.name, kind):
            is_known = (cascade.table, cascade.kind, table.name) in txn.changes
            if is_known or not hides_cascades(event, self._flavor):
                continue
            if kind is ChangeKind.DELETE or large is not None or self._updates_key(table, event, cascade):
                self._add_cascade(txn, cascade, table.name)

    def _updates_key(self, table: _Table, event: bytes, cascade: Cascade) -> bool:
        """Return whether an event may have changed the columns that a foreign key refers to."""
        assert self._cascades is not None
        try:
            mapped = TableMap.parse(table.definition, self._flavor)
            positions = self._cascades.positions(mapped, cascade)
            rows = read_rows(mapped, Reader([event]), MAX_COMPARED)
            return positions is None or any(changes_columns(row, positions) for row in rows)
        except BinlogError:
            return True

    def _add_cascade(self, txn: _Transaction, cascade: Cascade, parent: TableName) -> None:
        change = Change(cascade.table, cascade.kind, None, note=f"possibly, by a cascade from {parent}", parent=parent)
        txn.changes.setdefault((cascade.table, cascade.kind, parent), change)

    def _count_rows(self, txn: _Transaction, table: _Table, event: bytes, size: int, large: Reader | None) -> None:
        """Count a row event, and keep it in the spool, which exists if the user wants to see the rows."""
        change = self._change(txn, table.name, ROW_EVENTS[event[4]])
        if self._spool is not None:
            key = self._spool.add(table.definition, self._flavor, size, [event] if large is None else large.rest())
            change.kept.append(key)
            if large is not None:  # the spool has used the stream up
                large = self._spool.event(key)[2]
        try:
            counter = table.counter = table.counter or RowCounter(TableMap.parse(table.definition, self._flavor))
            # The column filter is asked only within the range of time.
            if self._columns is None or not self._is_in_range(txn):
                rows = counter.count(event) if large is None else counter.count_stream(large)
            else:
                change.columns = self._columns.positions(counter.table, FilePosition(self._file, txn.position))
                rows = _count_changed(change, counter.table, large or Reader([event]))
        except BinlogError as error:
            change.rows = None
            change.note = f"cannot count the rows: {error}"
        else:
            if change.rows is not None:  # once a number of rows is unknown, it stays so
                change.rows += rows

    def _handle_statement(self, txn: _Transaction, size: int, event: Reader) -> None:
        """Show a statement to the watcher, and add a change with an unknown number of rows for each matching table."""
        key = None
        if self._spool is not None:
            key = self._spool.add(b"", self._flavor, size, event.rest())
            event = self._spool.event(key)[2]
        statement = Statement.read(event)
        if self._watch is not None:
            place = FilePosition(self._file, txn.position)
            self._watch(statement, gtid_text(txn.event, bool(self._trailer)) or str(place), place)
        if ended := _XA_END.match(statement.data):
            self._end_xa(txn, ended, statement)
        for table, kinds in changed_tables(statement):
            for cascade in (cascade for kind in kinds for cascade in self._caused_by(table, kind)):
                self._add_cascade(txn, cascade, table)
            # A statement may make several kinds of change, the likeliest first. It counts as the first that is wanted.
            kind = next((kind for kind in kinds if kind in self._criteria.kinds), None)
            if kind is not None and self._wants(table):
                place = FilePosition(self._file, txn.position)
                # The user has named columns, and this table is known to have none of them.
                if self._columns and self._is_in_range(txn) and not self._columns.may_have(table, place):
                    continue
                change = self._change(txn, table, kind)
                change.rows = None
                change.statement = change.statement or statement.text[:_SUMMARY]
                # A statement that names a table twice is kept only once.
                if key is not None and key not in change.kept[-1:]:
                    change.kept.append(key)

    def _end_xa(self, txn: _Transaction, ended: re.Match[bytes], statement: Statement) -> None:
        """Report the rollback of a match, and the commit of changes that were prepared before the searched range."""
        xid = (ended[2].decode().lower(), ended[3].decode().lower(), int(ended[4]))
        # Its XA PREPARE was read. That has a name only if it was a match.
        if xid in self._prepared:
            if (matched := self._prepared.pop(xid)) and ended[1] == b"ROLLBACK":
                name = gtid_text(txn.event, bool(self._trailer)) or f"{self._file}:{txn.position}"
                self._results.append(Note(f"{matched} was prepared, and then rolled back by {name}", matched))
        elif ended[1] == b"COMMIT" and (kinds := self._criteria.kinds - {ChangeKind.DDL}):
            # Its tables are unknown, so it may match any search for changes of rows. An XA transaction has no DDL.
            change = self._change(txn, ANY_TABLE, max(kinds))
            change.rows = None
            change.statement = statement.text
            change.note = "its changes were prepared before the searched range"

    def _is_in_range(self, txn: _Transaction) -> bool:
        return self._criteria.wants_time(application_commit_time(txn.event, bool(self._trailer)))

    def _change(self, txn: _Transaction, table: TableName, kind: ChangeKind) -> Change:
        """Return the transaction's change of one kind to a table, and add it if it is the first."""
        key = table, kind, None
        return txn.changes.get(key) or txn.changes.setdefault(key, Change(table, kind))

    def _finish(self) -> Iterator[Match | Gap | Note]:
        """End the current transaction. Yield it if it matches, and then the gaps and notes that were found in it."""
        if self._fragments.is_open:
            self._fragments.clear()
            self._report_gap("a fragmented row event without its last fragment")
        txn = self._txn
        self._txn = None
        if txn is not None:
            name = None
            least = max(1, self._criteria.min_rows)
            # An unknown number of rows may reach any minimum. A count is 0 if no row has changed a wanted column.
            changes = [change for change in txn.changes.values() if change.rows is None or change.rows >= least]
            checksum = bool(self._trailer)
            if changes and self._criteria.wants_time(commit := application_commit_time(txn.event, checksum)):
                match = Match(
                    commit, gtid_text(txn.event, checksum), self._file, txn.position, changes, txn.xid is not None
                )
                name = match.name
                yield match
            # Remember a prepared XA transaction for `_end_xa`. One whose changes are outside the range of time is
            # left out, so that its commit is reported.
            if txn.xid is not None and (name or not changes):
                self._prepared[txn.xid] = name
        yield from self._take_results()

    def _take_results(self) -> list[Gap | Note]:
        results = self._results
        self._results = []
        return results


def _count_changed(change: Change, table: TableMap, event: Reader) -> int:
    """Count the updates of `change.columns`, or note that those are unknown."""
    if change.columns is None:
        change.rows = None
        change.note = "cannot tell which columns have changed: the table may have been altered since"
    if not change.columns:  # the columns are unknown, or the table has none of the wanted ones
        return 0
    return sum(changes_columns(row, change.columns) for row in read_rows(table, event, MAX_COMPARED))


def _refuse_nesting(code: int) -> None:
    if code == _PAYLOAD:  # servers do not nest them, and memory would have no bound
        raise BinlogError("expected no TRANSACTION_PAYLOAD event inside another")


def _resized(event: bytes) -> bytes:
    """Return an event whose checksum was cut off, with a size field that says so."""
    return event[:9] + len(event).to_bytes(4, "little") + event[13:]
