"""Inspects a server for ``restore --into``, and decides what to do with it or refuses it. Nothing here changes it."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple, assert_never

from kingbus_node.archive.backups import Backup, BackupKind, BackupStore, is_backup_id
from kingbus_node.archive.bucket import ColdObjectError, NoObjectError
from kingbus_node.archive.format import ObjectError
from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, executed_from_json, parse_single_gtid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import Position
from kingbus_node.cluster.filtered_replicas import find_filtered
from kingbus_node.dbserver.comparison.compare import compare, has_reached
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ClientProgram, Login
from kingbus_node.dbserver.dba.position import anonymous_binlog, read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import (
    Settings,
    check_fixed_settings,
    exact_settings,
    has_system_zone_of,
    working_settings,
)
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.sessions import read_application_users
from kingbus_node.dbserver.facts.variables import Variables, read_status
from kingbus_node.jobs.copies.clone import StoredClone, bounds_problem
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.fill import Phase, SqlDump, has_partial_load, has_whole_load, preferred_dump
from kingbus_node.jobs.copies.history import History, check_archive_history
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.load import find_client
from kingbus_node.jobs.copies.resume import resume_position
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use, resolve
from kingbus_node.jobs.copies.skipped import skipped_earlier
from kingbus_node.jobs.copies.time_zone import constant_offset, lacks_gtid, refuse_zone_statements
from kingbus_node.jobs.recovery.restore.choose_dump import PartialDump, choose_dump
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP, ServerContents, classify_contents
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, find_replay_start, has_gtid, has_passed, locate
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection, parse_patterns
from kingbus_node.jobs.recovery.restore.tables.server import RestoredTables, list_tables
from kingbus_node.jobs.recovery.restore.tables.survey import survey_tables
from kingbus_node.serve.dump.mysql_start import writer_uuids
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.util.addresses import Address


class Onward(NamedTuple):
    """The rest of a restore on a spare server, which `RestoreInto.advance` takes beyond its first target."""

    last: Restore
    select: Callable[[Iterable[Statement], ReplayStart], TableSelection | None]  # given a dump's definitions


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """The user's choices. `backup` is an id, a file or `NO_BACKUP`; `managed`, the cluster's own servers."""

    backup: str | None = None
    skip: Sequence[str] = ()
    managed: Collection[Address] = ()
    accept_differences: bool = False
    spare: bool = False  # nobody needs the server's data: it keeps its journal, and each run loads it again
    tables: Sequence[str] = ()  # valid patterns; none for the whole server
    connections: int = 0  # that load the backup; 0 for the default
    source_login: Login | None = None  # for a clone, which brings the source's accounts; None for the session's
    takes_clones: bool = True
    onward: Onward | None = None
    awaits_source: Callable[[], bool] = bool  # asks whether the cluster has no source, and so uses none of `managed`


@dataclass(frozen=True, slots=True)
class RestorePlan:
    """The steps of a restore on one server."""

    start: ReplayStart
    end: ExecutedSet
    target: Position  # `end`, or if the source had no GTIDs there, a file and position
    skipped: list[str]  # in MariaDB's case, in the order of the log
    dump: SqlDump | StoredClone | None  # to load after emptying the server
    client: ClientProgram | None  # loads an SQL dump
    is_loaded: bool  # an earlier run has loaded all of `dump`, and has stopped at the comparison
    is_begun: bool  # an earlier run has loaded a part of `dump`, whose complete tables are kept
    tables: TableSelection | None  # None for the whole server
    journal: RestoreJournal | None  # of an unfinished restore
    note: CloneNote | None  # of a clone that has yet to be settled
    variables: Variables  # as they are now
    settings: Settings  # to change
    fragile: bool  # see `RestoreJournal.fragile`
    is_done: bool  # the server is at the target, and nothing is left to do
    system_zone: str | None  # the UTC offset that replayed statements get in place of the time zone SYSTEM
    request: RestoreRequest

    @property
    def lacks_data(self) -> bool:
        """Whether the server gets the source's GTIDs without all of its data."""
        return self.tables is not None or isinstance(self.dump, PartialDump)

    @property
    def has_replayed(self) -> bool:
        """Whether the server is at the target once it has `dump`, or if there is none, as it is."""
        return has_reached(self.start.at or self.start.position, self.target)


