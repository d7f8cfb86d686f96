"""Decide which backup ``restore --into`` loads, and where its replay starts. Nothing here changes the server."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import assert_never

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import (
    check_fixed_settings,
    exact_settings,
    has_system_zone_of,
    working_settings,
)
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.fill import Phase, SqlDump, has_partial_load, has_whole_load, preferred_dump
from kingbus_node.jobs.copies.inventory import refuse_foreign
from kingbus_node.jobs.copies.load import find_client
from kingbus_node.jobs.copies.resume import resume_position
from kingbus_node.jobs.copies.roles import Use
from kingbus_node.jobs.copies.time_zone import constant_offset, lacks_gtid, refuse_zone_statements
from kingbus_node.jobs.recovery.restore.choose_dump import choose_dump
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.cold_plan import ColdCheck
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP, ServerContents, classify_contents
from kingbus_node.jobs.recovery.restore.destination import Destination
from kingbus_node.jobs.recovery.restore.existing_data import ExistingData
from kingbus_node.jobs.recovery.restore.plan import Onward, RestorePlan, RestoreRequest
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.skipping import gtids_to_skip
from kingbus_node.jobs.recovery.restore.start import ReplayStart, check_binlogs, find_replay_start
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection, parse_patterns
from kingbus_node.jobs.recovery.restore.tables.server import RestoredTables, list_tables
from kingbus_node.jobs.recovery.restore.tables.survey import survey_tables
from kingbus_node.store.source_variables import SourceVariables, stored_variables


class RestorePlanner:
    """Makes the plan for one server."""

    def __init__(
        self, restore: Restore, session: DbaSession, request: RestoreRequest, note: CloneNote | None = None
    ) -> None:
        """`note`: that of a clone which this run has just made."""
        self._restore = restore
        self._session = session
        self._request = request
        self._last = restore if request.onward is None else request.onward.last
        self._name = str(session.address)
        self._server = Destination(restore, session, request, note)
        self._existing = ExistingData(restore, session, request, self._server)
        self._cold = ColdCheck(self._last, session, request)

    def after_clone(self, plan: RestorePlan) -> RestorePlan:
        """Return the rest of a plan whose clone has restarted the server. Raises as `plan`."""
        assert self._server.journal is not None
        start = plan.start
        if self._server.journal.phase is Phase.LOADED:
            start = find_replay_start(self._restore, self._server.position(), self._name, plan.skipped)
        exact = exact_settings(self._server.variables, stored_variables(self._restore.state.metadata))
        return replace(
            plan,
            start=start,
            dump=None,
            journal=self._server.journal,
            note=self._server.note,
            variables=self._server.variables,
            settings=working_settings(self._session, self._server.variables, parallel=True) | exact,
            fragile=bool(exact),
        )

    def plan(self) -> RestorePlan:
        """Raises OperationError, ServerError and StoreError, such as ThawNeededError."""
        with self._cold.explaining_failures():
            plan = self._plan()
            # Listings have shown that a stored backup's binlogs have no gap, which is enough for a dry run.
            if not (self._session.observer.dry_run and plan.dump is not None and is_backup_id(plan.dump.name)):
                name = self._name if plan.dump is None else plan.dump.name
                check_binlogs(self._restore, plan.start, name, self._session.tick)
        if not plan.is_done:
            self._cold.require_readable(None if plan.is_loaded else plan.dump, plan.start)
        return plan

    def _plan(self) -> RestorePlan:
        session = self._session
        state = self._restore.state
        variables = self._server.variables
        end = state.executed
        flavor = session.dialect.flavor
        if end is None or flavor is not state.flavor:
            raise OperationError(
                f"{self._name} is a {flavor} server, but the binlogs are from {state.flavor}", Reason.SETTINGS
            )
        # A clone has its donor's channels, but has not started them.
        is_cloned = self._server.note and not any(
            one.receiving or one.applying for one in ReplicaChannel(session).others()
        )
        self._server.refuse_if_in_use(Use.REPLICA if is_cloned else Use(0))
        self._server.refuse_source(end)
        if self._server.note is not None:
            self._server.refuse_own_writes(end)
        source = stored_variables(state.metadata)
        check_fixed_settings(session, variables, source, state.timestamp)
        skipped = gtids_to_skip(self._restore, session, self._request.skip, end)
        dump = None
        tables = None
        if self._request.onward is not None:
            dump, start, tables = self._plan_onward(self._request.onward)
        elif self._request.tables and not self._continues_clone():
            dump, start, tables = self._plan_tables(skipped, end)
        elif resumed := self._start_on_server(skipped, end):
            start = resumed
            self._cold.chosen = None, start
        else:
            dump, start = self._choose_dump_again(skipped)
        foreign = self._server.foreign_data("" if dump is None else dump.name)
        if dump is not None or tables is not None:  # a restore of some tables ends by dropping all others
            refuse_foreign(session, foreign)
        exact = exact_settings(variables, source)
        is_ordered = _has_one_order(start.position, self._last.state.executed or end)
        accepts = self._request.accept_differences
        key = "" if tables is None else tables.key
        sql = dump if isinstance(dump, SqlDump) else None
        same = sql if self._server.journal is not None and self._server.journal.tables == key else None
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
            journal=self._server.journal,
            note=self._server.note,
            variables=variables,
            settings=working_settings(session, variables, parallel=is_ordered, by_position=start.at is not None)
            | exact,
            fragile=bool(exact),
            is_done=dump is None
            and self._server.journal is None
            and (bool(tables) or has_reached(start.position, end)),
            system_zone=None if source is None else self._system_zone(source, start, skipped),
            foreign=foreign,
            request=self._request,
        )

    def _continues_clone(self) -> bool:
        journal = self._server.journal
        return (
            journal is not None
            and not (journal.spare or journal.tables)
            and bool(self._server.find_clone(journal.backup))
        )

    def _choose_dump(self, wanted: str | None, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        chosen = self._choose_by_kind(wanted, skipped)
        self._cold.chosen = chosen
        return chosen

    def _choose_by_kind(self, wanted: str | None, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        request = self._request
        session = self._session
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
        self._server.check_spare(onward.last.state.executed)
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
        session = self._session
        journal = self._server.journal
        wanted = parse_patterns(self._request.tables)
        state = self._restore.state
        reached = RestoredTables.read(session)
        is_same = reached == RestoredTables(wanted.include, str(state.position or end), tuple(skipped))
        is_filled = journal is None and not is_empty(session)
        if is_filled and reached is None:
            raise OperationError(f"{self._name} has data. For --table, use an empty server", Reason.NOT_EMPTY)
        if is_filled and reached is not None and not is_same:
            raise reached.refusal(session)
        self._server.check_journal_for_tables(end)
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
                self._server.refuse_own_writes(end)
            return None, start, tables
        # Once a run has reached its target, it drops the added tables, without which no replay can go on.
        if journal is not None and journal.phase is not Phase.LOADING and (reached is None or is_same):
            resume = self._resumed_by_position if journal.position else self._existing.resumed_by_gtid
            if (journal.backup, journal.tables) == (dump.name, tables.key) and (resumed := resume(skipped)):
                return None, resumed, tables
        return contents.only(tables.loads), start, tables

    def _choose_dump_again(self, skipped: list[str]) -> tuple[SqlDump | StoredClone, ReplayStart]:
        """Choose a dump, and prefer that of an unfinished restore to any that was taken since."""
        journal = self._server.journal
        wanted = self._request.backup
        if wanted == NO_BACKUP:
            raise OperationError("--table loads its tables from a backup. Leave out --backup none", Reason.BACKUP)
        earlier = preferred_dump(self._session, accept_differences=self._request.accept_differences)
        if self._request.tables and journal is not None and journal.phase is not Phase.LOADING:
            earlier = journal.backup
        if wanted is None and is_backup_id(earlier) and not self._server.find_clone(earlier):
            with suppress(OperationError):
                return self._choose_dump(earlier, skipped)
        return self._choose_dump(wanted, skipped)

    def _system_zone(self, source: SourceVariables, start: ReplayStart, skipped: list[str]) -> str | None:
        """Return `RestorePlan.system_zone`, or refuse a server that cannot be made to convert times as the source."""
        session = self._session
        restore = self._last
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

    def _start_on_server(self, skipped: list[str], end: ExecutedSet) -> ReplayStart | None:
        """Return the start for the data that the server has, or None if a backup is to be loaded."""
        journal = self._server.journal
        wanted = self._request.backup
        if self._request.spare or (journal is not None and journal.spare):
            self._server.check_spare(end)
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
                self._server.refuse_partial_backup()
                self._server.refuse_writes_since_load(end)
                return None
            case ServerContents.BACKUP_BY_POSITION:
                return self._resumed_by_position(skipped)
            case ServerContents.BACKUP_BY_GTID:
                self._server.refuse_own_writes(end)
                return self._existing.resumed_by_gtid(skipped)
            case ServerContents.OTHER_BACKUP:
                self._server.refuse_own_writes(end)
                return None
            case ServerContents.USER_DATA:
                self._server.refuse_own_writes(end)
                return self._existing.start_of_user_data(skipped, end)
            case ServerContents.USER_DATA_WITHOUT_GTIDS:
                raise OperationError(
                    f"without GTIDs, nothing tells which transactions {self._name} has. Use an empty server, and a "
                    "backup that `kingbus backup create` took",
                    Reason.NOT_EMPTY,
                )
            case unknown:
                assert_never(unknown)

    def _resumed_by_position(self, skipped: list[str]) -> ReplayStart | None:
        """Return where an unfinished replay by position continues, or None if it has to start over."""
        session = self._session
        journal = self._server.journal
        assert journal is not None
        at = resume_position(session, ReplicaChannel(session), journal)
        if at is None or journal.skipped != skipped or self._request.backup not in (None, journal.backup):
            return None
        try:
            self._choose_dump(journal.backup, skipped)  # the target may be another one by now
            return find_replay_start(self._restore, read_position(session), self._name, skipped, at)
        except OperationError:
            return None


def _has_one_order(position: ExecutedSet, end: ExecutedSet) -> bool:
    """Return whether parallel workers keep the order of this replay. MariaDB's apply different domains in any order."""
    if not isinstance(end, MariadbState):
        return True
    start = MariadbState.expect(position)
    return sum(start.newest(domain) != last for domain, last in end.position().items()) < 2
