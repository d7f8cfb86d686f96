"""Read the log from a mistake to its end, for what the rows alone cannot show.

A part is the changes of one transaction to one table. Each transaction of an undo ends with a savepoint for each part
that it has worked on. The name has the part's digest, and says how many changes are left. A server logs a savepoint
inside its transaction, and a replica logs it again. So the record is committed with the rows, outlasts a failover,
needs no privilege, and leaves nothing on the server.
"""

import re
from collections.abc import Callable
from enum import Enum, auto
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Criteria, Gap
from kingbus_node.jobs.recovery.search.scanner import Scanner
from kingbus_node.jobs.recovery.undo.alterations import altered_tables
from kingbus_node.jobs.recovery.undo.dropped_tables import DroppedTableHistory
from kingbus_node.jobs.recovery.undo.migrations.lineage import Migration
from kingbus_node.jobs.recovery.undo.mistake import Mistake, TransactionPart, part_digest
from kingbus_node.jobs.recovery.undo.records import ProgressRecord
from kingbus_node.util.problems import Message

_XA_OUTCOME: Final = re.compile(rb"XA (COMMIT|ROLLBACK) (.*)", re.DOTALL)
_DROPS_KEY: Final = re.compile(rb"DROP\s+(FOREIGN|CONSTRAINT)\b", re.IGNORECASE)
_QUIET_BYTES: Final = 64 << 20  # of binlogs that are read without showing progress


class _XaState(Enum):
    """The state of a prepared XA transaction of the mistake, as far as the log has been read."""

    PREPARED = auto()
    COMMITTED = auto()
    ROLLED_BACK = auto()


class _EarlierUndo(NamedTuple):
    """The changes that an earlier undo has made to a table. An undo can itself be undone, and that one again.

    :ivar first: the digest of the undo with which such a series began
    :ivar removes_mistake: true for the first undo of the series, false for the undo of that one, and so on
    """

    first: str
    table: TableName
    removes_mistake: bool


