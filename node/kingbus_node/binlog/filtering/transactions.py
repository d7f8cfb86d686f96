"""Rewrite a transaction for a user with a table filter or `uncompress_events`.

A transaction is read twice. `Rewriter.plan` judges all its events, so that a dump stops before it and never within it.
`Rewriter.events` then yields what to send. The result depends only on the log and the `Options`, so every node sends
the same, and a client can resume in the middle.

With a filter:

1. A compressed transaction is unpacked first.
2. A row event is sent if its table is allowed, and so are the allowed table maps before it. STMT_END_F moves to the
   statement's last row event that is sent.
3. A statement is judged by `statements`. Its user variables, seeds and LOAD DATA blocks are sent only with it.
4. The GTID, BEGIN, COMMIT, savepoints and XA statements are always sent. Statement texts beside row events never are.
5. A hidden statement that is a transaction by itself becomes an empty transaction.
6. An XA transaction without changes becomes an empty transaction too: MySQL refuses to prepare it, and MariaDB rolls it
   back. The caller must then do the same to its XA COMMIT or XA ROLLBACK.
7. An unknown event is hidden if it is marked as ignorable. Otherwise the transaction cannot be filtered.
8. Nor can it be if it may have written to an allowed table through a hidden MERGE table: see `merge_tables`.
"""

import functools
import math
import re
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field
from enum import Enum, IntEnum, auto
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, GTID_EVENTS, HEADER_LENGTH, EventFlag, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError, UnfilterableError
from kingbus_node.binlog.event import gtid_text
from kingbus_node.binlog.filtering.events import (
    FLAGS_AT,
    UNCOMPRESSED_TYPES,
    Event,
    Placed,
    content_of,
    empty_transaction,
    filler,
    head_of,
    is_standalone,
    payload_events,
    prepared_xa_id,
    size_of,
    uncompressed,
    with_end_position,
    with_statement_end,
    with_text,
    without_key_checks,
)
from kingbus_node.binlog.filtering.merge_tables import MergeWatch
from kingbus_node.binlog.filtering.statements import judge_statement
from kingbus_node.binlog.filtering.tables import AllowedTables, TableFilter
from kingbus_node.binlog.filtering.withheld import Earlier, Withheld
from kingbus_node.binlog.rows import ROW_EVENTS, STATEMENT_END
from kingbus_node.binlog.statements import QUERY_HEADER
from kingbus_node.binlog.stream import MAX_BUFFERED
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, mapped_name

type Source = Callable[[], Iterable[Event]]
"""Returns the stored events of one transaction, each time that it is called."""


class Role(IntEnum):
    """The part that an event type plays in filtering."""

    UNKNOWN = auto()
    GTID = auto()
    FILE = auto()  # belongs to no transaction, and holds no data
    COMMIT = auto()
    STATEMENT = auto()
    CONTEXT = auto()  # for the next statement
    MAP = auto()
    ROWS = auto()
    HIDDEN = auto()


_E = EventType
_TYPES: Final[dict[Role, Iterable[int]]] = {
    Role.GTID: GTID_EVENTS,
    Role.FILE: (
        _E.FORMAT_DESCRIPTION, _E.ROTATE, _E.STOP, _E.PREVIOUS_GTIDS, _E.GTID_LIST, _E.BINLOG_CHECKPOINT,
        _E.START_ENCRYPTION, _E.INCIDENT,
    ),
    Role.COMMIT: (_E.XID, _E.XA_PREPARE),
    Role.STATEMENT: STATEMENT_EVENTS,
    Role.CONTEXT: (_E.INTVAR, _E.RAND, _E.USER_VAR, _E.BEGIN_LOAD_QUERY, _E.APPEND_BLOCK),
    Role.MAP: (_E.TABLE_MAP,),
    Role.ROWS: ROW_EVENTS,
    Role.HIDDEN: (
        _E.ROWS_QUERY, _E.ANNOTATE_ROWS, _E.IGNORABLE, _E.DELETE_FILE, _E.VIEW_CHANGE, _E.TRANSACTION_CONTEXT,
    ),
}  # fmt: skip
ROLES: Final = tuple(
    next((role for role, types in _TYPES.items() if code in types), Role.UNKNOWN) for code in range(256)
)
"""The role of each event type."""

