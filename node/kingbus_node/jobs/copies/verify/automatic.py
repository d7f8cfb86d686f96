"""The process in which the leader compares a server with the source: see `healing.comparer`.

It logs in with the nodes' admin account, and at the source of a standby with the account that reads its binlog.
"""

from collections.abc import Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job, comparison_privileges, missing_privileges
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.markers import Mark, read_marks
from kingbus_node.healing.comparison_calls import Compared, ComparisonRequests, ComparisonTask, NotCompared
from kingbus_node.jobs.copies.external_accounts import uncopied_accounts
from kingbus_node.jobs.copies.logins import Endpoint
from kingbus_node.jobs.copies.marking import remove_marks
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.jobs.copies.verify.scope import Scope
from kingbus_node.jobs.copies.verify.verdict import Outcome, Verdict
from kingbus_node.util.addresses import Address
from kingbus_node.util.children import run_child
from kingbus_node.util.control import ControlSocket
from kingbus_node.util.job_process import CONFIRM_TIMEOUT, JobChild
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

_NAMED: Final = 5  # differences, which go into the log


def compare(task: ComparisonTask) -> Compared | NotCompared:
    """Raises OperationError and ServerError."""
    admin = replace(Login.of_node(task.admin), tag=task.tag)
    replica = Endpoint(admin, task.server)
    source = Endpoint(admin, task.source)
    if task.external is not None:
        source = Endpoint(Login.of_node(task.external), task.source, is_external=True)
    for endpoint in (task.server, *(() if source.is_external else (task.source,))):
        _check_grants(admin, endpoint)
    with closing(DbaSession(admin, task.server, job=Job(0))) as session:
        _check_server(session, task.identity)
        marks = read_marks(session)
        if marks and missing_privileges(session.grants, session.dialect, Job.FILL):
            advice = marks[0].remedy(task.server)
            raise OperationError("the nodes' admin account may not remove its mark", Reason.PRIVILEGES, advice=advice)
        with closing(DbaSession(source.login, task.source, job=Job(0))) as other:
            _check_server(other, task.source_identity)
        verdict, is_whole = _compare(replica, source, task.tables, session)
        verdict = verdict.without(task.admin.failover.accept_differences)
        if verdict.outcome is Outcome.INCOMPLETE:
            uncompared = list_some([str(one) for one in verdict.uncompared])
            return NotCompared(f"{uncompared}. To do without an object, add it to source.failover.accept_differences")
        if verdict.outcome is Outcome.DIFFERENT:
            return Compared([*dict.fromkeys(str(one.name) for one in verdict.differences)][:_NAMED], is_whole)
        if marks and is_whole:
            session.take_on(Job.FILL)
            remove_marks(session, *Mark)
        return Compared((), is_whole, uncopied_accounts(session) if source.is_external and is_whole else None)


def _check_server(session: DbaSession, identity: str) -> None:
    """Refuse another server than the one that the leader has seen."""
    if read_identity(session).key != identity:
        raise OperationError(f"another server answers at {session.address} now", Reason.BUSY)


def _check_grants(admin: Login, address: Address) -> None:
    """Refuse an admin account that may not read everything. A `DbaSession` would give advice for a DBA's account."""
    with closing(admin.connect(address)) as server:
        grants = read_grants(server)
        missing = grants.missing(comparison_privileges(server.dialect))
    if missing:
        grant = f"SET sql_log_bin = 0; {grants.statement(missing)}"
        raise OperationError(
            f"the nodes' admin account lacks {', '.join(missing)} on {address}",
            Reason.PRIVILEGES,
            advice=Message("Run ", suggest("source restore-accounts"), f", or on each server: {grant}"),
        )


def _compare(
    replica: Endpoint, source: Endpoint, tables: Sequence[TableName], session: DbaSession
) -> tuple[Verdict, bool]:
    """Compare the `tables`, or else everything. Return the verdict, and whether it is that of everything."""
    run = partial(compare_servers, replica, source, Observer(), on_wait=session.keep_alive)
    if not tables:
        return run(), True
    # Without case, because a statement may spell a name otherwise than the server does.
    wanted = {str(table).casefold() for table in tables}
    return run(scope=Scope().narrowed(lambda table: str(table).casefold() in wanted)), False


def _work(task: ComparisonTask, core: ControlSocket) -> None:
    try:
        result = compare(task)
    except (ServerError, OperationError, OSError) as error:
        result = NotCompared(Message(error))
    core.call(CONFIRM_TIMEOUT, ComparisonRequests.finish, result)


if __name__ == "__main__":
    run_child(lambda task, core: JobChild("comparison", core, partial(_work, task, core)))
