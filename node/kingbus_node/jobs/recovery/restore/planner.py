"""Makes the plan of ``restore --into``. Nothing here changes the server.

The planner checks that the server may be written to, lets `choose_data` find the data on which the replay begins, and
returns the kind of plan that fits this data.
"""

from contextlib import suppress
from dataclasses import replace

from kingbus_node.archive.backups import is_backup_id
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import (
    check_fixed_settings,
    exact_settings,
    has_system_zone_of,
    working_settings,
)
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.parallel_safety import (
    DEPENDENCY_TRACKING,
    FORMAT,
    SourceLog,
    always_tracks_write_sets,
    release_hazard,
    worker_hazard,
    write_set_hazard,
)
from kingbus_node.jobs.copies.clone import StoredClone
from kingbus_node.jobs.copies.fill import Phase, SqlDump, has_partial_load, has_whole_load
from kingbus_node.jobs.copies.inventory import refuse_foreign
from kingbus_node.jobs.copies.load import find_client
from kingbus_node.jobs.copies.roles import Use
from kingbus_node.jobs.copies.time_zone import constant_offset, lacks_gtid, refuse_zone_statements
from kingbus_node.jobs.recovery.restore.choose_data import DataChoice, DataChooser
from kingbus_node.jobs.recovery.restore.cloned import CloneNote
from kingbus_node.jobs.recovery.restore.cold_plan import ColdCheck
from kingbus_node.jobs.recovery.restore.destination import Destination
from kingbus_node.jobs.recovery.restore.plan import (
    ClonePlan,
    EarlierLoad,
    LoadDumpPlan,
    NothingToDoPlan,
    Preparation,
    ReplayOnlyPlan,
    ReplayRange,
    RestorePlan,
    RestoreRequest,
)
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.skipping import gtids_to_skip
from kingbus_node.jobs.recovery.restore.start import ReplayStart, check_binlogs, find_replay_start
from kingbus_node.jobs.recovery.restore.tables.selection import TableSelection
from kingbus_node.store.errors import PurgedError, RetryLaterError
from kingbus_node.store.source_variables import SourceVariables, stored_variables


