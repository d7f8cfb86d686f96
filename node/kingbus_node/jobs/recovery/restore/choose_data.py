"""Chooses the data on which the replay of ``restore --into`` begins: a backup, or what the server has already.

A run continues the work of an interrupted one where that is safe. Otherwise it loads a backup again, but only over data
that a restore has put there. Nothing here changes the server.
"""

from contextlib import suppress
from functools import partial
from typing import NamedTuple, assert_never

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.filtering.tables import ReplayFilter
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.fill import Phase, SqlDump, preferred_dump
from kingbus_node.jobs.copies.resume import resume_position
from kingbus_node.jobs.recovery.restore.choose_dump import choose_dump
from kingbus_node.jobs.recovery.restore.cold_plan import ColdCheck
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP, ServerContents, classify_contents
from kingbus_node.jobs.recovery.restore.destination import Destination
from kingbus_node.jobs.recovery.restore.existing_data import ExistingData
from kingbus_node.jobs.recovery.restore.plan import (
    Onward,
    RestoreRequest,
)
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, find_replay_start
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection, parse_patterns
from kingbus_node.jobs.recovery.restore.tables.server import RestoredTables, list_tables
from kingbus_node.jobs.recovery.restore.tables.survey import survey_tables
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


class DataChoice(NamedTuple):
    """The data on which a replay begins.

    :ivar backup: the dump or clone to load; None if the server has the data already
    :ivar start: where the replay starts on that data
    :ivar tables: the tables to restore; None for the whole server
    """

    backup: SqlDump | StoredClone | None
    start: ReplayStart
    tables: TableSelection | None = None


