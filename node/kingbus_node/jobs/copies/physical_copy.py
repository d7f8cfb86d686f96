"""Checks a server that the user has started on a copy of a server's files, such as a volume snapshot. ``replicas add``
attaches it, and never deletes its data. Nothing here changes a server. Functions raise OperationError and ServerError.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.compare import compare, has_reached
from kingbus_node.dbserver.dba.databases import is_empty, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.channels import ChannelStatus, read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.sessions import read_application_users
from kingbus_node.dbserver.markers import replace_command
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.donor import check_gtids
from kingbus_node.jobs.copies.dump_source import check_copyable, read_data_position
from kingbus_node.jobs.copies.fill import FillJournal
from kingbus_node.jobs.copies.history import History
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.copies.roles import Use, refuse_if_in_use
from kingbus_node.jobs.copies.skipped import refuse_if_skipped
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@dataclass(slots=True)
class ReplicaJournal(FillJournal):
    """The journal of ``replicas add`` and of a rebuild's copy.

    `keeps_data` is set for a physical copy. Earlier releases refuse a journal with that field, and so do not delete
    the data either.
    """

    keeps_data: bool = field(default=False, metadata={"sparse": True})


def is_being_attached(session: DbaSession) -> bool:
    """Return whether an unfinished ``replicas add`` has found data on the server, and that data is still there."""
    record = ReplicaJournal.read(session, Command.ADD)
    return record is not None and record.keeps_data and not is_empty(session)


def not_empty_error(session: DbaSession, cluster: ClusterView, problem: str, remedy: str = "") -> OperationError:
    """Return the refusal of a server that has data. `problem` is a clause that follows "has data, in shop,"."""
    name = session.address
    databases = ", ".join(list_databases(session)[:3])
    advice = Message("Otherwise use an empty server, or for a former source, ", suggest("source rejoin", name))
    if remedy:
        advice = Message(remedy, ". ", advice)
    if cluster.has_failover:
        advice = Message(advice, ". To make it a candidate and delete that data, run ", replace_command(name))
    return OperationError(f"{name} has data, in {databases}, {problem}", Reason.NOT_EMPTY, advice=advice)


def check_physical_copy(session: DbaSession, cluster: ClusterView, given: str | None) -> ExecutedSet:
    """Return the GTIDs of the server's data, or refuse the server. `given` is the value of ``--gtid-position``."""
    name = session.address
    channels = read_channels(session)
    position = _position_in_cluster(session, cluster, given)
    _refuse_if_running(session, channels)
    # A copy has a new identity, and its channel has yet to connect. So only the channel's user tells.
    if cluster.find_filtered(session) or any(one.user in cluster.filtered_users for one in channels):
        raise OperationError(
            f"{name} has the data of a filtered replica, so it lacks rows",
            Reason.FILTERED,
            advice="Copy another server",
        )
    check_copyable(session, name, by_position=False)
    refuse_if_skipped(session, name, cluster.state)
    history = check_gtids(session, cluster, position)
    # A channel that Kingbus may not delete makes the server count as a replica in use.
    if not all(_may_delete(channel, cluster, history) for channel in channels):
        refuse_if_in_use(session, session.variables(), (), Use.FENCED)  # which asks the administrator to delete it
    return position


def _position_in_cluster(session: DbaSession, cluster: ClusterView, given: str | None) -> ExecutedSet:
    """Return the GTIDs of the server's data. Refuse it unless it has a transaction in common with the cluster."""
    position = read_data_position(session) if given is None else _given_position(session, given)
    known = read_gtids(session) if given is None else position  # MariaDB's position may name only an errant GTID
    if position and compare(known, cluster.state).shares_history():
        return position
    # Only MariaDB has one: gtid_slave_pos.
    if session.dialect.has_separate_position:
        remedy = "After mariadb-backup, give --gtid-position"
    else:
        remedy = "After XtraBackup, set gtid_purged to"
    remedy += " the GTIDs in the backup's *_binlog_info file"
    raise not_empty_error(session, cluster, "but none of this cluster's transactions", remedy)


def _refuse_if_running(session: DbaSession, channels: Sequence[ChannelStatus]) -> None:
    """Refuse a server that replicates or has applications, and so may be no copy but the original."""
    name = session.address
    if running := next((one for one in channels if one.receiving or one.applying), None):
        stop = f"STOP {session.dialect.all_channels}"
        raise OperationError(
            f"{name} is a live replica of {running.address}",
            Reason.IN_USE,
            advice=f"If it is only a copy of one, run {stop} on it",
        )
    if users := read_application_users(session):
        raise OperationError(
            f"{name} is in use by {', '.join(users)}",
            Reason.IN_USE,
            advice="Check the address, or disconnect those clients",
        )


def _may_delete(channel: ChannelStatus, cluster: ClusterView, history: History) -> bool:
    """Return whether a stopped channel is that of an ordinary replica of this cluster, and has come with the copy."""
    if channel.name or channel.delay:  # the DBA has set it up for another purpose
        return False
    # On MariaDB, the history may be unproven. Then the channel's address must show that it is of this cluster.
    return history is History.PROVEN or channel.address in (cluster.source, *cluster.nodes)


def _given_position(session: DbaSession, given: str) -> ExecutedSet:
    """Parse the value of ``--gtid-position``, and refuse it if the server's own GTIDs contradict it."""
    if not session.dialect.has_separate_position:
        raise OperationError(
            "--gtid-position is for MariaDB. A copy of MySQL has its own GTIDs",
            Reason.POSITION,
            advice="Leave out that option",
        )
    try:
        position = MariadbState.parse(given)
    except BinlogError as error:
        raise OperationError("--gtid-position", Reason.POSITION, cause=error) from error
    # Without binlogs, a copy of a source has only the gtid_slave_pos from that server's time as a replica, so the given
    # position may be later. With binlogs, the two must be equal.
    own = read_data_position(session)
    if not has_reached(position, own) or (read_gtids(session).executed and not has_reached(own, position)):
        raise OperationError(
            f"{session.address} is at {own}, and not at {position}",
            Reason.POSITION,
            advice="Check the address, or leave out --gtid-position",
        )
    return position