_CONTROL: Final = re.compile(
    rb"BEGIN|COMMIT|ROLLBACK|(?:SAVEPOINT|ROLLBACK TO) .{1,400}"
    rb"|XA (START|END|COMMIT|ROLLBACK) (X'\w*',X'\w*',-?\d+)(?: ONE PHASE)?",
    re.DOTALL,
)
_GENERATED_CREATE: Final = re.compile(rb"CREATE (?:OR REPLACE )?TABLE [^\n]+ \(\n  ")
_UTF8MB4: Final = 45  # a collation
_HIDE, _SEND, _END_STATEMENT, _REPLACE = range(4)
_QUERY, _PAYLOAD, _ANNOTATE = map(int, (_E.QUERY, _E.TRANSACTION_PAYLOAD, _E.ANNOTATE_ROWS))
_TEXT_AT: Final = HEADER_LENGTH + QUERY_HEADER + 1  # after the status variables and the schema
_CACHED_NAMES: Final = 4096


class Fill(Enum):
    """The replacement that a client gets for a hidden event."""

    NOTHING = auto()
    SAME_SIZE = auto()
    """A filler of the same size. mysqlbinlog, and a MySQL replica that connects by position, count bytes.
    In an unpacked transaction, this is `SAME_COUNT`.
    """
    SAME_COUNT = auto()
    """A small filler, if an allowed event follows. Debezium resumes within a transaction by counting its events, and
    would skip rows if a narrower filter had left fewer.
    """


@dataclass(frozen=True, slots=True)
class Options:
    """All that decides how a dump's transactions are rewritten."""

    flavor: Flavor
    tables: TableFilter | None
    ignore_case: bool = False
    uncompress: bool = False
    fill: Fill = Fill.NOTHING
    omit_annotations: bool = False  # the client did not ask for them
    may_grow: bool = True  # False for a replica that connects by position


class NoSuchPlaceError(Exception):
    """A dump starts within a transaction, at a position where none of its rewritten events starts."""


@dataclass(slots=True)
class Plan:
    """The decision for each event of a transaction."""

    source: Source
    start: int
    checksum: bool
    end: int = 0
    size: int = 0  # of its events, once they are unpacked
    gtid: Placed | None = None
    empty: bool = False  # it is replaced by an empty transaction
    prepares: bytes | None = None  # the id of the XA transaction that it starts
    completes: bytes | None = None  # or of the one that it commits or rolls back
    unpacked: bool = False  # it was a TRANSACTION_PAYLOAD
    has_longer_event: bool = False  # than the stored one, with the same end
    verdicts: bytearray = field(default_factory=bytearray)
    last_change: int = -1  # the number of the last row event or statement to send
    texts: dict[int, str | bytes] = field(default_factory=dict)  # for the events that get another statement, by number
    cached: list[Placed] | None = None  # the events, if they are small enough to keep for the second reading

    @property
    def gtid_text(self) -> str | None:
        return None if self.gtid is None else gtid_text(head_of(self.gtid[1]), self.checksum)


def starts_transaction(code: int) -> bool:
    """Return whether an event type ends the transaction before it. An event between transactions counts as one."""
    return ROLES[code] in (Role.GTID, Role.FILE)


def control_statement(event: Event, checksum: bool) -> re.Match[bytes] | None:
    """Match a QUERY event in which the server delimits a transaction. The groups are an XA statement's verb and id."""
    if not isinstance(event, bytes) or event[4] != _QUERY or len(event) < _TEXT_AT:
        return None
    at = _TEXT_AT + event[HEADER_LENGTH + 8] + int.from_bytes(event[_TEXT_AT - 3 : _TEXT_AT - 1], "little")
    return _CONTROL.fullmatch(event, at, len(event) - (CHECKSUM_LENGTH if checksum else 0))


