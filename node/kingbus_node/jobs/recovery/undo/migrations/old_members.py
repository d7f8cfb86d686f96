"""Find the members that an ENUM or a SET had at the time of a mistake, in earlier DDL or in a backup."""

import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement
from kingbus_node.binlog.commit_time import SECOND
from kingbus_node.binlog.filtering.transactions import control_statement
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.walk import walk_events
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Run
from kingbus_node.jobs.recovery.search.scanner import Scanner
from kingbus_node.jobs.recovery.undo.log import ClusterLog
from kingbus_node.jobs.recovery.undo.migrations.members import MemberHistory, Members
from kingbus_node.jobs.recovery.undo.original import OriginalTransaction, TransactionPart
from kingbus_node.store.errors import StoreError
from kingbus_node.util.problems import Message

_HOUR: Final = 3600 * SECOND
_GROWTH: Final = 8  # of the period that is searched, so that the cost depends on the age of the DDL


class OldMembers:
    """Looks up old members when they are needed. Methods raise OperationError, ServerError, ConfigError and OSError."""

    def __init__(
        self, context: JobContext, source: DbaSession, log: ClusterLog, fold: Callable[[str], str], cache: Path | None
    ) -> None:
        self._context = context
        self._source = source
        self._log = log
        self._fold = fold
        self._cache = cache
        # For the transaction that was last asked about: the histories that have been read, and the remaining ones.
        self._search = lru_cache(1)(lambda original: (list[MemberHistory](), self._histories(original)))

    def find(self, part: TransactionPart, column: str) -> Members | None:
        """Return the members of a column just before a change, or None if nothing shows them.

        The histories that were read for another column of the same transaction are tried before any further one is
        read.
        """
        tried, further = self._search(part.original)
        for history in tried:
            if members := history.of(part.table, column):
                return members
        for history in further:
            tried.append(history)
            if members := history.of(part.table, column):
                return members
        return None

    def _histories(self, original: OriginalTransaction) -> Iterator[MemberHistory]:
        """Yield histories that end just before a transaction, the cheapest first.

        Those are the last hour of the log, the newest dump, and then ever longer periods of the nodes' log and of the
        archive.
        """
        served = ServedBinlogs(self._context.client)
        yield self._from_log(served.read(max(0, original.committed - _HOUR)), original)
        note = self._source.observer.note_once
        note("Looking for the old members of an ENUM or SET column in the backups and in earlier binlogs …")
        try:
            yield self._from_backup(original)
        except (OperationError, StoreError) as error:
            # There is no usable dump, or the archive cannot be read. Only the user's interrupt ends the search.
            if isinstance(error, OperationError) and error.reason is Reason.INTERRUPTED:
                raise
            note(Message("No backup shows them: ", error))
        age = _HOUR
        for log in (served, self._log):
            # Reading sets `starts_at_oldest` once it has begun with the oldest file. The undo has used this log before,
            # for other times, so its flag says nothing here.
            if log is not served:
                log.starts_at_oldest = False
            with suppress(CannotUndoError):  # the archive cannot be read
                # Go further back until the whole log has been read, or the period begins before 1970.
                while not log.starts_at_oldest and age < original.committed:
                    age *= _GROWTH
                    yield self._from_log(log.read(max(0, original.committed - age)), original)

    def _from_log(self, runs: Iterable[Run | Gap], original: OriginalTransaction) -> MemberHistory:
        """Return the history of the DDL in `runs` between their last gap and a transaction.

        It is empty if `runs` end before that transaction, because the missing DDL may have changed any member.
        """

        def watch(statement: Statement, _name: str, place: FilePosition) -> None:
            # Only DDL before the transaction counts.
            if not place.reaches(original.start) and place.file != broken_file:
                history.take(statement)

        history = MemberHistory(self._fold)
        scanner = Scanner(Criteria(kinds=frozenset()), None, watch)
        broken_file = ""  # it has a gap at an unknown place, so none of its DDL counts
        has_gap_inside = False  # the next run's file is such a one
        for run in runs:
            if isinstance(run, Run) and has_gap_inside:
                broken_file = run.file
                has_gap_inside = False
            for found in scanner.scan_or_pass(run):
                self._source.tick()
                if isinstance(found, Gap):  # which may hide DDL
                    history = MemberHistory(self._fold)
                    # A gap that is not placed may be anywhere in the next file, instead of before it.
                    has_gap_inside = not found.is_placed
                elif scanner.last is not None and scanner.last.reaches(original.start):
                    return history
        return MemberHistory(self._fold)

    def _from_backup(self, original: OriginalTransaction) -> MemberHistory:
        """Read the definitions of the newest dump before a transaction, and the DDL between the two."""
        from kingbus_node.jobs.copies.dump_contents import DumpContents
        from kingbus_node.jobs.copies.sql_dump import SqlDump
        from kingbus_node.jobs.recovery.restore.choose_dump import choose_dump
        from kingbus_node.jobs.recovery.restore.job import await_target
        from kingbus_node.jobs.recovery.restore.start import replayed_events, replays
        from kingbus_node.jobs.recovery.restore.target import RestoreTarget

        source = self._source
        history = MemberHistory(self._fold)
        context = replace(self._context, archive_name=self._log.archive.parts[-1].name)
        target = (
            RestoreTarget(gtid=original.name, before=True)
            if original.has_gtid
            else RestoreTarget(position=original.start)
        )
        with (
            tempfile.TemporaryDirectory(prefix="kingbus-undo-", dir=self._cache) as directory,
            closing(await_target(context, target, Path(directory) / "log")) as restore,
        ):
            dump, start = choose_dump(
                restore, source, None, (), accept_differences=False, clone_login=None, offers_files=False
            )
            assert isinstance(dump, SqlDump)
            for statement in DumpContents(dump, source.tick).definitions():
                history.take(statement)
            is_replayed = replays(restore, start, ())
            for event in walk_events(replayed_events(restore, start, source.tick), frozenset(STATEMENT_EVENTS)):
                # Leave out BEGIN, COMMIT and the like, and the transactions that the dump already has.
                if not control_statement(event.head, checksum=False) and is_replayed(event.transaction.gtid):
                    history.take(Statement.read(event.reader))
        return history
