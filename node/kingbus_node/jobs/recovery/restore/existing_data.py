"""Find the GTIDs from which a replay continues on a server that has data, or refuse to continue there."""

from kingbus_node.binlog.executed import ExecutedSet, executed_from_json
from kingbus_node.cluster.filtered_replicas import find_filtered
from kingbus_node.dbserver.comparison.compare import compare, has_reached
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.facts.sessions import read_application_users
from kingbus_node.dbserver.facts.variables import read_status
from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.copies.history import History, check_archive_history
from kingbus_node.jobs.copies.skipped import skipped_earlier
from kingbus_node.jobs.recovery.restore.contents import NO_BACKUP
from kingbus_node.jobs.recovery.restore.destination import Destination
from kingbus_node.jobs.recovery.restore.plan import RestoreRequest
from kingbus_node.jobs.recovery.restore.record import RestoreJournal
from kingbus_node.jobs.recovery.restore.schema_changes import schema_changes
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import ReplayStart, find_replay_start, has_gtid, has_passed


class ExistingData:
    """Checks that a replay can start on a server's data. Methods raise OperationError, ServerError and StoreError."""

    def __init__(self, restore: Restore, session: DbaSession, request: RestoreRequest, server: Destination) -> None:
        self._restore = restore
        self._session = session
        self._request = request
        self._server = server
        self._name = str(session.address)

    def start_of_user_data(self, skipped: list[str], end: ExecutedSet) -> ReplayStart:
        """Return where the replay starts on data that must not be deleted, or refuse the server.

        `skipped` are the GTIDs to leave out, and `end` the source's GTIDs at the target.
        """
        start = self._start_by_gtid(skipped)
        wanted = self._request.backup or NO_BACKUP
        # The user has named a backup, which cannot be loaded over this data. That is no mistake if the server is at the
        # target already, as when a finished command is repeated, or if it has just that clone: on a server that ignores
        # persisted settings, a run that is killed during the clone's restart leaves no journal.
        if wanted != NO_BACKUP and not has_reached(start.position, end) and not self._server.is_clone_of(wanted):
            raise OperationError(
                f"{self._name} has data, so no backup is loaded into it",
                Reason.NOT_EMPTY,
                advice="Use an empty server, or to replay from its own GTIDs, leave out --backup",
            )
        if self._server.journal is None:  # otherwise an earlier run has checked this
            self._refuse_stranger(start.position, end)
        return start

    def _refuse_stranger(self, position: ExecutedSet, end: ExecutedSet) -> None:
        """Refuse a server whose GTIDs fit, but whose data is that of another cluster, or may be and is in use."""
        session = self._session
        restore = self._restore
        history = check_archive_history(restore.catalog, restore.state, session.login, session.address)
        if (history is History.PROVEN and position) or has_reached(position, end):
            # The data is proven to be from this archive's source, or there is nothing to replay on it. A server without
            # any GTID has nothing that could be compared, so its proof does not count.
            return
        if users := read_application_users(session):
            raise OperationError(
                f"{self._name} is in use by {', '.join(users)}, and nothing proves that its data is from this "
                "archive's source",
                Reason.IN_USE,
                advice="Check --into, or if it is the right server, disconnect those clients",
            )

    def resumed_by_gtid(self, skipped: list[str]) -> ReplayStart | None:
        """Return where an unfinished replay continues, or None if the backup has to be loaded again.

        That is so after any refusal of `_start_by_gtid`, as when the user has changed to an earlier target.
        """
        try:
            return self._start_by_gtid(skipped)
        except OperationError:
            return None

    def _start_by_gtid(self, skipped: list[str]) -> ReplayStart:
        """Return the start for the server's GTIDs, or refuse it if a replay from there would give the wrong data."""
        journal = self._server.journal
        position = self._server.position()
        if journal is None:  # the user has loaded the data
            if position:
                self._refuse_filtered_replica()
            elif self._request.backup != NO_BACKUP:
                raise OperationError(
                    f"{self._name} has data but no GTIDs",
                    Reason.NOT_EMPTY,
                    advice=f"Use an empty server, or set {self._session.dialect.position_variable} to the GTIDs of the "
                    "backup that it has. If that backup has none, add --backup none",
                )
        if beyond := compare(position, self._restore.state).errant():
            raise OperationError(
                f"{self._name} has {beyond}, which the source did not have at the target, and a replay cannot go back",
                Reason.POSITION,
                advice="Use an empty server, or one with an older backup",
            )
        start = find_replay_start(self._restore, position, self._name, skipped)
        self._refuse_other_skips(skipped, position, start)
        self._refuse_event_runs()
        # A replay runs under a temporary server_id. `Destination` clears it in the journal if the server has restarted.
        if journal is not None and journal.phase is Phase.REPLAYING and not journal.server_id:
            self._refuse_after_restart(journal, start)
        return start

    def _refuse_filtered_replica(self) -> None:
        """Refuse a server that has replicated through a table filter, and so has GTIDs without their rows."""
        if found := find_filtered(self._restore.state.metadata, self._server.identity.key):
            raise OperationError(
                f"{self._name} was a filtered replica of the user {found.user}, so it lacks rows",
                Reason.FILTERED,
                advice="Use an empty server, or if its data was replaced since, give it another "
                f"{self._session.dialect.identity_variable}",
            )

    def _refuse_other_skips(self, skipped: list[str], position: ExecutedSet, start: ReplayStart) -> None:
        """Refuse a server that has applied a transaction which is now to be left out, or the reverse."""
        journal = self._server.journal
        by_unfinished_run = set(journal.skipped if journal else ())
        by_finished_runs = skipped_earlier(self._session) - by_unfinished_run  # the user need not repeat these
        for gtid in sorted(by_unfinished_run.symmetric_difference(skipped) - by_finished_runs):
            # The two runs disagree on this GTID. That matters only if it is part of the restore, and the server is past
            # it.
            precedes_target = has_gtid(self._restore.state.executed or position, gtid)
            if precedes_target and has_passed(self._restore, start.position, gtid):
                has = f"already has {gtid}, so it cannot be left out" if gtid in skipped else f"has left out {gtid}"
                raise OperationError(f"{self._name} {has}", Reason.SKIP, advice="Start again on an empty server")

    def _refuse_event_runs(self) -> None:
        """Refuse a server whose scheduler has run an event since its start. The binlogs have those writes too."""
        if self._server.variables.get("event_scheduler") != "ON":
            return
        uptime = int(read_status(self._session, ["uptime"])["uptime"])
        started = f"UTC_TIMESTAMP() - INTERVAL {uptime + 1} SECOND"
        if ran := list_events(self._session, f"CONVERT_TZ(LAST_EXECUTED, TIME_ZONE, '+00:00') >= {started}"):
            raise OperationError(
                f"{self._name} has run the scheduled event {ran[0].name}, whose writes the replay would repeat",
                Reason.POSITION,
                advice="Load the backup again, with event_scheduler=OFF",
            )

    def _refuse_after_restart(self, journal: RestoreJournal, start: ReplayStart) -> None:
        """Refuse a server whose restart during the replay may have changed its data."""
        problem = ""
        # `fragile` says that the server's own settings or filters would apply the log wrongly. After a restart, MySQL
        # goes on with its old relay log, whereas MariaDB discards it.
        if journal.fragile and self._session.dialect.keeps_relay_logs:
            problem = "may have applied its relay log under its own filters or settings"
        elif self._creates_temporary_tables(journal, start):
            problem = "may have lost temporary tables"
        if problem:
            raise OperationError(
                f"{self._name} restarted during the replay, and {problem}",
                Reason.POSITION,
                advice="Start again from the backup",
            )

    def _creates_temporary_tables(self, journal: RestoreJournal, start: ReplayStart) -> bool:
        """Return whether the log has a statement on a temporary table, from the file where the first run began."""
        began = find_replay_start(
            self._restore, executed_from_json(start.position.flavor, journal.start), self._name, journal.skipped
        )
        with self._restore.open_reader() as reader:
            changes = schema_changes(reader, began.file.start_index, self._session.tick)
            return any(change.is_temporary for change in changes)