class RestorePlanner:
    """Makes the plan for one server."""

    def __init__(
        self, restore: Restore, session: DbaSession, request: RestoreRequest, note: CloneNote | None = None
    ) -> None:
        """`note`: that of a clone which this run has just made."""
        self._restore, self._session, self._request = restore, session, request
        self._last = restore if request.onward is None else request.onward.last
        self._name = str(session.address)
        self._variables = session.variables()
        self._identity = ServerIdentity.of(self._variables)
        self._journal = RestoreJournal.read(session, Command.RESTORE)
        if self._journal is not None and self._journal.server_id not in ("", self._variables["server_id"]):
            # It has restarted, and so has its own settings again.
            self._journal = replace(self._journal, server_id="", settings={}, filters={})
        self._note = note or CloneNote.read(session)
        if self._note is not None:
            self._journal = self._journal_of_clone(self._note)

    def _journal_of_clone(self, note: CloneNote) -> RestoreJournal:
        """Return the journal that a clone has deleted. The GTIDs were reset before it began, so any are the copy's."""
        journal = note.as_journal()
        if self._journal is not None:
            journal.server_id, journal.settings = self._journal.server_id, self._journal.settings | journal.settings
        if self._is_clone_of(note.backup):
            journal.phase, journal.start = Phase.LOADED, str(self._position())
        return journal

    def _find_clone(self, backup_id: str) -> Backup | None:
        catalog = self._restore.catalog
        try:
            backup = BackupStore(catalog.bucket, catalog.keys).get(backup_id)
        except (NoObjectError, ColdObjectError, ObjectError):
            return None
        return backup if backup.kind is BackupKind.CLONE else None

    def _is_clone_of(self, backup_id: str) -> bool:
        backup = self._find_clone(backup_id)
        return backup is not None and not bounds_problem(backup, self._session, self._restore.state)

    def after_clone(self, plan: RestorePlan) -> RestorePlan:
        """Return the rest of a plan whose clone has restarted the server. Raises as `plan`."""
        assert self._journal is not None
        start = plan.start
        if self._journal.phase is Phase.LOADED:
            start = find_replay_start(self._restore, self._position(), self._name, plan.skipped)
        exact = exact_settings(self._variables, stored_variables(self._restore.state.metadata))
        return replace(
            plan,
            start=start,
            dump=None,
            journal=self._journal,
            note=self._note,
            variables=self._variables,
            settings=working_settings(self._session, self._variables, parallel=True) | exact,
            fragile=bool(exact),
        )

    def plan(self) -> RestorePlan:
        """Raises OperationError, ServerError and StoreError."""
        session, state, variables = self._session, self._restore.state, self._variables
        end, flavor = state.executed, session.dialect.flavor
        if end is None or flavor is not state.flavor:
            raise OperationError(
                f"{self._name} is a {flavor} server, but the binlogs are from {state.flavor}", Reason.SETTINGS
            )
        # A clone has its donor's channels, but has not started them.
        is_cloned = self._note and not any(one.receiving or one.applying for one in ReplicaChannel(session).others())
        self._refuse_if_in_use(Use.REPLICA if is_cloned else Use(0))
        self._refuse_source(end)
        if self._note is not None:
            self._refuse_own_writes(end)
        source = stored_variables(state.metadata)
        check_fixed_settings(session, variables, source, state.timestamp)
        skipped = self._skipped(end)
        dump, tables = None, None
        if self._request.onward is not None:
            dump, start, tables = self._plan_onward(self._request.onward)
        elif self._request.tables and not self._continues_clone():
            dump, start, tables = self._plan_tables(skipped, end)
        elif resumed := self._start_on_server(skipped, end):
            start = resumed
        else:
            dump, start = self._choose_dump_again(skipped)
        exact = exact_settings(variables, source)
        is_ordered = _has_one_order(start.position, self._last.state.executed or end)
        accepts, key = self._request.accept_differences, "" if tables is None else tables.key
        sql = dump if isinstance(dump, SqlDump) else None
        same = sql if self._journal is not None and self._journal.tables == key else None
        return RestorePlan(
            start=start,
            end=end,
            target=state.position or end,
            skipped=skipped,
            dump=dump,
            client=None if sql is None else find_client(session),
            is_loaded=same is not None and has_whole_load(session, same, accept_differences=accepts),
            is_begun=same is not None and is_backup_id(same.name) and has_partial_load(session, same),
            tables=tables,
            journal=self._journal,
            note=self._note,
            variables=variables,
            settings=working_settings(session, variables, parallel=is_ordered, by_position=start.at is not None)
            | exact,
            fragile=bool(exact),
            is_done=dump is None and self._journal is None and (bool(tables) or has_reached(start.position, end)),
            system_zone=None if source is None else self._system_zone(source, start, skipped),
            request=self._request,
        )

    def _refuse_if_in_use(self, allowed: Use) -> None:
        """Refuse a server that is in use. A cluster that awaits its source does not use the servers that it lists."""
        own, request = resolve(self._session.address), self._request
        if any(own & resolve(address) for address in request.managed) and request.awaits_source():
            allowed |= Use.LISTED | Use.FENCED
        refuse_if_in_use(self._session, self._variables, request.managed, allowed)

    def _continues_clone(self) -> bool:
        journal = self._journal
        return journal is not None and not (journal.spare or journal.tables) and bool(self._find_clone(journal.backup))

    def _choose_dump(self, wanted: str | None, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        request, session = self._request, self._session
        choose = partial(
            choose_dump,
            self._restore,
            session,
            wanted,
            skipped,
            accept_partial=request.accept_differences,
            offers_files=request.onward is None,
        )
        if (request.tables or request.onward) and (wanted is None or is_backup_id(wanted)):
            try:
                return choose(clone_login=None)
            except OperationError as error:
                if error.reason is not Reason.BACKUP:
                    raise
        return choose(clone_login=(request.source_login or session.login) if request.takes_clones else None)

    def _plan_onward(self, onward: Onward) -> tuple[SqlDump | StoredClone, ReplayStart, TableSelection | None]:
        assert onward.last.state.executed is not None
        self._check_spare(onward.last.state.executed)
        dump, start = self._choose_dump_again([])
        if isinstance(dump, StoredClone):
            return dump, start, None
        contents = DumpContents(dump, self._session.tick)
        tables = onward.select(contents.definitions(), start)
        return dump if tables is None else contents.only(tables.loads), start, tables

    def _plan_tables(
        self, skipped: list[str], end: ExecutedSet
    ) -> tuple[SqlDump | StoredClone | None, ReplayStart, TableSelection | None]:
        """Return the part of a backup to load, unless the server has it; the start of the replay; and the tables,
        unless there is only a clone, which has no parts.
        """
        session, journal, wanted = self._session, self._journal, parse_patterns(self._request.tables)
        state, reached = self._restore.state, RestoredTables.read(session)
        is_same = reached == RestoredTables(wanted.include, str(state.position or end), tuple(skipped))
        is_filled = journal is None and not is_empty(session)
        if is_filled and reached is None:
            raise OperationError(f"{self._name} has data. For --table, use an empty server", Reason.NOT_EMPTY)
        if is_filled and reached is not None and not is_same:
            raise reached.refusal(session)
        self._check_journal_for_tables(end)
        dump, start = self._choose_dump_again(skipped)
        if isinstance(dump, StoredClone):
            if is_filled and reached is not None:
                raise reached.refusal(session)
            return dump, start, None
        contents = DumpContents(dump, session.tick)
        tables = survey_tables(self._restore, wanted, contents.definitions(), start, skipped, session.tick)
        if is_filled and reached is not None:
            if {*tables.kept} - {*map(tables.chosen.fold, list_tables(session))}:
                raise reached.refusal(session)
            if start.at is None:
                self._refuse_own_writes(end)
            return None, start, tables
        # Once a run has reached its target, it drops the added tables, without which no replay can go on.
        if journal is not None and journal.phase is not Phase.LOADING and (reached is None or is_same):
            resume = self._resumed_by_position if journal.position else self._resumed_by_gtid
            if (journal.backup, journal.tables) == (dump.name, tables.key) and (resumed := resume(skipped)):
                return None, resumed, tables
        return contents.only(tables.loads), start, tables

    def _check_journal_for_tables(self, end: ExecutedSet) -> None:
        if self._journal is None:
            return
        if not self._journal.tables:  # its accounts may be half replaced
            command = "`kingbus backup verify`" if self._journal.spare else "an unfinished restore of the whole server"
            raise OperationError(
                f"{self._name} has what {command} has left. For --table, use another server", Reason.UNFINISHED
            )
        self._refuse_writes_since_load(end)

    def _choose_dump_again(self, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        """Choose a dump, and prefer that of an unfinished restore to any that was taken since."""
        journal, wanted = self._journal, self._request.backup
        if wanted == NO_BACKUP:
            raise OperationError("--table loads its tables from a backup. Leave out --backup none", Reason.BACKUP)
        earlier = preferred_dump(self._session, accept_differences=self._request.accept_differences)
        if self._request.tables and journal is not None and journal.phase is not Phase.LOADING:
            earlier = journal.backup
        if wanted is None and is_backup_id(earlier) and not self._find_clone(earlier):
            with suppress(OperationError):
                return self._choose_dump(earlier, skipped)
        return self._choose_dump(wanted, skipped)

    def _system_zone(self, source: SourceVariables, start: ReplayStart, skipped: list[str]) -> str | None:
        """Return `RestorePlan.system_zone`, or refuse a server that cannot be made to convert times as the source."""
        session, restore = self._session, self._last
        if has_system_zone_of(session, source, restore.state.timestamp):
            return None
        if (offset := constant_offset(source)) is None:
            index = start.file.start_index
            if start.at is not None:
                with restore.open_reader() as reader:
                    index, _ = reader.locate(start.file.id, start.at.offset)
            events = restore.events_from(index, session.tick)
            refuse_zone_statements(
                session, source, events, lambda gtid: gtid not in skipped and lacks_gtid(start.position, gtid)
            )
        return offset

    def _refuse_source(self, end: ExecutedSet) -> None:
        """Refuse a source that nobody is reading from, or a copy that cannot be told from one."""
        session, own = self._session, self._identity.name
        if session.dialect.has_server_uuid:
            if own in writer_uuids(self._restore.state):
                raise OperationError(
                    f"{self._name} is a source, or has its server_uuid {own}. Use a new server, or if this one is a "
                    "copy, delete its auto.cnf and restart it",
                    Reason.IN_USE,
                )
        elif self._journal is None and own in end.writers() and _unapplied(read_gtids(session)).written_by(own):
            raise OperationError(
                f"{self._name} is a source, or has written under its server_id {own}. Use a new server, or if this "
                "one is a copy, give it another server_id",
                Reason.IN_USE,
            )

    def _skipped(self, end: ExecutedSet) -> list[str]:
        """Return the GTIDs to leave out."""
        try:
            gtids = sorted({parse_single_gtid(end.flavor, text)[0] for text in self._request.skip})
        except BinlogError as error:
            raise OperationError(f"--skip-gtid {error}", Reason.SKIP) from error
        for gtid in gtids:
            if not has_gtid(end, gtid):
                raise _no_such_transaction(gtid)
        if self._session.dialect.has_separate_position:  # the replay stops at each, to move the position past it
            return sorted(gtids, key=self._place_of_skipped)
        return gtids

    def _place_of_skipped(self, gtid: str) -> tuple[int, int]:
        """Return where the log has a MariaDB transaction, or refuse to leave it out."""
        found = locate(self._restore, gtid)
        if found is None:
            raise _no_such_transaction(gtid)
        if found.starts_alter:
            raise OperationError(
                f"{gtid} only starts a two-phase ALTER, which would run without it. Leave out the later "
                "transaction that `kingbus binlogs search` lists with the same statement instead",
                Reason.SKIP,
            )
        return found.place

    def _start_on_server(self, skipped: list[str], end: ExecutedSet) -> ReplayStart | None:
        """Return the start for the data that the server has, or None if a backup is to be loaded."""
        journal, wanted = self._journal, self._request.backup
        if self._request.spare or (journal is not None and journal.spare):
            self._check_spare(end)
            return None
        by_position = self._restore.state.metadata.by_position
        contents = classify_contents(journal, wanted, is_empty=is_empty(self._session), target_by_position=by_position)
        is_kept = contents in (ServerContents.USER_DATA, ServerContents.USER_DATA_WITHOUT_GTIDS)
        if is_kept and (reached := RestoredTables.read(self._session)):
            raise reached.refusal(self._session)
        match contents:
            case ServerContents.EMPTY:
                return None
            case ServerContents.PARTIAL_BACKUP | ServerContents.SOME_TABLES:
                self._refuse_partial_backup()
                self._refuse_writes_since_load(end)
                return None
            case ServerContents.BACKUP_BY_POSITION:
                return self._resumed_by_position(skipped)
            case ServerContents.BACKUP_BY_GTID:
                self._refuse_own_writes(end)
                return self._resumed_by_gtid(skipped)
            case ServerContents.OTHER_BACKUP:
                self._refuse_own_writes(end)
                return None
            case ServerContents.USER_DATA:
                self._refuse_own_writes(end)
                return self._start_of_user_data(skipped, end)
            case ServerContents.USER_DATA_WITHOUT_GTIDS:
                raise OperationError(
                    f"without GTIDs, nothing tells which transactions {self._name} has. Use an empty server, and a "
                    "backup that `kingbus backup create` took",
                    Reason.NOT_EMPTY,
                )
            case unknown:
                assert_never(unknown)

    def _check_spare(self, end: ExecutedSet) -> None:
        """Refuse to empty a server, unless it has only what a test of a backup or an undo has loaded."""
        journal = self._journal
        if journal is None:
            if not is_empty(self._session):
                command = "backup verify" if self._request.onward is None else "binlogs undo"
                raise OperationError(
                    f"{self._name} has data that `kingbus {command}` did not load. Use an empty server",
                    Reason.NOT_EMPTY,
                )
        elif not journal.spare:
            raise OperationError(
                f"`kingbus restore --into` has not finished on {self._name}. Use another server", Reason.UNFINISHED
            )
        elif self._request.backup == NO_BACKUP:
            raise OperationError(
                f"{self._name} has only what `kingbus backup verify` has left. Load a backup", Reason.BACKUP
            )
        else:
            self._refuse_writes_since_load(end)

    def _refuse_writes_since_load(self, end: ExecutedSet) -> None:
        assert self._journal is not None
        if not self._journal.position and self._journal.phase is not Phase.LOADING:
            self._refuse_own_writes(end)

    def _refuse_partial_backup(self) -> None:
        """Refuse to replay on half a backup."""
        assert self._journal is not None
        if self._request.backup == NO_BACKUP:
            raise OperationError(
                f"{self._name} has only a part of backup {self._journal.backup}. Load a backup", Reason.BACKUP
            )

    def _start_of_user_data(self, skipped: list[str], end: ExecutedSet) -> ReplayStart:
        start = self._start_by_gtid(skipped)
        wanted = self._request.backup or NO_BACKUP
        # On a server that ignores persisted settings, a run that is killed during the restart leaves only the clone.
        if wanted != NO_BACKUP and not has_reached(start.position, end) and not self._is_clone_of(wanted):
            raise OperationError(
                f"{self._name} has data, so no backup is loaded into it. Use an empty server, or to replay from its "
                "own GTIDs, leave out --backup",
                Reason.NOT_EMPTY,
            )
        if self._journal is None:
            self._refuse_stranger(start.position, end)
        return start

    def _refuse_stranger(self, position: ExecutedSet, end: ExecutedSet) -> None:
        """Refuse a server whose GTIDs fit, but whose data is that of another cluster, or may be and is in use."""
        session, restore = self._session, self._restore
        history = check_archive_history(restore.catalog, restore.state, session.login, session.address)
        if (history is History.PROVEN and position) or has_reached(position, end):
            return
        if users := read_application_users(session):
            raise OperationError(
                f"{self._name} is in use by {', '.join(users)}, and nothing proves that its data is from this "
                "archive's source. Check --into, or if it is the right server, disconnect those clients",
                Reason.IN_USE,
            )

    def _resumed_by_gtid(self, skipped: list[str]) -> ReplayStart | None:
        """Return where an unfinished replay continues, or None if it has to start over, as for an earlier target."""
        try:
            return self._start_by_gtid(skipped)
        except OperationError:
            return None

    def _resumed_by_position(self, skipped: list[str]) -> ReplayStart | None:
        """Return where an unfinished replay by position continues, or None if it has to start over."""
        session, journal = self._session, self._journal
        assert journal is not None
        at = resume_position(session, ReplicaChannel(session), journal)
        if at is None or journal.skipped != skipped or self._request.backup not in (None, journal.backup):
            return None
        try:
            self._choose_dump(journal.backup, skipped)  # the target may be another one by now
            return find_replay_start(self._restore, read_position(session), self._name, skipped, at)
        except OperationError:
            return None

    def _refuse_own_writes(self, end: ExecutedSet) -> None:
        """Refuse a server with transactions that no source had."""
        session, dialect = self._session, self._session.dialect
        position = read_position(session)
        own: ExecutedSet
        if dialect.has_separate_position:
            # What it has replayed beyond the target is not its own, and shows in its position.
            replayed = position.writers() | end.writers()
            logged = MariadbState.expect(read_gtids(session).executed)
            own = MariadbState(gtid for gtid in logged if str(gtid.server) not in replayed)
        else:
            own = position.written_by(self._identity.name)
        found = str(own)
        if not own and position and (binlog := anonymous_binlog(session)):
            found = f"they are in {binlog}, without GTIDs"  # as after a restore that has put gtid_mode back to OFF
        if not found:
            return
        advice = dialect.reset_binlogs
        if not dialect.has_separate_position:  # the reset deletes the position too
            advice += f"; SET GLOBAL {dialect.position_variable} = '{position.beyond(own)}'"
        raise OperationError(
            f"{self._name} has transactions that the source did not have at the target: {found}. Use an empty "
            f"server, or if they only set the server up or loaded the backup, run: {advice}",
            Reason.POSITION,
        )

    def _start_by_gtid(self, skipped: list[str]) -> ReplayStart:
        session, journal = self._session, self._journal
        position = self._position()
        if not position and journal is None and self._request.backup != NO_BACKUP:
            variable = session.dialect.position_variable
            raise OperationError(
                f"{self._name} has data but no GTIDs. Use an empty server, or set {variable} to the GTIDs of the "
                "backup that it has. If that backup has none, add --backup none",
                Reason.NOT_EMPTY,
            )
        if journal is None and position and (found := find_filtered(self._restore.state.metadata, self._identity.key)):
            raise OperationError(
                f"{self._name} was a filtered replica of the user {found.user}, so it lacks rows. Use an empty server, "
                f"or if its data was replaced since, give it another {session.dialect.identity_variable}",
                Reason.FILTERED,
            )
        if beyond := compare(position, self._restore.state).errant():
            raise OperationError(
                f"{self._name} has {beyond}, which the source did not have at the target, and a replay cannot go "
                "back. Use an empty server, or one with an older backup",
                Reason.POSITION,
            )
        start = find_replay_start(self._restore, position, self._name, skipped)
        recorded = set(journal.skipped if journal else ())
        for gtid in sorted(recorded.symmetric_difference(skipped) - (skipped_earlier(session) - recorded)):
            is_known = has_gtid(self._restore.state.executed or position, gtid)
            if is_known and has_passed(self._restore, start.position, gtid):
                has = f"already has {gtid}, so it cannot be left out" if gtid in skipped else f"has left out {gtid}"
                raise OperationError(f"{self._name} {has}. Start again on an empty server", Reason.SKIP)
        self._refuse_event_runs()
        if journal is not None and journal.phase is Phase.REPLAYING and not journal.server_id:
            self._refuse_after_restart(journal, start)
        return start

    def _position(self) -> ExecutedSet:
        """Return the GTIDs that describe the server's data."""
        if self._note is not None:
            return with_abandoned(read_position(self._session), self._restore.state)
        if not self._session.dialect.has_separate_position:
            return read_position(self._session)
        gtids = read_gtids(self._session)
        position = gtids.applied
        if not _unapplied(gtids):
            return position
        logged = MariadbState.parse(str(gtids.executed))  # the newest of each domain
        if position:
            raise OperationError(
                f"the gtid_slave_pos of {self._name}, {position}, is behind its own binlog, {logged}. On a copy of a "
                "source's files, run SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; after loading a dump, RESET MASTER",
                Reason.POSITION,
            )
        return logged  # a copy of a source's files

    def _refuse_event_runs(self) -> None:
        if self._variables.get("event_scheduler") != "ON":
            return
        uptime = int(read_status(self._session, ["uptime"])["uptime"])
        started = f"UTC_TIMESTAMP() - INTERVAL {uptime + 1} SECOND"
        if ran := list_events(self._session, f"CONVERT_TZ(LAST_EXECUTED, TIME_ZONE, '+00:00') >= {started}"):
            raise OperationError(
                f"{self._name} has run the scheduled event {ran[0].name}, whose writes the replay would repeat. Load "
                "the backup again, with event_scheduler=OFF",
                Reason.POSITION,
            )

    def _refuse_after_restart(self, journal: RestoreJournal, start: ReplayStart) -> None:
        """Refuse a server whose restart during the replay may have changed its data."""
        problem = ""
        if journal.fragile and self._session.dialect.keeps_relay_logs:
            problem = "may have applied its relay log under its own filters or settings"
        elif self._creates_temporary_tables(journal, start):
            problem = "may have lost temporary tables"
        if problem:
            raise OperationError(
                f"{self._name} restarted during the replay, and {problem}. Start again from the backup", Reason.POSITION
            )

    def _creates_temporary_tables(self, journal: RestoreJournal, start: ReplayStart) -> bool:
        began = find_replay_start(
            self._restore, executed_from_json(start.position.flavor, journal.start), self._name, journal.skipped
        )
        with self._restore.open_reader() as reader:
            changes = schema_changes(reader, began.file.start_index, self._session.tick)
            return any(change.is_temporary for change in changes)


def _no_such_transaction(gtid: str) -> OperationError:
    return OperationError(
        f"cannot leave out {gtid}: the archive has no such transaction before the target", Reason.SKIP
    )


def _unapplied(gtids: ServerGtids) -> MariadbState:
    """Return the last GTIDs of a MariaDB server's binlog that it has not applied as a replica."""
    return MariadbState(gtid for gtid in MariadbState.expect(gtids.executed) if not gtids.applied.reaches(gtid))


def _has_one_order(position: ExecutedSet, end: ExecutedSet) -> bool:
    """Return whether parallel workers keep the order of this replay. MariaDB's apply different domains in any order."""
    if not isinstance(end, MariadbState):
        return True
    start = MariadbState.expect(position)
    return sum(start.newest(domain) != last for domain, last in end.position().items()) < 2