class RestorePlanner:
    """Makes the plan for one server. Methods raise OperationError, ServerError and StoreError."""

    def __init__(
        self, restore: Restore, session: DbaSession, request: RestoreRequest, clone_note: CloneNote | None = None
    ) -> None:
        """Read the server's state. `clone_note` is given if this run has just cloned the server."""
        self._restore = restore
        self._session = session
        self._request = request
        # ``binlogs undo`` sets `onward`, because it replays on to later targets. The plan must fit the last of them.
        self._whole_log = restore if request.onward is None else request.onward.last
        self._name = str(session.address)
        self._server = Destination(restore, session, request, clone_note)
        self._cold = ColdCheck(self._whole_log, session, request)

    def plan(self) -> RestorePlan:
        """Return the plan, after checking that the archive has all that it needs. Also raises ThawNeededError."""
        with self._cold.explaining_failures():
            plan = self._make_plan()
            self._check_binlogs(plan)
        if isinstance(plan, LoadDumpPlan) and plan.earlier_load is EarlierLoad.COMPLETE:
            self._cold.require_readable(None, plan.start)  # the dump is not read again
        elif not isinstance(plan, NothingToDoPlan):
            self._cold.require_readable(plan.dump, plan.start)
        return plan

    def after_clone(self, plan: ClonePlan) -> ReplayOnlyPlan:
        """Return the rest of a plan whose clone has restarted the server, which now has other GTIDs and settings."""
        server = self._server
        assert server.journal is not None
        replay = plan.replay
        if server.journal.phase is Phase.LOADED:  # otherwise the clone has failed, which the caller reports
            start = find_replay_start(self._restore, server.position(), self._name, replay.skipped)
            replay = replace(replay, start=start)
        parallel = self._is_safe_in_parallel(replay.start)
        preparation = Preparation(
            unfinished=server.unfinished,
            foreign=plan.preparation.foreign,
            variables=server.variables,
            exact_settings=exact_settings(server.variables, self._source_variables()),
            working_settings=working_settings(self._session, server.variables, parallel=parallel),
        )
        return ReplayOnlyPlan(plan.request, replay, preparation, tables=None)

    def _make_plan(self) -> RestorePlan:
        """Check the server, choose the data, and return the kind of plan for that choice."""
        request = self._request
        end = self._target_gtids()
        self._check_server(end)
        skipped = gtids_to_skip(self._restore, self._session, request.skip, end)
        choice = DataChooser(self._restore, self._session, request, self._server, self._cold, skipped, end).choose()
        foreign = self._check_foreign_data(choice)

        if isinstance(choice.backup, SqlDump):
            client = find_client(self._session)
            earlier_load = self._earlier_load(choice.backup, choice.tables)
            preparation = self._preparation(choice.start, foreign)
            replay = self._replay_range(choice.start, end, skipped)
            return LoadDumpPlan(request, replay, preparation, choice.tables, choice.backup, client, earlier_load)

        preparation = self._preparation(choice.start, foreign)
        replay = self._replay_range(choice.start, end, skipped)
        if isinstance(choice.backup, StoredClone):
            return ClonePlan(request, replay, preparation, choice.backup)
        if self._is_finished(choice, end):
            return NothingToDoPlan(request, replay, choice.tables)
        return ReplayOnlyPlan(request, replay, preparation, choice.tables)

    def _target_gtids(self) -> ExecutedSet:
        """Return the source's GTIDs at the target. Refuse a MySQL server for MariaDB's binlogs, and the reverse."""
        state = self._restore.state
        flavor = self._session.dialect.flavor
        if state.executed is None or flavor is not state.flavor:
            raise OperationError(
                f"{self._name} is a {flavor} server, but the binlogs are from {state.flavor}", Reason.SETTINGS
            )
        return state.executed

    def _source_variables(self) -> SourceVariables | None:
        """Return the source's settings at the target, if the archive has them."""
        return stored_variables(self._restore.state.metadata)

    def _check_server(self, end: ExecutedSet) -> None:
        """Refuse a server that is in use, or that only a restart could give the settings of the replay."""
        server = self._server
        is_new_clone = server.clone_note is not None
        allowed = Use(0)
        if is_new_clone:  # it has its donor's channels, but has not started them
            channels = ReplicaChannel(self._session).others()
            if not any(channel.receiving or channel.applying for channel in channels):
                allowed = Use.REPLICA
        server.refuse_if_in_use(allowed)
        server.refuse_source(end)
        if is_new_clone:  # a client may have written to it since its restart
            server.refuse_own_writes(end)
        check_fixed_settings(self._session, server.variables, self._source_variables(), self._restore.state.timestamp)

    def _check_foreign_data(self, choice: DataChoice) -> list[TableName]:
        """Return the objects that other clients have created since an earlier run. Refuse to delete them."""
        foreign = self._server.foreign_data("" if choice.backup is None else choice.backup.name)
        # A load empties the server, and a restore of some tables ends by dropping all others.
        if choice.backup is not None or choice.tables is not None:
            refuse_foreign(self._session, foreign)
        return foreign

    def _is_finished(self, choice: DataChoice, end: ExecutedSet) -> bool:
        """Return whether a server that keeps its data needs no replay, and has no settings to be changed back."""
        # An unfinished restore still has its last steps to do, even at the target.
        if self._server.journal is not None:
            return False
        # Without a journal, tables are kept only if the same command has restored them up to the same target.
        return choice.tables is not None or has_reached(choice.start.position, end)

    def _earlier_load(self, dump: SqlDump, tables: TableSelection | None) -> EarlierLoad:
        """Return how much of a dump an interrupted run has loaded. That counts only if it chose the same tables."""
        journal = self._server.journal
        tables_key = "" if tables is None else tables.key
        if journal is None or journal.tables != tables_key:
            return EarlierLoad.NONE
        is_complete = has_whole_load(self._session, dump, accept_differences=self._request.accept_differences)
        # A dump file has no fingerprints, which tell the complete tables from the others.
        is_partial = is_backup_id(dump.name) and has_partial_load(self._session, dump)
        if is_complete:
            return EarlierLoad.COMPLETE
        return EarlierLoad.PARTIAL if is_partial else EarlierLoad.NONE

    def _preparation(self, start: ReplayStart, foreign: list[TableName]) -> Preparation:
        """Return the server's present state, and the settings that it needs for a replay from `start`."""
        variables = self._server.variables
        parallel = self._is_safe_in_parallel(start)
        return Preparation(
            unfinished=self._server.unfinished,
            foreign=foreign,
            variables=variables,
            exact_settings=exact_settings(variables, self._source_variables()),
            working_settings=working_settings(
                self._session, variables, parallel=parallel, by_position=start.is_by_position
            ),
        )

    def _is_safe_in_parallel(self, replay_start: ReplayStart) -> bool:
        """Return whether workers are known to replay the log exactly from there on: see `parallel_safety`."""
        start = replay_start.position
        if not isinstance(start, MariadbState):
            last = Dialect.of(self._whole_log.state.metadata.source.version)
            if always_tracks_write_sets(last):  # an earlier release may have written a part of the replay
                return worker_hazard(last) is None and self._source_version_at(replay_start) == last.version_text
            source = self._source_variables()
            values = {} if source is None else source.global_values
            if values.get(DEPENDENCY_TRACKING, "COMMIT_ORDER") == "COMMIT_ORDER":
                return True
            dialect = Dialect.of(self._restore.state.metadata.source.version)
            return write_set_hazard(dialect, str(values.get(FORMAT))) is None
        log = SourceLog.of(self._restore.state)
        ends = MariadbState.expect(self._whole_log.state.executed or self._restore.state.executed).position()
        has_one_domain = sum(start.newest(domain) != last for domain, last in ends.items()) < 2
        has_only_rows = log is not None and log.has_only_rows_after(start)
        return has_one_domain and has_only_rows and release_hazard(self._session.dialect) is None

    def _source_version_at(self, start: ReplayStart) -> str | None:
        """Return the version of the source that has written the first file of a replay, or None if it is unreadable."""
        with suppress(PurgedError, RetryLaterError), self._whole_log.open_reader() as reader:
            return reader.state_after(start.file.start_index).metadata.source.version
        return None

    def _replay_range(self, start: ReplayStart, end: ExecutedSet, skipped: list[str]) -> ReplayRange:
        # The position is a binlog file and offset if the source had no GTIDs at the target.
        target = self._restore.state.position or end
        return ReplayRange(start, end, target, skipped, self._system_zone(start, skipped))

    def _system_zone(self, start: ReplayStart, skipped: list[str]) -> str | None:
        """Return the source's UTC offset if the server has another system time zone; None if nothing needs replacing.

        No offset can stand for a zone with summer time. The server is then refused if a replayed statement uses it.
        """
        session = self._session
        log = self._whole_log
        source = self._source_variables()
        if source is None or has_system_zone_of(session, source, log.state.timestamp):
            return None
        offset = constant_offset(source)
        if offset is not None:
            return offset

        def is_replayed(gtid: str) -> bool:
            return gtid not in skipped and lacks_gtid(start.position, gtid)

        index = start.file.start_index
        if start.at is not None:
            # The replay goes by binlog position, so the search can skip what precedes that.
            with log.open_reader() as reader:
                index, _ = reader.locate(start.file.id, start.at.offset)
        refuse_zone_statements(session, source, log.events_from(index, session.tick), is_replayed)
        return None

    def _check_binlogs(self, plan: RestorePlan) -> None:
        """Refuse a plan whose replay needs a binlog file that cannot be read."""
        if plan.dump is None:  # nothing is loaded, so a refusal names the server instead of a backup
            check_binlogs(self._restore, plan.start, self._name, self._session.tick)
        # Listings have shown that a stored backup's binlogs have no gap, which is enough for a dry run.
        elif not (self._session.observer.dry_run and is_backup_id(plan.dump.name)):
            check_binlogs(self._restore, plan.start, plan.dump.name, self._session.tick)