class DataChooser:
    """Chooses the data for one server. Methods raise OperationError, ServerError and StoreError."""

    def __init__(
        self,
        restore: Restore,
        session: DbaSession,
        request: RestoreRequest,
        server: Destination,
        cold: ColdCheck,
        skipped: list[str],
        end: ExecutedSet,
    ) -> None:
        """Keep the facts on which the choice depends.

        :param cold: records each chosen backup, so that it can name all the objects to thaw if a later step fails
        :param skipped: the GTIDs to leave out
        :param end: the source's GTIDs at the target
        """
        self._restore = restore
        self._session = session
        self._request = request
        self._server = server
        self._cold = cold
        self._skipped = skipped
        self._end = end
        self._name = str(session.address)
        self._existing = ExistingData(restore, session, request, server)

    def choose(self) -> DataChoice:
        """Return the data for the request, or refuse the server."""
        if self._request.onward is not None:
            return self._choose_for_undo(self._request.onward)
        if self._request.tables and not self._continues_clone():
            return self._choose_for_tables()
        return self._choose_for_whole_server()

    def _continues_clone(self) -> bool:
        """Return whether an earlier run has begun to restore a clone. ``--table`` does that if there is no dump."""
        journal = self._server.journal
        if journal is None or journal.spare or not journal.is_whole_server:
            return False
        return self._server.find_clone(journal.backup) is not None

    def _choose_for_whole_server(self) -> DataChoice:
        """Keep the server's data if the replay can start from it, or else choose a backup."""
        start = self._start_on_server()
        if start is not None:
            self._cold.chosen = None, start
            return DataChoice(None, start)
        backup, start = self._choose_backup(self._skipped)
        return DataChoice(backup, start)

    def _start_on_server(self) -> ReplayStart | None:
        """Return the start for the data that the server has, or None if a backup is to be loaded.

        The server's journal is the record of an unfinished restore. A backup that such a run has loaded is replaced if
        its load was interrupted or had only some tables, if its replay cannot continue, or if the user now names
        another backup. Data that the user has loaded, or keeps with ``--backup none``, is never replaced.
        """
        server = self._server
        journal = server.journal
        # The data of a spare is never reused.
        if self._request.spare or (journal is not None and journal.spare):
            server.check_spare(self._end)
            return None
        contents = classify_contents(
            journal,
            self._request.backup,
            is_empty=is_empty(self._session),
            target_by_position=self._restore.state.metadata.by_position,
        )
        match contents:
            case ServerContents.EMPTY:
                return None
            case ServerContents.PARTIAL_BACKUP | ServerContents.SOME_TABLES:
                server.refuse_partial_backup()
                server.refuse_writes_since_load(self._end)
                return None
            case ServerContents.BACKUP_BY_POSITION:
                return self._resumed_by_position()
            case ServerContents.BACKUP_BY_GTID:
                server.refuse_own_writes(self._end)
                return self._existing.resumed_by_gtid(self._skipped)
            case ServerContents.OTHER_BACKUP:
                server.refuse_own_writes(self._end)
                return None
            case ServerContents.USER_DATA:
                self._refuse_restored_tables()
                server.refuse_own_writes(self._end)
                return self._existing.start_of_user_data(self._skipped, self._end)
            case ServerContents.USER_DATA_WITHOUT_GTIDS:
                self._refuse_restored_tables()
                raise OperationError(
                    f"without GTIDs, nothing tells which transactions {self._name} has",
                    Reason.NOT_EMPTY,
                    advice=Message("Use an empty server, and a backup that ", suggest("backup create"), " took"),
                )
            case unknown:
                assert_never(unknown)

    def _refuse_restored_tables(self) -> None:
        """Refuse a server that a restore with ``--table`` has left with the source's GTIDs, but only some tables."""
        restored = RestoredTables.read(self._session)
        if restored is not None:
            raise restored.refusal(self._session)

    def _resumed_by_position(self) -> ReplayStart | None:
        """Return where an unfinished replay by position continues, or None if it has to start over."""
        session = self._session
        journal = self._server.journal
        assert journal is not None
        at = resume_position(session, ReplicaChannel(session), journal)
        # The position is unknown after a restart or a replication error. A run with other options starts over too.
        if at is None or journal.skipped != self._skipped or self._request.backup not in (None, journal.backup):
            return None
        try:
            self._find_backup(journal.backup, self._skipped)  # it must fit the target, which may be another one by now
            return find_replay_start(self._restore, read_position(session), self._name, self._skipped, at)
        except OperationError:
            # The loaded backup is gone or does not fit this target, or the binlogs do not lead on from the position.
            return None

    def _choose_for_undo(self, onward: Onward) -> DataChoice:
        """Choose a backup for the spare server of ``binlogs undo``, and of a dump only the tables that undo needs."""
        assert onward.last.state.executed is not None
        self._server.check_spare(onward.last.state.executed)
        backup, start = self._choose_backup(skipped=[])
        if isinstance(backup, StoredClone):
            # A clone has no single tables, so the whole server is restored.
            return DataChoice(backup, start)
        contents = DumpContents(backup, self._session.tick)
        tables = onward.select(contents.definitions(), start)
        if tables is None:
            # Undo needs the whole server.
            return DataChoice(backup, start)
        return DataChoice(contents.only(tables.loads), start, tables)

    def _choose_for_tables(self) -> DataChoice:
        """Choose the data for ``--table``, by what an earlier run with that option has left on the server."""
        session = self._session
        wanted = parse_patterns(self._request.tables)
        target = self._restore.state.position or self._end
        restored = RestoredTables.read(session)  # a run records this once it has reached its target
        is_same_restore = restored == RestoredTables(wanted.include, str(target), tuple(self._skipped))
        # No restore is unfinished, so the data is either the user's own or the result of a finished ``--table``.
        if self._server.journal is None and not is_empty(session):
            if restored is None:
                raise OperationError(
                    f"{self._name} has data", Reason.NOT_EMPTY, advice="For --table, use an empty server"
                )
            if not is_same_restore:
                raise restored.refusal(session)
            return self._confirm_restored_tables(wanted, restored)
        self._server.check_journal_for_tables(self._end)
        # Once a run has reached its target, it drops the tables that only its replay has needed. Without those, no
        # replay can go on to another target.
        return self._load_or_resume_tables(wanted, may_resume=restored is None or is_same_restore)

    def _confirm_restored_tables(self, wanted: ReplayFilter, restored: RestoredTables) -> DataChoice:
        """Keep the data of a server on which the same command has finished, or refuse it if that data has changed."""
        session = self._session
        backup, start = self._choose_backup(self._skipped)
        # The finished run has used a dump. Without one, nothing tells which tables the server should have.
        if isinstance(backup, StoredClone):
            raise restored.refusal(session)
        tables = self._select_tables(wanted, DumpContents(backup, session.tick), start)
        present = {tables.chosen.fold(table) for table in list_tables(session)}
        # Somebody has dropped or renamed a restored table since.
        if not present.issuperset(tables.kept):
            raise restored.refusal(session)
        # Only GTIDs can show that a client has written to the server since.
        if not start.is_by_position:
            self._server.refuse_own_writes(self._end)
        return DataChoice(None, start, tables)

    def _load_or_resume_tables(self, wanted: ReplayFilter, *, may_resume: bool) -> DataChoice:
        """Choose the part of a dump that has the tables, unless an unfinished replay of them can continue."""
        backup, start = self._choose_backup(self._skipped)
        if isinstance(backup, StoredClone):  # it has no parts, so the whole server is restored
            return DataChoice(backup, start)
        contents = DumpContents(backup, self._session.tick)
        tables = self._select_tables(wanted, contents, start)
        if may_resume and (resumed := self._resumed_tables(backup, tables)):
            return DataChoice(None, resumed, tables)
        return DataChoice(contents.only(tables.loads), start, tables)

    def _select_tables(self, wanted: ReplayFilter, contents: DumpContents, start: ReplayStart) -> TableSelection:
        """Return the wanted tables, together with those that their replay needs."""
        return survey_tables(self._restore, wanted, contents.definitions(), start, self._skipped, self._session.tick)

    def _resumed_tables(self, dump: SqlDump, tables: TableSelection) -> ReplayStart | None:
        """Return where the replay continues if an earlier run has loaded these tables from this dump; else None."""
        journal = self._server.journal
        if journal is None or journal.phase is Phase.LOADING:
            return None
        if journal.backup != dump.name or journal.tables != tables.key:
            return None
        if journal.is_by_position:
            return self._resumed_by_position()
        return self._existing.resumed_by_gtid(self._skipped)

    def _choose_backup(self, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        """Return the backup to load, and the start of its replay.

        Unless the user names one, the dump of an unfinished restore is preferred to any that was taken since, because
        the tables that are loaded from it can be kept.
        """
        journal = self._server.journal
        wanted = self._request.backup
        # Without --table, ``--backup none`` has been handled or refused before.
        if wanted == NO_BACKUP:
            raise OperationError(
                "--table loads its tables from a backup", Reason.BACKUP, advice="Leave out --backup none"
            )
        earlier = preferred_dump(self._session, accept_differences=self._request.accept_differences)
        # An earlier run with --table has finished its load. Its replay can continue only if the same dump is chosen.
        if self._request.tables and journal is not None and journal.phase is not Phase.LOADING:
            earlier = journal.backup
        # `earlier` is no id if it is '' or the name of a dump file. A clone has no loaded tables that could be kept.
        if wanted is None and is_backup_id(earlier) and not self._server.find_clone(earlier):
            with suppress(OperationError):  # it is gone, or does not fit this target
                return self._find_backup(earlier, skipped)
        return self._find_backup(wanted, skipped)

    def _find_backup(self, wanted: str | None, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        """Return the `wanted` backup, or with None the newest that leads to the target, and the start of its replay."""
        found = self._find_dump_or_clone(wanted, skipped)
        self._cold.chosen = found
        return found

    def _find_dump_or_clone(self, wanted: str | None, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        """Search the backups. If only some tables are needed, take a clone only when no dump fits."""
        request = self._request
        choose = partial(
            choose_dump,
            self._restore,
            self._session,
            wanted,
            skipped,
            accept_differences=request.accept_differences,
            offers_files=request.onward is None,
        )
        needs_some_tables = bool(request.tables) or request.onward is not None
        is_from_archive = wanted is None or is_backup_id(wanted)
        if needs_some_tables and is_from_archive:
            try:
                return choose(clone_login=None)  # without a login, clones are passed over
            except OperationError as error:
                # That reason means that no dump fits, so a clone is tried below.
                if error.reason is not Reason.BACKUP:
                    raise
        if not request.takes_clones:
            # This is so when the server has just refused a clone, and the job plans again.
            return choose(clone_login=None)
        return choose(clone_login=request.source_login or self._session.login)