class LaterLog:
    """The log after the start of a mistake. Reading the savepoints of earlier undos lowers each part's `rows_left`.

    :ivar undone_by: the last transaction that has undone some of the mistake, or ''
    :ivar dropped_keys: the tables that may have lost a foreign key, each with the transaction that has dropped it.
        Such a key may have cascaded the mistake's deletes without logging them
    :ivar dropped_tables: tells which of the tables that the mistake has dropped are back
    """

    def __init__(self, mistake: Mistake, binlogs: ServedBinlogs, fold: Callable[[str], str]) -> None:
        """Begin at the mistake. `fold` returns the name of a database or a table as the source compares it."""
        self.undone_by = ""
        self.dropped_keys: dict[TableName, str] = {}
        self.dropped_tables = DroppedTableHistory(mistake, fold)
        self._originals = mistake.originals
        self._binlogs = binlogs
        self._fold = fold
        self._parts = {part.digest: part for part in mistake.parts}
        self._shares = {share.digest: share for part in mistake.parts for share in part.shares}
        self._earlier_undos: dict[str, _EarlierUndo] = {}  # by digest
        self._taken_back: dict[str, str] = {}  # the transaction that has undone an undo, by the undo's digest
        self._tables = {part.table for part in self._parts.values()}
        prepared = (original for original in mistake.originals if original.transaction.is_prepared and original.parts)
        self._xa_states = dict.fromkeys(prepared, _XaState.PREPARED)
        # For each table, the start and the name of the last transaction that may have emptied or replaced it:
        self._replacements: dict[TableName, tuple[FilePosition, str]] = {}
        self._migrations: dict[TableName, dict[FilePosition, Migration]] = {}  # the DDL that keeps its rows, in order
        self._taken_migrations: set[FilePosition] = set()  # those that the caller of `take_migrations` knows
        self._gap: Gap | None = None  # the first
        self._scanner = Scanner(Criteria(kinds=frozenset()), None, self._watch)

    @property
    def taken_back_by(self) -> list[str]:
        """The transactions that have undone an earlier undo, and so have made some of the mistake again."""
        return list(dict.fromkeys(self._taken_back.values()))

    def catch_up(self, session: DbaSession) -> None:
        """Read the log up to its present end, from where the last call has stopped. Raises OperationError."""
        first = self._originals[0]
        # On the first call, the scanner has read no transaction yet.
        for run in self._binlogs.read_from(self._scanner.last or first.start, first.committed):
            for found in self._scanner.scan_or_pass(run):
                if isinstance(found, Gap):
                    if found.is_temporary:
                        problem = Message(found.reason, ". Nothing was changed")
                        raise OperationError(problem, Reason.BINLOGS, advice="Run the command again")
                    self._gap = self._gap or found
                session.tick()
                if self._scanner.scanned > _QUIET_BYTES:
                    session.observer.progress("Read the binlogs since then", self._scanner.scanned, 0)

    def take_migrations(self) -> dict[TransactionPart, list[Migration]]:
        """Return all the migrations after each unfinished part, if at least one of them has changed columns.

        A migration is an ALTER TABLE that keeps the rows. The caller must convert the rows of those parts: `check`
        refuses only the migrations that are read after this call.
        """
        found = {}
        for part in self._parts.values():
            later = self._migrations_after(part)
            self._taken_migrations.update(later)
            if any(alter.changes_columns for _, alter in later.values()):
                found[part] = list(later.values())
        return found

    def _migrations_after(self, part: TransactionPart) -> dict[FilePosition, Migration]:
        """Return the migrations of a part's table that follow its transaction; none if nothing is left to undo."""
        if not part.rows_left:
            return {}
        known = self._migrations.get(part.table, {})
        return {place: migration for place, migration in known.items() if place.reaches(part.original.start)}

    def check(self) -> None:
        """Raise CannotUndoError if the log shows that the changes that are left cannot be undone."""
        if self._gap is not None:
            first = self._originals[0].name
            problem = f"{first} is followed by a gap in the binlogs, which may hide DDL or an earlier undo"
            raise CannotUndoError(problem, Obstacle.NOT_IN_BINLOG, cause=self._gap.reason)
        for original, state in self._xa_states.items():
            if state is _XaState.PREPARED:
                reason = "is an XA transaction that is only prepared"
                raise original.transaction.cannot_undo(Obstacle.XA, reason, advice="XA ROLLBACK takes it back")
            if state is _XaState.ROLLED_BACK:
                raise original.transaction.cannot_undo(Obstacle.XA, "is an XA transaction that was rolled back")
        for part in self._parts.values():
            self._check_ddl(part)

    def _check_ddl(self, part: TransactionPart) -> None:
        """Refuse a part whose table has since lost its rows, or has got columns to which they were not converted."""
        refuse = part.original.transaction.cannot_undo
        if part.rows_left and part.table in self._replacements:
            place, name = self._replacements[part.table]
            # DDL between the mistake's transactions does no harm to those that follow it.
            if place.reaches(part.original.start):
                reason = f"changed {part.table}, which {name} has since altered, emptied, renamed or dropped"
                raise refuse(Obstacle.TABLE_CHANGED, reason)
        for place, (name, alter) in self._migrations_after(part).items():
            # The ALTER TABLE was committed after the rows were converted, for example while the user was asked.
            if alter.changes_columns and place not in self._taken_migrations:
                reason = f"changed {part.table}, which {name} has altered meanwhile"
                raise refuse(Obstacle.TABLE_CHANGED, reason, advice="Run the command again")

    def _watch(self, statement: Statement, name: str, place: FilePosition) -> None:
        """Take account of a statement in the transaction `name`, which starts at `place`."""
        # This is the mistake's own DROP or TRUNCATE, or harmless DDL on a dropped table. If it is the RENAME with which
        # an earlier run has brought tables back, it counts as an undo.
        if self.dropped_tables.explains(statement, name):
            if name in self.dropped_tables.restoring_transactions:
                self.undone_by = name
        elif record := ProgressRecord.parse(statement.data):
            self._take_record(record, name)
        elif outcome := _XA_OUTCOME.fullmatch(statement.data):
            self._take_xa_outcome(verb=outcome[1], xid=outcome[2], place=place)
        else:
            self._take_ddl(statement, name, place)

    def _take_record(self, record: ProgressRecord, name: str) -> None:
        """Follow a savepoint of the undo `name`, which may have undone the mistake, or an earlier undo of it."""
        # A share is a part's changes by one kind of statement, for a run whose options select only some of those.
        if part := self._parts.get(record.digest) or self._shares.get(record.digest):
            part.take_record(record)
            self.undone_by = name
            digest = part_digest(name, part.table)
            self._earlier_undos[digest] = _EarlierUndo(digest, part.table, removes_mistake=True)
        elif undone := self._earlier_undos.get(record.digest):
            # This transaction has undone an earlier undo, or the undo of one. Each such step reverses the effect.
            digest = part_digest(name, undone.table)
            self._earlier_undos[digest] = undone._replace(removes_mistake=not undone.removes_mistake)
            if undone.removes_mistake:
                self._taken_back[undone.first] = name
            else:
                self._taken_back.pop(undone.first, None)

    def _take_xa_outcome(self, verb: bytes, xid: bytes, place: FilePosition) -> None:
        """Follow an XA COMMIT or XA ROLLBACK. An xid can be used again, so only the first after the PREPARE counts."""
        for original, state in self._xa_states.items():
            if state is _XaState.PREPARED and original.xid == xid and place.reaches(original.start):
                self._xa_states[original] = _XaState.COMMITTED if verb == b"COMMIT" else _XaState.ROLLED_BACK

    def _take_ddl(self, statement: Statement, name: str, place: FilePosition) -> None:
        """Note whether a statement may have dropped a foreign key, and what it has done to the mistake's tables."""
        # DROP CONSTRAINT counts too, because it does not say which kind of constraint it drops.
        if _DROPS_KEY.search(statement.data):
            # The words may also be in a string or a comment of DML, or of CREATE TABLE … SELECT, which drop no key.
            altered = (table for table, kinds in changed_tables(statement) if kinds == (ChangeKind.DDL,))
            self.dropped_keys |= dict.fromkeys(altered, name)
        for table, alter in altered_tables(statement, self._tables, self._fold).items():
            if alter is None:
                self._replacements[table] = place, name
            else:
                self._migrations.setdefault(table, {})[place] = Migration(name, alter)
