"""Read the log from a mistake to its end, for what the rows alone cannot show.

Each transaction of an undo ends with a savepoint for each `TransactionPart` that it has worked on. The name says how many changes
are left. A server logs a savepoint inside its transaction, and a replica logs it again. So the record is committed with
the rows, outlasts a failover, needs no privilege, and leaves nothing on the server.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Run
from kingbus_node.jobs.recovery.search.scanner import Scanner
from kingbus_node.jobs.recovery.undo.alterations import altered_tables
from kingbus_node.jobs.recovery.undo.dropped_tables import DroppedTableHistory
from kingbus_node.jobs.recovery.undo.migrations.lineage import Migration
from kingbus_node.jobs.recovery.undo.mistake import Mistake, OriginalTransaction, TransactionPart, part_digest
from kingbus_node.jobs.recovery.undo.records import ProgressRecord

_XA_OUTCOME: Final = re.compile(rb"XA (COMMIT|ROLLBACK) (.*)", re.DOTALL)
_DROPS_KEY: Final = re.compile(rb"DROP\s+(FOREIGN|CONSTRAINT)\b", re.IGNORECASE)
_QUIET_BYTES: Final = 64 << 20  # of binlogs that are read without showing progress


class _Link(NamedTuple):
    """The changes to a table of an undo, or of the undo of such changes."""

    first: bytes  # the digest of the undo with which the series began
    table: TableName
    removes_mistake: bool


class LaterLog:
    """The log after the start of a mistake. Reading it lowers `TransactionPart.rows_left`."""

    def __init__(self, mistake: Mistake, binlogs: ServedBinlogs, fold: Callable[[str], str]) -> None:
        self.undone_by = ""  # the last transaction that has undone some of it
        self.dropped_keys: dict[TableName, str] = {}  # the tables that may have lost a foreign key, and by what
        self.returns = DroppedTableHistory(mistake, fold)
        self._originals = mistake.originals
        self._binlogs = binlogs
        self._fold = fold
        self._parts = {part.digest.encode(): part for part in mistake.parts}
        self._shares = {share.digest.encode(): share for part in mistake.parts for share in part.shares}
        self._links: dict[bytes, _Link] = {}  # by digest
        self._taken_back: dict[bytes, str] = {}  # the transaction that has undone an undo, by the undo's digest
        self._tables = {part.table for part in self._parts.values()}
        self._prepared = [
            original for original in mistake.originals if original.transaction.is_prepared and original.parts
        ]
        self._commits: dict[OriginalTransaction, bool] = {}  # whether each of those that has ended was committed
        self._alterations: dict[TableName, tuple[FilePosition, str]] = {}  # the last that no old row outlasts
        self._migrations: dict[TableName, dict[FilePosition, Migration]] = {}  # the others, in order
        self._handed_over: set[FilePosition] = set()
        self._gap: Gap | None = None
        self._scanner = Scanner(Criteria(kinds=frozenset()), None, self._watch)

    @property
    def taken_back_by(self) -> list[str]:
        """The transactions that have undone an earlier undo, and so have made some of the mistake again."""
        return list(dict.fromkeys(self._taken_back.values()))

    def catch_up(self, session: DbaSession) -> None:
        """Read what has not been read yet. Raises OperationError."""
        first = self._originals[0]
        for run in self._binlogs.read_from(self._scanner.last or first.start, first.committed):
            for found in self._scanner.scan(run) if isinstance(run, Run) else [run]:
                if isinstance(found, Gap) and found.is_temporary:
                    raise OperationError(f"{found.reason}. Nothing was changed. Run the command again")
                self._gap = self._gap or (found if isinstance(found, Gap) else None)
                session.tick()
                if self._scanner.scanned > _QUIET_BYTES:
                    session.observer.progress("Read the binlogs since then", self._scanner.scanned, 0)

    def take_migrations(self) -> dict[TransactionPart, list[Migration]]:
        """Return the migrations after each part that is left, if they have changed columns. The caller must convert
        those rows: `check` refuses only the migrations that are read later.
        """
        found = {}
        for part in self._parts.values():
            later = self._migrations_after(part)
            self._handed_over.update(later)
            if any(alter.changes_columns for _, alter in later.values()):
                found[part] = list(later.values())
        return found

    def _migrations_after(self, part: TransactionPart) -> dict[FilePosition, Migration]:
        known = self._migrations.get(part.table, {}) if part.rows_left else {}
        return {place: migration for place, migration in known.items() if place.reaches(part.original.start)}

    def check(self) -> None:
        """Raise CannotUndoError if the log shows that the changes that are left cannot be undone."""
        if self._gap is not None:
            reason = f"is followed by a gap in the binlogs, which may hide DDL or an earlier undo: {self._gap.reason}"
            raise self._originals[0].transaction.cannot_undo(Obstacle.NOT_IN_BINLOG, reason)
        for original in self._prepared:
            if original not in self._commits:
                reason = "is an XA transaction that is only prepared. XA ROLLBACK takes it back"
                raise original.transaction.cannot_undo(Obstacle.XA, reason)
            if not self._commits[original]:
                raise original.transaction.cannot_undo(Obstacle.XA, "is an XA transaction that was rolled back")
        for part in self._parts.values():
            place, name = self._alterations.get(part.table, (None, ""))
            if part.rows_left and place is not None and place.reaches(part.original.start):
                reason = f"changed {part.table}, which {name} has since altered, emptied, renamed or dropped"
                raise part.original.transaction.cannot_undo(Obstacle.TABLE_CHANGED, reason)
            for place, (name, alter) in self._migrations_after(part).items():
                if alter.changes_columns and place not in self._handed_over:
                    reason = f"changed {part.table}, which {name} has altered meanwhile. Run the command again"
                    raise part.original.transaction.cannot_undo(Obstacle.TABLE_CHANGED, reason)

    def _watch(self, statement: Statement, name: str, place: FilePosition) -> None:
        if self.returns.explains(statement, name):
            self.undone_by = name if name in self.returns.returned.values() else self.undone_by
        elif record := ProgressRecord.parse(statement.data):
            if part := self._parts.get(record.digest.encode()) or self._shares.get(record.digest.encode()):
                part.take_record(record.rows_left, record.scope)
                self.undone_by = name
                digest = part_digest(name, part.table).encode()
                self._links[digest] = _Link(digest, part.table, removes_mistake=True)
            elif link := self._links.get(record.digest.encode()):
                digest = part_digest(name, link.table).encode()
                self._links[digest] = link._replace(removes_mistake=not link.removes_mistake)
                if link.removes_mistake:
                    self._taken_back[link.first] = name
                else:
                    self._taken_back.pop(link.first, None)
        elif found := _XA_OUTCOME.fullmatch(statement.data):
            for original in self._prepared:
                if original.xid == found[2] and place.reaches(original.start):
                    self._commits.setdefault(original, found[1] == b"COMMIT")
        else:
            if _DROPS_KEY.search(statement.data):
                altered = (table for table, kinds in changed_tables(statement) if kinds == (ChangeKind.DDL,))
                self.dropped_keys |= dict.fromkeys(altered, name)
            for table, alter in altered_tables(statement, self._tables, self._fold).items():
                if alter is None:
                    self._alterations[table] = place, name
                else:
                    self._migrations.setdefault(table, {})[place] = Migration(name, alter)
