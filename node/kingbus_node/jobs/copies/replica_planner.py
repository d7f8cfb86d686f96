"""Inspects a server that is to become a replica, and decides how to fill it or refuses it. No server is changed."""

import contextlib
from enum import Enum, auto

from kingbus_node.archive.bucket import NoObjectError
from kingbus_node.archive.usable_backups import BackupSurvey
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.channel import ReplicaChannel, configured_filters
from kingbus_node.dbserver.dba.databases import is_empty
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.dba.settings import check_fixed_settings
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clone import StoredClone, bounds_problem, clone_obstacle
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.donor import StreamedDump, check_donor, check_gtids
from kingbus_node.jobs.copies.fill import Phase
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import open_backups
from kingbus_node.jobs.copies.inventory import Inventory, refuse_foreign
from kingbus_node.jobs.copies.journal import Command, restart_mark, restart_note, unfinished_command
from kingbus_node.jobs.copies.load import find_client
from kingbus_node.jobs.copies.logins import ServerLogins
from kingbus_node.jobs.copies.physical_copy import ReplicaJournal, check_physical_copy, not_empty_error
from kingbus_node.jobs.copies.plugins import CLONE, install_risk
from kingbus_node.jobs.copies.replica_backup import ReplicaBackups
from kingbus_node.jobs.copies.replica_plan import (
    CloneBackup,
    CloneServer,
    ContinueWithCopy,
    KeepPhysicalCopy,
    LoadBackup,
    Purpose,
    ReplicaPlan,
    StreamDump,
)
from kingbus_node.jobs.copies.report import FillReport, Proof
from kingbus_node.jobs.copies.resume import resume_position
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.jobs.copies.server_ids import choose_server_id, refuse_source, refuse_taken_uuid
from kingbus_node.jobs.copies.standby import check_external_source
from kingbus_node.jobs.copies.time_zone import check_replica_time_zone
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text


class _ServerState(Enum):
    """The state in which a run finds the server."""

    NEW = auto()  # it has no data and no journal
    PHYSICAL_COPY = auto()  # it has data that the user has put there, and that must not be deleted
    TO_BE_EMPTIED = auto()  # it has no journal of this command, and any data that it has is going to be deleted
    INTERRUPTED = auto()  # an earlier run of this command has begun to fill it


def plan_replica(
    context: JobContext,
    session: DbaSession,
    cluster: ClusterView,
    options: FillOptions,
    purpose: Purpose,
    stack: contextlib.ExitStack,
) -> ReplicaPlan:
    """Check the session's server, and return the plan to fill it. Raises OperationError, ServerError and StoreError.

    The plan's donor or backup can be used until `stack` is closed.
    """
    return _Planner(context, session, cluster, options, purpose, stack).plan()


