"""Check that a server is the cluster's source and takes writes, and that the cluster has all that it has committed."""

from collections.abc import Iterable
from typing import Final

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.binlog_files import read_binlog_end
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.history import check_history
from kingbus_node.jobs.recovery.undo.mistake import OriginalTransaction
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_ARRIVAL_WAIT: Final = 20.0  # seconds


def log_in(login: Login, address: Address, observer: Observer) -> DbaSession:
    with first_login():
        try:
            return DbaSession(login, address, observer, job=Job.UNDO)
        except Disconnected as error:
            # By default this is the address that the nodes use, which this machine may not reach.
            advice = "If this machine reaches the source at another address, give that with --source"
            raise OperationError(Message(error), Reason.LOGIN, advice=advice) from error


def check_source(session: DbaSession, cluster: ClusterView) -> None:
    """Raise OperationError unless the server is the writable source of the cluster's history."""
    address = session.address
    expected = cluster.source_identity
    identity = read_identity(session, as_member=False)
    # The nodes' address for the source, or that of --source, leads to another server from this machine.
    if session.dialect.flavor is not cluster.flavor or identity.name != expected.name:
        raise OperationError(
            f"{address} is not the cluster's source, which the nodes know as {cluster.source}",
            Reason.POSITION,
            advice="Give --source the address at which this machine reaches that server",
        )
    check_writable(session)
    comparison = compare(read_gtids(session).executed, cluster.state)
    if missing := comparison.missing(deleted_domains=_other_domains(session, cluster)):
        raise OperationError(
            f"{address} lacks transactions that the cluster has ({missing}): it is a copy of the source, or was reset",
            Reason.POSITION,
            advice=Message("See ", suggest("status")),
        )
    check_history(cluster.binlogs.read_from_gtid, cluster.state, session.login, address)


def _other_domains(session: DbaSession, cluster: ClusterView) -> set[int]:
    """Return the log's MariaDB domains that the source may have deleted: all but the one in which it writes."""
    log_gtids = cluster.state.executed
    # MySQL's GTIDs have no domains.
    if not isinstance(log_gtids, MariadbState):
        return set()
    return log_gtids.position().keys() - {int(session.required_value("SELECT @@GLOBAL.gtid_domain_id"))}


def check_writable(session: DbaSession) -> None:
    """Raise OperationError if the server is read-only. An administrator could write there, but must not."""
    if read_variable(session, "read_only") not in ("0", "OFF"):
        raise OperationError(
            f"{session.address} is read-only, so it is a replica, or is being replaced",
            Reason.IN_USE,
            advice=Message("Run the command again when ", suggest("status"), " shows a source that takes writes"),
        )


def check_own_writes(session: DbaSession, originals: Iterable[OriginalTransaction]) -> None:
    """Raise OperationError if the server replicates, and a transaction was written by another server."""
    own = read_identity(session, as_member=False).server_id
    foreign = next((original for original in originals if original.server_id != own), None)
    # Another server_id alone is no obstacle: after a failover, the former source has written the mistake.
    if foreign and any(channel.connected or channel.applying for channel in read_channels(session)):
        raise OperationError(
            f"{session.address} is a replica, and {foreign.name} was written by the server with server_id "
            f"{foreign.server_id}. An undo here would not reach that server",
            Reason.IN_USE,
            advice="Use a cluster that reads from there",
        )


def wait_for_log(session: DbaSession, cluster: ClusterView) -> None:
    """Wait until the cluster has what the source has now, and so any earlier undo. Raises OperationError."""
    gtids = read_gtids(session).executed
    # If the source has no GTIDs, its binlog position is compared instead.
    end = read_binlog_end(session) if cluster.by_position else None

    def has_arrived() -> bool:
        cluster.refresh()
        last = cluster.state.file
        if end is not None:
            # There is no last file while the cluster's log is empty.
            return last is not None and last.source_end.reaches(end)
        # Here the errant transactions are simply those of the source that the cluster has not received yet.
        return not compare(gtids, cluster.state).errant()

    if not session.wait_until(has_arrived, _ARRIVAL_WAIT):
        raise OperationError(
            f"the cluster lacks the last transactions of {session.address}, among which may be DDL or an earlier undo",
            Reason.POSITION,
            advice=Message("Run the command again when ", suggest("status"), " shows that it has caught up"),
        )
