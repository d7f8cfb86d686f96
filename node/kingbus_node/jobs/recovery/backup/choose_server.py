"""Chooses the server to back up, if the user names none."""

from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing
from dataclasses import replace
from typing import Final

from kingbus_node.api.connection import AdminError
from kingbus_node.api.replicas import Replica
from kingbus_node.dbserver.client.auth_plugins import UnverifiedServerError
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
from kingbus_node.jobs.copies.roles import resolve
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words

_CATCH_UP_WAIT: Final = 5.0  # seconds


def choose_server(context: JobContext, check: Callable[[Address, Login], object], job: Job) -> tuple[Address, Login]:
    """Return a replica that has caught up and passes `check`, or else the source, with the login for it, and say which.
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
        _refuse_external_source(cluster)
        note(f"Backing up the source {cluster.source}, because it has no GTIDs.")
        return cluster.source, context.login
    # A replica with `tables` gets the binlogs through a table filter, so it lacks rows.
    replicas = [replica for replica in status.replicas if replica.connected and replica.tables is None]
    # A former source keeps that role after it has rejoined, and is a candidate like the others.
    candidates = [Address.parse(one.server, MYSQL_PORT) for one in status.servers if one.role != "source"]
    server_ids = {replica.server_id for replica in replicas}
    for address in [*_other_replicas(replicas, candidates), *candidates]:
        # Any user of the cluster can pose as a replica, so a reported address must prove itself to get the password.
        login = context.login if address in candidates else replace(context.login, trusts_server=False)
        try:
            with closing(DbaSession(login, address, context.observer, job=job)) as session:
                _check_replica(session, cluster, server_ids)
            check(address, login)
        except UnverifiedServerError:
            # Its authentication plugin wants the password itself, and nothing identifies the server.
            note(
                f"Skipping {address}: it asks for your password, but has not proved its identity. "
                f"To back it up, add --from {shell_words(address)}."
            )
        except (OperationError, ServerError) as error:
            context.observer.check_interrupt()
            note(Message(f"Skipping {address}: ", as_clause(error), "."))
        else:
            note(f"Backing up the replica {address}.")
            return address, login
    _refuse_external_source(cluster)
    note(f"Backing up the source {cluster.source}, because no replica fits.")
    return cluster.source, context.login


def _refuse_external_source(cluster: ClusterView) -> None:
    if cluster.is_standby:
        raise OperationError(
            f"no server of this standby cluster can be backed up, and its source {cluster.source} is someone else's",
            Reason.BUSY,
            advice="Try again when a server has been filled and has caught up",
        )


def _other_replicas(replicas: Iterable[Replica], candidates: Sequence[Address]) -> list[Address]:
    """Return the addresses of the replicas that report a port and are not among the failover `candidates`.

    A candidate's configured address may work where the one that the nodes see does not, as behind NAT or with TLS.
    """
    reported = {Address(Address.parse(one.host).host, one.report_port) for one in replicas if one.report_port}
    known = {found for candidate in candidates for found in resolve(candidate)}
    others = [address for address in reported if address not in candidates and known.isdisjoint(resolve(address))]
    return sorted(others, key=str)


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