class _Planner:
    """Makes one plan. In its methods, `earlier` is the journal that an interrupted run has left on the server."""

    def __init__(
        self,
        context: JobContext,
        session: DbaSession,
        cluster: ClusterView,
        options: FillOptions,
        purpose: Purpose,
        stack: contextlib.ExitStack,
    ) -> None:
        self._context = context
        self._session = session
        self._cluster = cluster
        self._options = options
        self._purpose = purpose
        self._stack = stack

    def plan(self) -> ReplicaPlan:
        session = self._session
        variables = session.variables()
        earlier = self._read_journal()
        state = self._find_state(earlier)
        self._check_server(variables, state)
        if state is _ServerState.PHYSICAL_COPY:
            return self._plan_physical_copy(earlier)
        if self._options.gtid_position is not None:
            raise OperationError(
                f"{session.address} has no data of its own", Reason.POSITION, advice="Leave out --gtid-position"
            )

        if earlier is None:
            # A server that is rebuilt keeps its server_uuid, which the cluster may know as a source's or a replica's.
            if self._purpose is not Purpose.REBUILD:
                refuse_taken_uuid(session, variables, self._cluster)
        elif self._can_continue(earlier):
            return self._plan_continuation(earlier)
        elif self._purpose is Purpose.ADD:  # for the other purposes, all data is meant to be deleted
            self._refuse_added_data(earlier)

        server_id = variables["server_id"]
        # An interrupted run has chosen the server_id already, a rebuild keeps it, and an early check ignores it.
        if state is _ServerState.NEW:
            server_id = choose_server_id(session, variables, self._cluster)
        if self._options.donor is None:
            return self._plan_from_backup(server_id, earlier)
        return self._plan_from_donor(self._options.donor, server_id, earlier)

    # The server

    def _read_journal(self) -> ReplicaJournal | None:
        """Return the journal of this command's earlier run. A rebuild discards the work of any other command."""
        session = self._session
        command = self._purpose.command
        if self._purpose is Purpose.REBUILD and unfinished_command(session) is not command:
            return None
        record = ReplicaJournal.read(session, command)
        if record is None and restart_mark(session):
            # A clone has deleted the journal. The GTIDs were deleted before it began, so any that exist are the copy's.
            phase = Phase.LOADED if read_position(session) else Phase.LOADING
            backup_id = restart_note(session)
            server_id = str(read_identity(session).server_id)
            return ReplicaJournal(phase, backup_id, server_id, command=command)
        return record

    def _find_state(self, earlier: ReplicaJournal | None) -> _ServerState:
        if earlier is not None:
            # `keeps_data` marks the journal of a physical copy. The user may have emptied that server since.
            if earlier.keeps_data and not is_empty(self._session):
                return _ServerState.PHYSICAL_COPY
            return _ServerState.INTERRUPTED
        # This is a rebuild, or a check before ``candidates add`` empties the server.
        if self._purpose is not Purpose.ADD:
            return _ServerState.TO_BE_EMPTIED
        return _ServerState.NEW if is_empty(self._session) else _ServerState.PHYSICAL_COPY

    def _check_server(self, variables: Variables, state: _ServerState) -> None:
        """Refuse a server that must not be filled, or that could not replicate from the cluster."""
        session = self._session
        cluster = self._cluster
        name = session.address
        if session.dialect.flavor is not cluster.flavor:
            raise OperationError(
                f"{name} runs {session.dialect.flavor}, but the source {cluster.flavor}",
                Reason.SETTINGS,
                advice="Use a server of the source's flavor",
            )
        if cluster.has_external_source:
            check_external_source(session, cluster)
        if not session.dialect.can_be_provisioned:
            raise OperationError(f"{name} is older than MySQL 5.7", Reason.SETTINGS, advice="Use a newer server")
        refuse_source(session, variables, cluster)
        allowed = Use.FENCED  # a candidate starts fenced
        if state is not _ServerState.NEW:
            allowed |= Use.REPLICA  # its channel may be from an earlier run, or may have come with its data
        if self._purpose is Purpose.REBUILD:
            allowed |= Use.SOURCE  # a former source may not have noticed that its readers are gone
        refuse_if_in_use(session, variables, [cluster.source], allowed)
        check_fixed_settings(session, variables, stored_variables(cluster.state.metadata), cluster.state.timestamp)
        if filters := configured_filters(session, variables):
            raise OperationError(
                f"{name} has the replication filters {', '.join(filters)}, so a part of its copy would go out of date",
                Reason.SETTINGS,
                advice="Remove them until this command has finished",
            )

    # A physical copy

    def _plan_physical_copy(self, earlier: ReplicaJournal | None) -> KeepPhysicalCopy | ContinueWithCopy:
        """Return the plan for a server whose data the user has put there."""
        session = self._session
        cluster = self._cluster
        if cluster.by_position:
            raise not_empty_error(session, cluster, "but only a copy of a source with GTIDs can be attached")
        if self._options.chooses_copy:
            remedy = "To attach it with that data, leave out --from, --backup, --archive and --method"
            raise not_empty_error(session, cluster, "so nothing is copied into it", remedy)
        plan: KeepPhysicalCopy | ContinueWithCopy
        # An interrupted run has checked and prepared this copy, and may have started its replication.
        if earlier is not None and earlier.phase is Phase.REPLAYING:
            plan = ContinueWithCopy(earlier, read_position(session))
            check_gtids(session, cluster, plan.gtids)
        else:
            plan = self._plan_new_physical_copy()
        check_replica_time_zone(session, cluster, plan.gtids, None)
        return plan

    def _plan_new_physical_copy(self) -> KeepPhysicalCopy:
        """Check a physical copy that has not replicated from the cluster yet, and return its plan."""
        session = self._session
        cluster = self._cluster
        variables = session.variables()
        if cluster.was_source(read_identity(session)):
            name = session.dialect.identity_variable
            remedy = f"If it is a copy of that server, give it another {name}"
            raise not_empty_error(session, cluster, f"and a former source's {name}", remedy)
        refuse_taken_uuid(session, variables, cluster)
        gtids = check_physical_copy(session, cluster, self._options.gtid_position)
        server_id = choose_server_id(session, variables, cluster)
        record = ReplicaJournal(Phase.LOADED, server_id=server_id, keeps_data=True, command=Command.ADD)
        return KeepPhysicalCopy(record, gtids)

    # The copy of an interrupted run

    def _can_continue(self, earlier: ReplicaJournal) -> bool:
        """Return whether the copy that an earlier run has made is whole, is the wanted one, and can still catch up."""
        session = self._session
        cluster = self._cluster
        if earlier.keeps_data:  # it was a physical copy, and the user has emptied it since
            return False
        at = self._resume_position(earlier)
        # The copy is incomplete or unproven. The new plan's load may still keep its finished tables.
        if earlier.phase is Phase.LOADING:
            return False
        if not self._options.accept_differences and FillReport.read(session).proof is Proof.DIFFERS:
            return False
        # The copy is of a source without GTIDs. Its exact position is lost, or the source has turned GTIDs on since.
        if earlier.position and (at is None or not cluster.by_position):
            return False
        if not self._is_wanted(earlier):
            return False
        # It has replicated as a user with a table filter, so it may lack rows.
        if earlier.phase is Phase.REPLAYING and cluster.find_filtered(session):
            return False
        # The nodes must still have the binlogs that follow the copy, and no client may have written to it.
        return (
            cluster.can_continue(read_position(session), at)
            and not cluster.errant_gtids(session, read_position(session))
            and not self._is_wrong_clone()
        )

    def _resume_position(self, earlier: ReplicaJournal) -> FilePosition | None:
        return resume_position(self._session, ReplicaChannel(self._session, default=True), earlier)

    def _is_wanted(self, earlier: ReplicaJournal) -> bool:
        """Return False if the options name another backup or donor than the one that the earlier run has copied."""
        if not earlier.backup:  # a clone has deleted the journal that named its donor
            return True
        if self._options.backup:
            return earlier.backup == self._options.backup
        return self._options.donor is None or earlier.backup == str(self._options.donor)

    def _is_wrong_clone(self) -> bool:
        """Return whether an earlier run has cloned a backup, and the copy fails the check that follows the restart."""
        backup_id = restart_note(self._session)
        # No clone has left its restart mark, or the clone was of a running server.
        if not backup_id:
            return False
        try:
            backup = BackupSurvey(open_backups(self._context, self._cluster, self._options)).store.get(backup_id)
        except NoObjectError:  # pruned meanwhile
            return True
        return bounds_problem(backup, self._session, self._cluster.state) is not None

    def _plan_continuation(self, earlier: ReplicaJournal) -> ContinueWithCopy:
        gtids = read_position(self._session)
        at = self._resume_position(earlier)
        check_replica_time_zone(self._session, self._cluster, gtids, at)
        return ContinueWithCopy(earlier, gtids)

    def _refuse_added_data(self, earlier: ReplicaJournal) -> None:
        """Refuse to fill a server again if a database has been created on it since the interrupted fill."""
        session = self._session
        if earlier.phase is Phase.REPLAYING and not self._cluster.errant_gtids(session, read_position(session)):
            return  # its new databases have come through replication
        inventory = Inventory.read(session)
        # There is none after a clone, after a dump that was not understood, or from a release before 0.4.0.
        if inventory is not None:
            refuse_foreign(session, inventory.find_foreign(session))

    # A new copy

    def _new_record(self, origin: str, server_id: str, earlier: ReplicaJournal | None) -> ReplicaJournal:
        """Return the journal for a new copy of `origin`, which is a backup's id or a donor's address."""
        original_settings = {} if earlier is None else earlier.settings  # that run may not have changed them back
        return ReplicaJournal(Phase.LOADING, origin, server_id, original_settings, command=self._purpose.command)

    def _plan_from_backup(self, server_id: str, earlier: ReplicaJournal | None) -> LoadBackup | CloneBackup:
        backups = ReplicaBackups(self._context, self._session, self._cluster, self._options, self._purpose)
        copy, backup = backups.choose_readable(earlier, self._stack)
        record = self._new_record(copy.name, server_id, earlier)
        if isinstance(copy, StoredClone):
            return CloneBackup(record, backup.at_least, copy)
        return LoadBackup(record, backup.at_most, copy, FilePosition.match(backup.position))

    def _plan_from_donor(
        self, address: Address, server_id: str, earlier: ReplicaJournal | None
    ) -> CloneServer | StreamDump:
        """Check the donor, and plan a clone of it if that is possible and allowed, or else a dump."""
        session = self._session
        method = self._options.method
        donor = self._log_in_to_donor(address)
        gtids, at = check_donor(donor, session, self._cluster)
        check_replica_time_zone(session, self._cluster, gtids, at)
        record = self._new_record(str(address), server_id, earlier)
        by_position = at is not None

        def plan_dump(why_not_clone: Text) -> StreamDump:
            find_client(session)  # refuses now if this machine lacks the client program
            dump = StreamedDump(donor, self._cluster, self._options, by_position=by_position)
            return StreamDump(record, gtids, donor, dump, why_not_clone)

        if method == "dump":
            return plan_dump("")
        is_external = self._cluster.is_external(address)
        obstacle: Text
        if is_external:
            obstacle = "it is not one of the cluster's own servers, and a clone would install a plugin there"
        elif self._cluster.follows_cluster:
            obstacle = "a clone could not be compared, because the source is another Kingbus cluster"
        else:
            obstacle = "the source has no GTIDs" if by_position else clone_obstacle(donor, session)
        if obstacle:
            if method == "clone":
                raise OperationError(
                    f"cannot clone {address}", Reason.SETTINGS, cause=obstacle, advice="Use --method dump"
                )
            # Nobody expects a clone of MariaDB, or of someone else's server.
            return plan_dump("" if session.dialect.is_mariadb or is_external else obstacle)
        # A clone is possible, but installing its plugin could hang a server that has persisted settings of plugins.
        risk = install_risk(donor, CLONE) or install_risk(session, CLONE)
        if not risk:
            return CloneServer(record, gtids, donor)
        if method != "clone":
            with contextlib.suppress(OperationError):  # a dump is not possible either, so report the risk
                return plan_dump(risk.message)
        raise OperationError(risk.summary, Reason.PLUGIN, advice=risk.advice)

    def _log_in_to_donor(self, address: Address) -> DbaSession:
        endpoint = ServerLogins(self._context, self._cluster, self._session.login, self._options).endpoint(address)
        with first_login():
            donor = endpoint.log_in(Job.DUMP if endpoint.is_external else self._donor_job(), self._session.observer)
        self._stack.callback(donor.close)
        return donor

    def _donor_job(self) -> Job:
        """Return the work that the donor's account must be able to do, as far as it is known before the login."""
        by_position = self._cluster.by_position
        if self._options.method == "dump" or by_position:
            job = Job.dumping(by_position=by_position)
        elif self._options.method == "clone":
            job = Job.CLONE
        else:
            job = Job.INSPECT  # the method is chosen later, and its privileges are checked then
        if self._purpose is Purpose.REBUILD:  # it logs in again after the copy has replaced the server's accounts
            job |= Job.FILL
        return job
