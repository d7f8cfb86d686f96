"""The job ``kingbus candidates tune``, which sets up parallel apply on a server that failover already manages."""

import contextlib
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.parallel_setup import note_option_lines, run_set_up, set_up_parallel_apply
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.parallel_apply import describe_serial
from kingbus_node.dbserver.parallel_change import ParallelChange, lacking_option_lines, plan_set_up
from kingbus_node.dbserver.parallel_safety import ApplySource
from kingbus_node.jobs.changes.prepare.sessions import naming
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.copies.journal import unfinished_command, unfinished_error
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class TuneRequest:
    server: Address


@dataclass(frozen=True, slots=True)
class TuneResult:
    changed: Mapping[str, str]  # the new values of the named server's variables


def tune_candidate(context: JobContext, request: TuneRequest) -> TuneResult:
    """Give a server more workers, even if the DBA has chosen few. Raises OperationError, ServerError and AdminError.

    The source is set up too, because it becomes a replica after a failover. There, only the settings that still have
    their defaults are changed.
    """
    cluster = read_cluster(context.client)
    if not cluster.manages(request.server):
        raise OperationError(
            f"failover does not manage {request.server}",
            Reason.SETTINGS,
            advice=Message("Name a server that ", suggest("source primary"), " lists"),
        )
    if context.client.primary().promotion is not None:
        raise OperationError("the source is being replaced", Reason.BUSY, advice="Wait for that, and run this again")
    with contextlib.ExitStack() as stack:
        session = stack.enter_context(_session(context, request.server))
        source = None if cluster.has_external_source else stack.enter_context(_session(context, cluster.source))
        if command := unfinished_command(session):
            raise unfinished_error(command, request.server, advice="Run that command again")
        with naming(cluster.source):
            source_log = cluster.source_log(None if source is None else source.variables())
        with naming(request.server):
            change = plan_set_up(session, source_log, overrides=True)
            _refuse_unsafe(session, source_log, change)
            lines = lacking_option_lines(session, change)
            run_set_up(session, change)
            note_option_lines(session, lines)
        if source is not None and request.server != cluster.source:
            with naming(cluster.source):
                if read_identity(source).name == cluster.source_identity.name:  # no other server has taken its address
                    set_up_parallel_apply(source, source_log)
    return TuneResult(change.values)


def _refuse_unsafe(session: DbaSession, source_log: ApplySource | None, change: ParallelChange) -> None:
    """Raise OperationError for a MariaDB server whose threads are not known to give the source's rows."""
    if not session.dialect.is_mariadb:  # it gets one worker where more are not safe, and its other settings
        return
    if change.hazard:
        serial = describe_serial(session.address, session.dialect, change.hazard)
        raise OperationError(Message(f"{session.address} ", serial), Reason.SETTINGS)
    if source_log is None:
        raise OperationError(
            "the cluster has not recorded whether the source logs only rows",
            Reason.SETTINGS,
            advice="Run this again once the cluster reads from the source",
        )


@contextlib.contextmanager
def _session(context: JobContext, server: Address) -> Iterator[DbaSession]:
    with first_login():
        session = DbaSession(context.login, server, context.observer, job=Job.PREPARE)
    with contextlib.closing(session):
        yield session
