"""Read transactions from their events: what each changed, and whether its events are enough to undo it. No I/O."""

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement, changed_tables
from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    GTID_EVENTS,
    HEADER_LENGTH,
    MAX_EVENT,
    ChecksumAlgorithm,
    EventType,
    Flavor,
    type_name,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import FormatDescription, MariadbGtidEvent, gtid_text
from kingbus_node.binlog.invert import MappedTable, PartialJsonError, RowChange, RowRun, read_run
from kingbus_node.binlog.rows import ROW_EVENTS, RowCounter, RowJoiner
from kingbus_node.binlog.statement_kind import statement_kind
from kingbus_node.binlog.stream import EventBlock, LargeEvent, Reader, split_events, unpack_payload
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, ColumnType, TableMap, mapped_name
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName
from kingbus_node.jobs.recovery.inversion.maintenance import changes_no_data
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.removals import Removal, read_removal
from kingbus_node.util.problems import Text

_E = EventType
BETWEEN_TRANSACTIONS: Final = frozenset(
    (_E.ROTATE, _E.STOP, _E.PREVIOUS_GTIDS, _E.GTID_LIST, _E.BINLOG_CHECKPOINT, _E.START_ENCRYPTION)
) | {_E.HEARTBEAT, _E.HEARTBEAT_V2}
_COMMENTS: Final = frozenset((_E.ROWS_QUERY, _E.ANNOTATE_ROWS, _E.IGNORABLE))
_STATEMENT_CONTEXT: Final = frozenset((_E.INTVAR, _E.RAND, _E.USER_VAR, _E.BEGIN_LOAD_QUERY, _E.APPEND_BLOCK))
_OLD_TEMPORAL: Final = (ColumnType.TIME, ColumnType.DATETIME, ColumnType.TIMESTAMP)  # a map omits their fractions
_VERBS: Final = {ChangeKind.INSERT: "inserted", ChangeKind.UPDATE: "updated", ChangeKind.DELETE: "deleted"}
_NAMED_OBJECTS: Final = (
    "TABLE", "DATABASE", "SCHEMA", "INDEX", "VIEW", "SEQUENCE", "TRIGGER", "PROCEDURE", "FUNCTION", "EVENT", "USER",
    "ROLE",
)  # fmt: skip


@dataclass(slots=True)
class Transaction:
    """A transaction in a binlog. `changes` is filled by a reader that keeps them in memory, up to a `refusal`."""

    gtid: str  # '' if it has none
    format_description: bytes  # the event that began its file
    changes: list[RowChange] = field(default_factory=list)
    refusal: CannotUndoError | None = None
    counts: Counter[tuple[TableName, ChangeKind]] = field(default_factory=Counter)
    statements: dict[str, None] = field(default_factory=dict)  # the kinds of statement that were logged as text
    tables: dict[TableName, None] = field(default_factory=dict)  # the wanted ones that it names, in any way
    maps: dict[MappedTable, None] = field(default_factory=dict)  # the ways in which its rows describe those
    is_prepared: bool = False  # by XA PREPARE: a later transaction commits it or rolls it back
    kinds: set[tuple[ChangeKind, ...]] = field(default_factory=set)  # of each wanted change, as in a `TableChange`
    has_ddl: bool = False
    creates_tables: bool = False  # or views or sequences, also by renaming others
    removal: Removal | None = None  # if that is its DDL

    @property
    def may_change_data(self) -> bool:
        """Whether it has changed rows, or was refused, so that its changes are unknown."""
        return bool(self.changes) or self.refusal is not None

    def describe(self) -> str:
        """Return a line with the tables and their numbers of rows. It has no values, since those may be secret."""
        parts = [*self.statements, *describe_counts(self.counts)]
        return "; ".join(parts) or ("unknown changes" if self.refusal else "no changes")

    def cannot_undo(self, obstacle: Obstacle, reason: str, *, advice: Text = "") -> CannotUndoError:
        """Return a refusal that names this transaction. `reason` continues a sentence about it."""
        return CannotUndoError(f"{self.gtid or 'a transaction without a GTID'} {reason}", obstacle, advice=advice)


