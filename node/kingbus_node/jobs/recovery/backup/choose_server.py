"""Chooses the server to back up, if the user names none."""

from collections.abc import Callable, Collection
from contextlib import closing
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.attach import replicates_from
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.dump_source import read_data_position
from kingbus_node.jobs.copies.journal import unfinished_command
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message

_CATCH_UP_WAIT: Final = 5.0  # seconds
_WAIT_FOR_SERVER: Final = "Try again when one of its own servers has been filled and has caught up"


def choose_server(context: JobContext, check: Callable[[Address, Login], object], job: Job) -> tuple[Address, Login]:
    """Return a proved replica that has caught up and passes `check`, or else the source, with its login, and say which.
    `check` raises OperationError or ServerError. Raises OperationError.
    """
    note = context.observer.note
    try:
        cluster = read_cluster(context.client)
        status = context.client.status()
    except (AdminError, OperationError) as error:
        raise OperationError(
            "cannot choose a server", Reason.CLUSTER, cause=as_clause(error), advice="Or name one with --from"
        ) from error
    if cluster.by_position:  # the archive has the source's binlog positions, which a replica's dump would not have
        source = cluster.source_kind.own_server(instead=_WAIT_FOR_SERVER)
        note(f"Backing up the source {source}, because it has no GTIDs.")
        return source, context.login
    # A replica with `tables` gets the binlogs through a table filter, so it lacks rows.
    replicas = [replica for replica in status.replicas if replica.connected and replica.tables is None]
    server_ids = {replica.server_id for replica in replicas}
    login = context.login
    # Only managed servers are compared and watched. A read replica goes first, because no failover waits for it.
    for server in sorted((one for one in status.servers if one.role != "source"), key=lambda one: not one.reads_only):
        address = Address.parse(server.server, MYSQL_PORT)
        try:
            with closing(DbaSession(login, address, context.observer, job=job)) as session:
                _check_replica(session, cluster, server_ids)
            if not server.proved:
                raise OperationError("it is not known to have the source's rows", Reason.NOT_COMPARED)
            check(address, login)
        except (OperationError, ServerError) as error:
            context.observer.check_interrupt()
            note(Message(f"Skipping {address}: ", as_clause(error), "."))
        else:
            note(f"Backing up the replica {address}.")
            return address, login
    source = cluster.source_kind.own_server(instead=_WAIT_FOR_SERVER)
    note(f"Backing up the source {source}, because no proved replica fits.")
    return source, context.login


def _check_replica(session: DbaSession, cluster: ClusterView, server_ids: Collection[int]) -> None:
    """Refuse a server unless it replicates from the cluster, is known to have all rows, and catches up soon."""
    if read_identity(session).server_id not in server_ids or not replicates_from(session, cluster):
        raise OperationError("it is not replicating from the cluster", Reason.REPLICATION)
    if command := unfinished_command(session):
        unfinished = command.suggestion
        raise OperationError(Message(unfinished, " has not finished on it"), Reason.UNFINISHED)
    if filtered := cluster.find_filtered(session):
        raise OperationError(f"it {filtered.reason}", Reason.FILTERED, advice=filtered.advice("Use another server"))
    if doubt := cluster.find_doubt(session):
        raise OperationError(f"it {doubt.reason}", Reason.DIFFERS, advice=doubt.advice(session.address, cluster.source))
    goal = cluster.goal(read_data_position(session))  # fixed, so that a busy replica can reach it
    if not session.wait_until(lambda: has_reached(read_data_position(session), goal), _CATCH_UP_WAIT):
        raise OperationError(f"it has not caught up within {_CATCH_UP_WAIT:g} s", Reason.POSITION)