def _log_not_at_hand() -> Withheld:
    raise UnfilterableError("depends on earlier transactions")


class Rewriter:
    """Rewrites transactions as its `Options` say. It keeps no state, so dumps share it. Thread-safe."""

    def __init__(self, options: Options) -> None:
        self.options = options
        tables = options.tables
        self.allowed = allowed = None if tables is None else AllowedTables(tables, ignore_case=options.ignore_case)
        self._allows_name = functools.lru_cache(_CACHED_NAMES)(
            lambda name: allowed is None or allowed.allows(mapped_name(name))
        )

    def allows_map(self, event: bytes) -> bool:
        """Return whether the table of a TABLE_MAP event is allowed. Raises BinlogError."""
        try:
            table_at = DEFINITION_AT + event[DEFINITION_AT] + 2
            return self._allows_name(event[DEFINITION_AT : table_at + event[table_at] + 2])
        except IndexError:
            raise BinlogError("expected a table's name in a TABLE_MAP event, found its end") from None

    def may_show(self, event: bytes, checksum: bool) -> bool:
        """Return whether an event may be described to the user, judged by itself. Rows are never described."""
        role = ROLES[event[4]]
        if self.allowed is None or role in (Role.GTID, Role.FILE, Role.COMMIT, Role.ROWS):
            return True
        try:
            if role is not Role.STATEMENT:
                return role is Role.MAP and self.allows_map(event)
            statement = Statement.read(content_of(event, checksum))
            return bool(control_statement(event, checksum)) or judge_statement(statement, self.allowed) is True
        except UnfilterableError, BinlogError:
            return False

    def plan(
        self, source: Source, start: int, checksum: bool, limit: float = math.inf, earlier: Earlier = _log_not_at_hand
    ) -> Plan:
        """Judge the transaction at position `start`. Only one with a view, a trigger or a rename calls `earlier`.

        Raises `UnfilterableError`, also as soon as it expands to more than `limit` bytes, or BinlogError.
        """
        plan = Plan(source, start, checksum)
        judge = None if self.allowed is None else _Judge(self, self.allowed, plan, earlier)
        cached: list[Placed] | None = []
        for placed in self._ordinary_events(plan):
            event = placed[1]
            plan.size += size_of(event)
            if plan.size > limit:
                raise UnfilterableError("is too large")
            if judge is not None:
                judge.add(placed)
            if not isinstance(event, bytes):
                for _ in event.reader.rest():  # find out now if it does not expand to its declared size
                    pass
            if cached is not None:
                cached.append(placed)
                cached = cached if plan.size <= MAX_BUFFERED else None
        plan.cached = cached
        if judge is not None:
            judge.finish()
        return plan

    def events(self, plan: Plan, *, is_first: bool = False) -> Iterator[Event]:
        """Yield the events to send. `is_first`: the dump starts with this transaction. Raises BinlogError."""
        return (event for _, event in self._places(plan, is_first) if event is not None)

    def events_from(self, plan: Plan, position: int, *, is_stored: bool) -> Iterator[Event]:
        """Yield the events for a dump that starts at `position`. `is_stored`: an event of the source starts there."""
        must_match = not is_stored or (plan.empty and self.options.fill is Fill.SAME_SIZE)
        for at, event in self._places(plan, is_first=True):
            if at >= position:
                if must_match and at != position:
                    break
                must_match = False
                if event is not None:
                    yield event
        if must_match:
            raise NoSuchPlaceError

    def _ordinary_events(self, plan: Plan) -> Iterator[Placed]:
        """Yield the transaction's events, unpacked as far as the user needs."""
        at = plan.start
        options = self.options
        for event in plan.source():
            code = head_of(event)[4]
            if code == _PAYLOAD:
                if not options.may_grow:
                    raise UnfilterableError("is compressed, and a replica can get that filtered only by GTID")
                plan.unpacked = True
                yield from payload_events(event, at, plan.checksum)
            elif options.uncompress and code in UNCOMPRESSED_TYPES:
                plan.has_longer_event = True
                yield at, uncompressed(event, plan.checksum)
            elif code != _ANNOTATE or not options.omit_annotations:
                yield at, event
            at += size_of(event)
        plan.end = at

    def _places(self, plan: Plan, is_first: bool) -> Iterator[tuple[int, Event | None]]:
        """Yield each place at which a dump may start, and the event to send there, if any."""
        places = self._filtered_places(plan, is_first)
        if self.allowed is not None and self.allowed.lifts_key_checks and plan.last_change >= 0:
            places = ((at, None if event is None else without_key_checks(event, plan.checksum)) for at, event in places)
        if self.options.may_grow or self.options.flavor is Flavor.MYSQL:
            return places
        # A MariaDB replica that connects by position learns of a gap only from the next event's end_log_pos.
        return ((at, None if event is None else with_end_position(event, at, plan.checksum)) for at, event in places)

    def _filtered_places(self, plan: Plan, is_first: bool) -> Iterator[tuple[int, Event | None]]:
        options = self.options
        checksum = plan.checksum
        same_size = options.fill is Fill.SAME_SIZE and not plan.unpacked
        if plan.empty and plan.gtid is not None:
            yield from empty_transaction(plan.gtid, plan.end, options.flavor, checksum, same_size=same_size)
            return
        events = self._ordinary_events(plan) if plan.cached is None else plan.cached
        if self.allowed is None:
            yield from events
            return
        # A resumed transaction may have had allowed rows under an earlier filter, so it is always filled.
        filled = 0 if options.fill is Fill.NOTHING else len(plan.verdicts) if is_first else plan.last_change
        for number, (verdict, (at, event)) in enumerate(zip(plan.verdicts, events, strict=True)):
            if verdict == _SEND:
                yield at, event
            elif verdict == _END_STATEMENT:
                yield at, with_statement_end(event, checksum)
            elif verdict == _REPLACE:
                yield at, with_text(event, plan.texts[number], options.flavor, checksum)
            elif same_size or number < filled:
                size = size_of(event) if same_size else HEADER_LENGTH + (CHECKSUM_LENGTH if checksum else 0)
                yield at, filler(event, size, int.from_bytes(head_of(event)[13:17], "little"), checksum)
            else:
                yield at, None


