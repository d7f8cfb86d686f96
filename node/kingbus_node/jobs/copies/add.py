"""The job of ``kingbus replicas add``."""

from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass, replace
from pathlib import Path

from kingbus_node.archive.cold import ThawNeededError
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.cluster_files.files import REPLICAS_USER
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.copies.cluster import ClusterView, read_cluster
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.jobs.copies.inputs import find_account, read_account
from kingbus_node.jobs.copies.logins import log_in, read_logins, refuse_external_source
from kingbus_node.jobs.copies.replica import NewReplica
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.copies.standby import find_own_donors
from kingbus_node.store.errors import StoreError
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class AddReplicaRequest:
    """The server that is to become a replica, the origin of its data, and its replication account."""

    server: Address
    fill: FillOptions
    user: str | None = None  # with which it replicates
    password_file: Path | None = None  # by default, the cluster's files have the password
    node_ca: str = ""  # a file on the server's host, with which it verifies the nodes' certificates
    only_checks: bool = False  # run the checks as if the server were already empty, and change nothing


@dataclass(frozen=True, slots=True)
class AddReplicaResult:
    report: FillReport | None  # None if the server already was a replica
    lag: float = 0.0  # 0 if it has caught up, or else the seconds by which it stays behind the source


def add_replica(
    context: JobContext, request: AddReplicaRequest, finish: Callable[[DbaSession], None]
) -> AddReplicaResult:
    """Fill an empty server, make it a replica of the cluster, and wait until it has caught up.

    `finish` is the caller's last step on the server. A dry run leaves it out.
    """
    fill = request.fill
    if request.password_file is None:
        account = find_account(context.cluster.files(), request.user, None, request.node_ca)
    else:
        account = read_account(request.user or REPLICAS_USER, request.password_file, request.node_ca)
    logins = read_logins(context, fill)
    refuse_external_source(context, request.server)
    with first_login():
        session = log_in(logins, request.server, context.observer, "--source-defaults-file", Job.FILL)
    with closing(session):
        cluster = read_cluster(context.client, fill.nodes)
        replica = NewReplica(context, session, cluster, fill)
        # On Kubernetes, ``candidates add`` has this check run first, where the fill itself is going to run.
        if request.only_checks:
            try:
                replica.check(account)
            except ThawNeededError as error:  # the command that has started this check gets only a reason and a text
                advice = Message("see ", suggest("archive verify", "--list-cold"))
                raise OperationError(
                    "the backup or its binlogs are in cold storage", Reason.BACKUP, advice=advice
                ) from error
            return AddReplicaResult(None)
        report = replica.add(account, finish=lambda: session.after_changes(lambda: finish(session)))
        return AddReplicaResult(report, replica.lag)


def backup_or_source(
    context: JobContext,
    server: Address,
    fill: FillOptions,
    check: Callable[[FillOptions], None],
    last_resort: FillOptions | None = None,
) -> FillOptions:
    """Return the options that fill the server, once they have passed the `check`.

    If the user has named no copy, and no backup fits, the donor is the source. It is not a candidate, because that
    could not be promoted while it is being copied. But a standby promotes none, and spares its source if it can.
    `last_resort` names a donor in place of the source.
    """
    if not (fill.donor or fill.backup or fill.archive):
        try:
            check(fill)
        except (OperationError, StoreError, OSError) as error:
            # Only a missing or unreadable backup, or an unreachable archive, is a reason to copy the source.
            if isinstance(error, OperationError) and error.reason is not Reason.BACKUP:
                raise
            cluster = read_cluster(context.client)
            if cluster.has_external_source and (own := _copy_own_server(context, cluster, server, fill, check)):
                return own
            fill = last_resort or replace(fill, donor=cluster.source, listen=None)
            context.observer.note(f"No backup fits, so {server} gets a copy of {fill.donor}.")
        else:
            return fill
    check(fill)
    return fill


def _copy_own_server(
    context: JobContext, cluster: ClusterView, server: Address, fill: FillOptions, check: Callable[[FillOptions], None]
) -> FillOptions | None:
    """Return the options that copy another server of a standby, or None if none passes the `check`."""
    for donor in find_own_donors(cluster, server):
        options = replace(fill, donor=donor, listen=None)
        try:
            check(options)
        except (OperationError, ServerError) as error:
            context.observer.check_interrupt()
            context.observer.note(Message(f"{donor} is not copied: ", as_clause(error), "."))
        else:
            context.observer.note(f"No backup fits, so {server} gets a copy of {donor}.")
            return options
    return None
