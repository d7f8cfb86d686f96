"""Inspects a server for ``restore --into``, and decides what to do with it or refuses it. Nothing here changes it."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.archive.usable_backups import gtids_beyond
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.binlog.gtid import GtidSet, parse_uuid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import Position
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import ClientProgram
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import Settings, check_fixed_settings, exact_settings, working_settings
from kingbus_node.dbserver.events import list_events
from kingbus_node.provision.fill import Phase, SqlDump
from kingbus_node.provision.follow import has_reached
from kingbus_node.provision.journal import Command
from kingbus_node.provision.load import find_client
from kingbus_node.provision.resume import resume_position
from kingbus_node.provision.roles import refuse_if_in_use
from kingbus_node.restore.choose_backup import choose_dump
from kingbus_node.restore.record import RestoreJournal, skipped_earlier
from kingbus_node.restore.schema_changes import schema_changes
from kingbus_node.restore.server import Restore
from kingbus_node.restore.start import Start, find_replay_start, has_gtid, has_passed, locate
from kingbus_node.serve.dump.mysql_start import writer_uuids
from kingbus_node.serve.filtered_replicas import find_filtered
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.addresses import Address

NO_BACKUP: Final = "none"


@dataclass(frozen=True, slots=True)
class Request:
    """The user's choices. `backup` is an id, a file or `NO_BACKUP`; `managed`, the cluster's own servers."""

    backup: str | None = None
    skip: Sequence[str] = ()
    managed: Collection[Address] = ()


@dataclass(frozen=True, slots=True)
class Plan:
    """The steps of a restore on one server."""

    start: Start
    end: ExecutedSet
    target: Position  # `end`, or if the source had no GTIDs there, a file and position
    skipped: list[str]  # in MariaDB's case, in the order of the log
    dump: SqlDump | None  # to load after emptying the server
    client: ClientProgram | None  # loads it
    journal: RestoreJournal | None  # of an unfinished restore
    variables: Settings  # as they are now
    settings: Settings  # to change
    fragile: bool  # see `RestoreJournal.fragile`
    is_done: bool  # the server is at the target, and nothing is left to do


class Planner:
    """Makes the plan for one server."""

    def __init__(self, restore: Restore, session: DbaSession, request: Request) -> None:
        self._restore, self._session, self._request = restore, session, request
        self._name = str(session.address)
        self._variables = session.variables()
        self._journal = RestoreJournal.read(session, Command.RESTORE)
        if self._journal is not None and self._journal.server_id not in ("", self._variables["server_id"]):
            # It has restarted, and so has its own settings again.
            self._journal = replace(self._journal, server_id="", settings={}, filters={})

    def plan(self) -> Plan:
        """Raises OperationError, ServerError and StoreError."""
        session, state, variables = self._session, self._restore.state, self._variables
        end = state.executed
        if end is None or session.flavor is not state.flavor:
            raise OperationError(
                f"{self._name} is a {session.flavor} server, but the binlogs are from {state.flavor}", Reason.SETTINGS
            )
        refuse_if_in_use(session, variables, self._request.managed)
        self._refuse_source()
        source = stored_variables(state.metadata)
        check_fixed_settings(session, variables, source, state.timestamp)
        skipped = self._skipped(end)
        start = self._continued(skipped)
        dump = None
        if start is None:
            dump, start = choose_dump(self._restore, session, self._request.backup, skipped)
        exact = exact_settings(variables, source)
        # MariaDB's workers apply different domains in any order.
        is_ordered = not isinstance(end, MariadbState) or _advancing_domains(start.position, end) < 2
        return Plan(
            start=start,
            end=end,
            target=state.position or end,
            skipped=skipped,
            dump=dump,
            client=None if dump is None else find_client(session),
            journal=self._journal,
            variables=variables,
            settings=working_settings(session, variables, parallel=is_ordered, by_position=start.at is not None)
            | exact,
            fragile=bool(exact),
            is_done=dump is None and self._journal is None and has_reached(start.position, end),
        )

    def _refuse_source(self) -> None:
        """Refuse a source that nobody is reading from, or a copy that cannot be told from one."""
        session, state = self._session, self._restore.state
        if (uuid := self._variables.get("server_uuid", "").lower()) in writer_uuids(state):
            raise OperationError(
                f"{self._name} is a source, or has its server_uuid {uuid}. Use a new server, or if this one is a copy, "
                "delete its auto.cnf and restart it",
                Reason.IN_USE,
            )
        if isinstance(state.executed, MariadbState) and self._journal is None:
            own, position = int(self._variables["server_id"]), session.position()
            wrote = any(gtid.server == own for gtid in _unapplied(session, _as_state(position)))
            if wrote and any(gtid.server == own for gtid in state.executed):
                raise OperationError(
                    f"{self._name} is a source, or has written under its server_id {own}. Use a new server, or if this "
                    "one is a copy, give it another server_id",
                    Reason.IN_USE,
                )

    def _skipped(self, end: ExecutedSet) -> list[str]:
        """Return the GTIDs to leave out."""
        try:
            gtids = {parse_single_gtid(end.flavor, text)[0] for text in self._request.skip}
        except BinlogError as error:
            raise OperationError(f"--skip-gtid {error}", Reason.SKIP) from error
        places = {}
        for gtid in sorted(gtids):
            found = locate(self._restore, gtid) if isinstance(end, MariadbState) else None
            if not has_gtid(end, gtid) or (isinstance(end, MariadbState) and found is None):
                raise OperationError(
                    f"cannot leave out {gtid}: the archive has no such transaction before the target", Reason.SKIP
                )
            if found is not None and found.starts_alter:
                raise OperationError(
                    f"{gtid} only starts a two-phase ALTER, which would run without it. Leave out the later "
                    "transaction that `kingbus binlogs search` lists with the same statement instead",
                    Reason.SKIP,
                )
            places[gtid] = (0, 0) if found is None else found.place
        return sorted(places, key=places.__getitem__)

    def _continued(self, skipped: list[str]) -> Start | None:
        """Return the start for the data that the server has, or None if a backup is to be loaded."""
        journal, wanted = self._journal, self._request.backup
        may_load = wanted != NO_BACKUP
        if journal is not None and journal.phase is Phase.LOADING:
            if not may_load:
                raise OperationError(
                    f"{self._name} has only a part of backup {journal.backup}. Load a backup", Reason.BACKUP
                )
            return None
        if may_load and journal is not None and journal.position:
            return self._resumed_by_position(journal, skipped)
        if may_load and self._session.is_empty():
            return None
        is_ours = may_load and journal is not None and bool(journal.backup)
        if not is_ours and (self._restore.state.metadata.by_position or (journal is not None and journal.position)):
            raise OperationError(
                f"without GTIDs, nothing tells which transactions {self._name} has. Use an empty server, and a backup "
                "that `kingbus backup create` took",
                Reason.NOT_EMPTY,
            )
        self._refuse_own_writes()
        if journal is not None and is_ours and wanted is not None and wanted.rpartition("/")[2] != journal.backup:
            return None
        try:
            start = self._start_of_server(skipped)
        except OperationError:
            if is_ours:
                return None  # as for an earlier target: the unfinished restore starts over
            raise
        end = self._restore.state.executed
        if may_load and wanted is not None and not is_ours and not (end and has_reached(start.position, end)):
            raise OperationError(
                f"{self._name} has data, so no backup is loaded into it. Use an empty server, or to replay from its "
                "own GTIDs, leave out --backup",
                Reason.NOT_EMPTY,
            )
        return start

    def _resumed_by_position(self, journal: RestoreJournal, skipped: list[str]) -> Start | None:
        """Return where an unfinished replay by position continues, or None if it has to start over."""
        session = self._session
        at = resume_position(session, ReplicaChannel(session), journal)
        if at is None or journal.skipped != skipped or self._request.backup not in (None, journal.backup):
            return None
        try:
            choose_dump(self._restore, session, journal.backup, skipped)  # the target may be another one by now
            return find_replay_start(self._restore, session.position(), self._name, skipped, at)
        except OperationError:
            return None

    def _refuse_own_writes(self) -> None:
        """Refuse a server with transactions that no source had."""
        session, state = self._session, self._restore.state
        position = session.position()
        if isinstance(position, GtidSet):
            own: ExecutedSet = position.only(parse_uuid(self._variables["server_uuid"]))
        else:
            # What it has replayed beyond the target is not its own, and shows in its position.
            replayed = {gtid.server for gtid in (*position, *_as_state(state.executed))}
            own = MariadbState(gtid for gtid in session.binlog_state() if gtid.server not in replayed)
        found = str(own)
        if not own and position and (binlog := session.anonymous_binlog()):
            found = f"they are in {binlog}, without GTIDs"  # as after a restore that has put gtid_mode back to OFF
        if not found:
            return
        advice = session.reset_statement
        if isinstance(position, GtidSet) and isinstance(own, GtidSet):
            advice += f"; SET GLOBAL gtid_purged = '{position - own}'"
        raise OperationError(
            f"{self._name} has transactions that the source did not have at the target: {found}. Use an empty "
            f"server, or if they only set the server up or loaded the backup, run: {advice}",
            Reason.POSITION,
        )

    def _start_of_server(self, skipped: list[str]) -> Start:
        session, journal = self._session, self._journal
        position = self._position()
        if not position and journal is None and self._request.backup != NO_BACKUP:
            variable = "gtid_slave_pos" if session.is_mariadb else "gtid_purged"
            raise OperationError(
                f"{self._name} has data but no GTIDs. Use an empty server, or set {variable} to the GTIDs of the "
                "backup that it has. If that backup has none, add --backup none",
                Reason.NOT_EMPTY,
            )
        if journal is None and position and (found := find_filtered(self._restore.state.metadata, session.identity())):
            raise OperationError(
                f"{self._name} was a filtered replica of the user {found.user}, so it lacks rows. Use an empty server, "
                f"or if its data was replaced since, give it another server_{'id' if session.is_mariadb else 'uuid'}",
                Reason.FILTERED,
            )
        if beyond := gtids_beyond(self._restore.state, position):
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
        position = self._session.position()
        if not isinstance(position, MariadbState) or not _unapplied(self._session, position):
            return position
        logged = MariadbState.parse(str(self._session.binlog_state()))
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
        started = f"UTC_TIMESTAMP() - INTERVAL {self._session.status('Uptime') + 1} SECOND"
        if ran := list_events(self._session.connection, f"CONVERT_TZ(LAST_EXECUTED, TIME_ZONE, '+00:00') >= {started}"):
            raise OperationError(
                f"{self._name} has run the scheduled event {ran[0].name}, whose writes the replay would repeat. Load "
                "the backup again, with event_scheduler=OFF",
                Reason.POSITION,
            )

    def _refuse_after_restart(self, journal: RestoreJournal, start: Start) -> None:
        """Refuse a server whose restart during the replay may have changed its data."""
        problem = ""
        if journal.fragile and not self._session.is_mariadb:  # MariaDB discards its relay logs
            problem = "may have applied its relay log under its own filters or settings"
        elif self._creates_temporary_tables(journal, start):
            problem = "may have lost temporary tables"
        if problem:
            raise OperationError(
                f"{self._name} restarted during the replay, and {problem}. Start again from the backup", Reason.POSITION
            )

    def _creates_temporary_tables(self, journal: RestoreJournal, start: Start) -> bool:
        began = find_replay_start(self._restore, type(start.position).parse(journal.start), self._name, journal.skipped)
        with self._restore.open_reader() as reader:
            changes = schema_changes(reader, began.file.start_index, self._session.tick)
            return any(change.is_temporary for change in changes)


def _unapplied(session: DbaSession, position: MariadbState) -> MariadbState:
    """Return the last GTIDs of a MariaDB server's binlog that it has not applied as a replica."""
    return MariadbState(
        gtid
        for gtid in session.binlog_state()
        if (applied := position.newest(gtid.domain)) is None or applied.sequence < gtid.sequence
    )


def _advancing_domains(position: ExecutedSet, end: MariadbState) -> int:
    return sum(_as_state(position).newest(domain) != last for domain, last in end.position().items())


def _as_state(gtids: ExecutedSet | None) -> MariadbState:
    return gtids if isinstance(gtids, MariadbState) else MariadbState()