@functools.lru_cache(maxsize=256)
def rewriter_for(options: Options) -> Rewriter:
    """Return the one `Rewriter` for equal options, so that a commit is rewritten once for all dumps that have them."""
    return Rewriter(options)


class _Judge:
    """Fills in a `Plan`, one event at a time. An event is hidden until a later one shows that it is needed."""

    def __init__(self, rewriter: Rewriter, allowed: AllowedTables, plan: Plan, earlier: Earlier) -> None:
        self._rewriter = rewriter
        self._allowed = allowed
        self._plan = plan
        self._earlier = earlier
        self._merges = MergeWatch()
        self._skipped = False  # by skip_gtids
        self._delimited = False  # it has a BEGIN, a COMMIT or the like
        self._transactional = False  # it ends with an XID or an XA PREPARE
        self._tables: dict[bytes, bool] = {}  # of the current statement: whether each is allowed, by id
        self._waiting: list[int] = []  # allowed table maps, or the context of the next statement
        self._last_rows = -1  # the statement's last row event that is sent

    def add(self, placed: Placed) -> None:
        plan = self._plan
        event = placed[1]
        head = head_of(event)
        number = len(plan.verdicts)
        role = ROLES[head[4]]
        plan.verdicts.append(_SEND if role is Role.GTID or role is Role.COMMIT or role is Role.FILE else _HIDE)
        if role is Role.GTID:
            plan.gtid, plan.prepares = placed, prepared_xa_id(head)
            self._skipped = self._allowed.has_skips and self._allowed.skips(plan.gtid_text or "")
        elif role is Role.COMMIT:
            self._delimited = self._transactional = True
        elif role is Role.STATEMENT:
            self._add_statement(number, event)
        elif self._skipped:
            pass
        elif role is Role.MAP:
            allowed = self._tables[head[TABLE_ID]] = self._rewriter.allows_map(head)
            self._merges.add_map(head, allowed=allowed)
            if allowed:
                self._waiting.append(number)
        elif role is Role.ROWS:
            self._add_rows(number, head)
        elif role is Role.CONTEXT:
            self._waiting.append(number)
        elif role is Role.UNKNOWN and not head[17] & EventFlag.IGNORABLE.value:
            raise UnfilterableError(f"has an event of the unknown type {head[4]}")
        elif head[4] == _E.DELETE_FILE:  # LOAD DATA failed, so its blocks belong to no statement
            self._waiting.clear()

    def finish(self) -> None:
        plan = self._plan
        if self._merges.found and not self._transactional:
            raise UnfilterableError("may change an allowed table through a hidden MERGE table. Allow both or neither")
        if plan.last_change < 0 and len(plan.verdicts) > 1:
            plan.empty = not self._delimited or plan.prepares is not None or bool(plan.completes and self._skipped)

    def _add_rows(self, number: int, head: bytes) -> None:
        allowed = self._tables.get(head[TABLE_ID])
        if allowed is None or len(head) <= FLAGS_AT:
            raise UnfilterableError("has rows of a table that it does not name")
        self._merges.add_rows(head)
        if allowed:
            self._send(number)
            self._last_rows = number
        if head[FLAGS_AT] & STATEMENT_END:
            if self._last_rows not in (-1, number):
                self._plan.verdicts[self._last_rows] = _END_STATEMENT
            self._last_rows = -1
            self._tables.clear()
            self._merges.end_statement()
            self._waiting.clear()

    def _add_statement(self, number: int, event: Event) -> None:
        plan = self._plan
        options = self._rewriter.options
        if control := control_statement(event, plan.checksum):
            plan.verdicts[number], self._delimited = _SEND, True
            if control[1] not in (None, b"END") and plan.prepares is None:
                plan.prepares, plan.completes = (control[2], None) if control[1] == b"START" else (None, control[2])
        elif not self._skipped and (verdict := judge_statement(self._read(event), self._allowed, self._earlier)):
            self._send(number)
            if not isinstance(verdict, bool):
                plan.verdicts[number], plan.texts[number] = _REPLACE, verdict
                plan.has_longer_event |= not self._fits(event, verdict)
                if plan.has_longer_event and not options.may_grow:
                    raise UnfilterableError("has a statement that a replica can get filtered only by GTID")
        self._waiting.clear()

    def _read(self, event: Event) -> Statement:
        """Read a statement. The server writes the CREATE TABLE before a SELECT's rows in UTF-8, in any session."""
        plan = self._plan
        statement = Statement.read(content_of(event, plan.checksum))
        has_rows = self._delimited or (plan.gtid is not None and not is_standalone(head_of(plan.gtid[1])))
        if has_rows and _GENERATED_CREATE.match(statement.data):
            return statement._replace(collation=_UTF8MB4)
        return statement

    def _fits(self, event: Event, text: str | bytes) -> bool:
        flavor = self._rewriter.options.flavor
        checksum = self._plan.checksum
        return isinstance(event, bytes) and size_of(with_text(event, text, flavor, checksum)) == len(event)

    def _send(self, number: int) -> None:
        """Send a row event or a statement, and the events that wait for it."""
        plan = self._plan
        for waiting in self._waiting:
            plan.verdicts[waiting] = _SEND
        self._waiting.clear()
        plan.verdicts[number], plan.last_change = _SEND, number