def describe_counts(counts: Mapping[tuple[TableName, ChangeKind], int]) -> list[str]:
    """Return a phrase for each table, such as "shop.orders: 517 deleted"."""
    tables: dict[TableName, list[str]] = {}
    for (table, kind), rows in counts.items():
        tables.setdefault(table, []).append(f"{rows:,} {_VERBS[kind]}")
    return [f"{table}: {', '.join(phrases)}" for table, phrases in tables.items()]


def single_events(chunks: Iterable[bytes | EventBlock]) -> Iterator[bytes | LargeEvent]:
    """Yield each event. The chunks may end anywhere. Raises BinlogError."""
    for item in split_events(chunks):
        if isinstance(item, LargeEvent):
            yield item
        else:
            yield from (item.data[start:end] for start, end in item.spans())


def head_and_size(event: bytes | LargeEvent) -> tuple[bytes, int]:
    """Return the bytes of an event that are in memory, which include its header, and its whole size."""
    if isinstance(event, LargeEvent):
        return event.head, event.size
    return event, len(event)


class TransactionReader(ABC):
    """Reads events, which start with a FORMAT_DESCRIPTION, into `transactions`. A subclass stores the rows.

    Methods raise BinlogError if an event is damaged or a transaction is incomplete.
    """

    def __init__(self, max_event: int = MAX_EVENT) -> None:
        """An event of more than `max_event` bytes is not held in memory, and refuses its transaction."""
        self.transactions: list[Transaction] = []
        self._max_event = max_event
        self._format = b""
        self._flavor = Flavor.MYSQL
        self._checksum = False
        self._open: Transaction | None = None
        self._begun = False  # the open transaction needs a commit, and does not end with its first statement
        self._definitions: dict[bytes, bytes] = {}  # by table id
        self._tables: dict[bytes, MappedTable] = {}  # by definition
        self._joiner = RowJoiner()

    @abstractmethod
    def _keep(self, transaction: Transaction, run: RowRun) -> None:
        """Store the changes of one event."""

    @abstractmethod
    def _wants(self, table: TableName) -> bool:
        """Return whether the changes of a table are to be undone. `ANY_TABLE` stands for accounts and the like."""

    @abstractmethod
    def _add_xa(self, transaction: Transaction, statement: bytes) -> None:
        """Judge an XA statement."""

    @property
    def is_open(self) -> bool:
        """Whether the last transaction still lacks its end."""
        return self._open is not None

    def add(self, item: bytes | LargeEvent) -> None:
        """Take in the next event, with its checksum. A GTID event begins a transaction."""
        event = self._whole(item, CHECKSUM_LENGTH if self._checksum else 0)
        if not event:  # the event was too large for memory, and `_whole` has dealt with it
            return
        code = event[4]
        if code == _E.FORMAT_DESCRIPTION:
            description = FormatDescription.parse(event)
            self._format = event
            self._flavor = description.flavor
            self._checksum = description.checksum is ChecksumAlgorithm.CRC32
        elif code in BETWEEN_TRANSACTIONS:
            return
        elif not self._format:
            raise BinlogError(f"expected a FORMAT_DESCRIPTION event first, found {type_name(code)}")
        elif self._checksum and not has_valid_crc(event):
            raise BinlogError(f"expected a valid checksum, found a damaged event of type {type_name(code)}")
        elif code in GTID_EVENTS:
            self.expect_end()
            self._start(gtid_text(event, self._checksum) or "")
            # MariaDB logs no BEGIN. Its GTID event stands for one, unless a single statement such as DDL follows.
            self._begun = code == _E.MARIADB_GTID and not MariadbGtidEvent.parse(event, self._checksum).standalone
        else:
            # The joiner holds the small row events of one statement back, and returns them as fewer, larger ones.
            for joined in self._joiner.add(event[:-CHECKSUM_LENGTH] if self._checksum else event):
                self._add_content(joined)

    def _whole(self, item: bytes | LargeEvent, trailer: int) -> bytes:
        """Return an event's bytes, or none if it is too large for memory. `trailer` is the size of its checksum.

        A large compressed transaction is read here, event by event. Any other large event refuses its transaction,
        unless it is a comment or has the rows of an unwanted table.
        """
        if not isinstance(item, LargeEvent):
            return item
        # Between transactions, there is nothing to refuse, so the event is read whatever its size.
        if item.size <= self._max_event or self._open is None:
            return item.reader.read(item.size)
        if item.head[4] == _E.TRANSACTION_PAYLOAD:
            self._add_payload(Reader(item.reader.chunks(item.size - trailer)))
        elif item.head[4] not in _COMMENTS:
            definition = self._definitions.get(item.head[TABLE_ID]) if item.head[4] in ROW_EVENTS else None
            if definition is None or self._wants(mapped_name(definition)):
                self._refuse(self._open, Obstacle.TOO_LARGE, f"has a row of more than {self._max_event >> 20} MiB")
        return b""

    def _add_payload(self, payload: Reader) -> None:
        """Take in the events of a compressed transaction, which have no checksums."""
        for item in single_events(unpack_payload(payload)):
            if event := self._whole(item, 0):
                self._add_content(event)

    def expect_end(self) -> None:
        """Raise BinlogError if the last transaction is incomplete."""
        if self._open is not None:
            raise BinlogError(f"expected the end of transaction {self._open.gtid}, found only a part of it")

    def _start(self, gtid: str) -> Transaction:
        self._open = Transaction(gtid, self._format)
        self._definitions = {}
        self.transactions.append(self._open)
        return self._open

    def _add_content(self, event: bytes) -> None:
        """Take in an event that follows a GTID event, without its checksum. It may end or refuse the transaction."""
        code = event[4]
        transaction = self._open
        if code == _E.INCIDENT:  # MariaDB gives it no GTID
            self._refuse(transaction or self._start(""), Obstacle.UNSUPPORTED_EVENT, "stands for unlogged changes")
            # Inside BEGIN and COMMIT, the transaction goes on. Otherwise the incident is all that it has.
            self._open = transaction if self._begun else None
        elif transaction is None:
            raise BinlogError(f"expected the GTID event of a transaction, found {type_name(code)}")
        elif code == _E.TRANSACTION_PAYLOAD:
            self._add_payload(Reader([event]))
        elif code == _E.TABLE_MAP:
            self._definitions[event[TABLE_ID]] = event[DEFINITION_AT:]
        elif code in ROW_EVENTS:
            self._add_rows(transaction, event)
        elif code in STATEMENT_EVENTS:
            self._add_statement(transaction, Statement.read(Reader([event])))
        elif code in (_E.XID, _E.XA_PREPARE):
            # XA COMMIT ONE PHASE logs an XA_PREPARE event too, whose first byte says that nothing stays prepared.
            transaction.is_prepared = code == _E.XA_PREPARE and not event[HEADER_LENGTH]
            self._open = None
        # The events in `_COMMENTS` change nothing. A context event is judged with the statement that follows it.
        elif code not in _COMMENTS | _STATEMENT_CONTEXT:
            self._refuse(transaction, Obstacle.UNSUPPORTED_EVENT, f"has an unsupported event: {type_name(code)}")

    def _add_statement(self, transaction: Transaction, statement: Statement) -> None:
        """Take in an event with SQL text. COMMIT, ROLLBACK and any statement without BEGIN end the transaction."""
        # The server writes these statements itself, so their spelling is fixed.
        text = statement.data
        if text == b"BEGIN":
            self._begun = True
        elif text == b"ROLLBACK" or text.startswith(b"ROLLBACK TO "):
            # A server logs a ROLLBACK if it has left changes behind, as in a table without transactions.
            self._refuse(transaction, Obstacle.NON_TRANSACTIONAL, "has a ROLLBACK that could not undo all its changes")
        elif text.startswith(b"XA "):
            self._begun |= text.startswith(b"XA START")
            transaction.statements[b" ".join(text.split()[:2]).decode()] = None
            self._add_xa(transaction, text)
        elif text != b"COMMIT" and not text.startswith(b"SAVEPOINT "):
            self._add_client_statement(transaction, statement)
        if text in (b"COMMIT", b"ROLLBACK") or not self._begun:
            self._open = None

    def _add_client_statement(self, transaction: Transaction, statement: Statement) -> None:
        """Note the tables of a statement that was logged instead of row events, and refuse it if it may change data.

        DDL is not refused if it is only maintenance, or names only unwanted tables.
        """
        changes = changed_tables(statement)
        named = [change.table for change in changes if change.table != ANY_TABLE]
        transaction.tables |= dict.fromkeys(filter(self._wants, named))
        transaction.kinds |= {kinds for table, kinds in changes if table == ANY_TABLE or self._wants(table)}
        tables = ", ".join(map(str, named))
        verb, kind, *_ = statement_kind(statement.text, statement.sql_mode)
        summary = _keywords(verb, kind) + (f" on {tables}" if tables else "")
        transaction.statements[summary] = None
        transaction.creates_tables |= verb == "RENAME" or (verb == "CREATE" and kind in ("TABLE", "VIEW", "SEQUENCE"))
        # A change's first kind is its likeliest. A statement that names no table, such as GRANT, counts as `ANY_TABLE`.
        if any(change.kinds[0] is not ChangeKind.DDL for change in changes):
            self._refuse(transaction, Obstacle.STATEMENT, f"was logged in statement format ({summary})")
        elif not changes_no_data(statement) and any(map(self._wants, named or [ANY_TABLE])):
            transaction.has_ddl = True
            # DDL with other events in its transaction does more than remove rows.
            transaction.removal = None if self._begun else read_removal(statement)
            self._refuse(transaction, Obstacle.DDL, f"is DDL or another statement without row events ({summary})")

    def _add_rows(self, transaction: Transaction, event: bytes) -> None:
        """Count and keep the rows of an event if their table is wanted. Refuse rows that cannot be read."""
        definition = self._definitions.get(event[TABLE_ID])
        if definition is None:
            raise BinlogError(f"expected a TABLE_MAP event before the rows of {transaction.gtid}, found none")
        name = mapped_name(definition)
        if not self._wants(name):
            return
        transaction.tables[name] = None
        transaction.kinds.add((ROW_EVENTS[event[4]],))
        try:
            if definition not in self._tables:
                self._tables[definition] = MappedTable(definition, TableMap.parse(definition, self._flavor))
            table = self._tables[definition]
            if any(column.type in _OLD_TEMPORAL for column in table.map.columns):
                raise BinlogError("a time column has the format of MySQL 5.5")
            transaction.counts[name, ROW_EVENTS[event[4]]] += self._read_rows(transaction, table, event)
        except BinlogError as error:
            # The table map or the rows cannot be decoded. That refuses only this transaction.
            self._refuse(transaction, Obstacle.UNSUPPORTED_EVENT, f"has rows of {name} that cannot be read: {error}")

    def _read_rows(self, transaction: Transaction, table: MappedTable, event: bytes) -> int:
        """Keep the rows of an event, if they can still be of use, and return their number."""
        if transaction.refusal is None:  # the rows of a refused transaction are only counted, for its description
            try:
                run = read_run(table, event, self._flavor)
            except PartialJsonError:
                # With binlog_row_value_options = PARTIAL_JSON, an update logs only a part of the new document.
                reason = f"logged a partial update of a JSON value in {table.map.name}"
                self._refuse(transaction, Obstacle.PARTIAL_JSON, reason)
            else:
                transaction.maps[run.table] = None
                self._keep(transaction, run)
                return run.rows
        return RowCounter(table.map).count(event)

    @staticmethod
    def _refuse(transaction: Transaction, obstacle: Obstacle, reason: str) -> None:
        """Note why a transaction cannot be undone. The first reason stays, and reading goes on."""
        transaction.refusal = transaction.refusal or transaction.cannot_undo(obstacle, reason)


def _keywords(verb: str, kind: str) -> str:
    """Return a statement's verb, and the kind of its object. The rest may have a password."""
    if kind in _NAMED_OBJECTS and verb != "RENAME":
        return f"{verb} {kind}"
    return verb or "a statement"
