"""The job of ``kingbus candidates verify``, which the backups' schedule runs: compares each candidate with the source.

`verify_replica` records each result in the cluster's log, which keeps a server that differs from being promoted.
"""

from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass, field

from kingbus_node.api.connection import AdminError
from kingbus_node.api.failover import ServerHealth
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.privileges import Job, missing_privileges
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.markers import has_unfinished_work, read_marks
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.verify.replica import VerifyReplicaRequest, verify_replica
from kingbus_node.jobs.copies.verify.verdict import Outcome, Verdict
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


@dataclass(frozen=True, slots=True)
class CandidateVerdict:
    """The result for one candidate: a `verdict` of its comparison `against` the source, or else an `error`."""

    server: Address
    against: Address | None = None  # None if the comparison has failed
    verdict: Verdict = field(default_factory=Verdict)
    error: Message | None = None

    @property
    def outcome(self) -> Outcome:
        return self.verdict.outcome if self.error is None else Outcome.INCOMPLETE


def verify_candidates(context: JobContext, timeout: float) -> Iterator[CandidateVerdict]:
    """Compare the candidates one by one. The failure of one does not stop the others. Raises AdminError and
    OperationError.
    """
    for name in _read_candidates(context):
        if (health := _read_candidates(context).get(name)) is None:  # promoted or retired during an earlier comparison
            continue
        server = Address.parse(name, MYSQL_PORT)
        try:
            yield _verify(context, server, health, timeout)
        except (OperationError, ServerError, AdminError) as error:
            context.observer.check_interrupt()
            yield CandidateVerdict(server, error=Message(error))


def _read_candidates(context: JobContext) -> dict[str, ServerHealth]:
    """Return the health of each managed server but the source, by its address."""
    status = context.client.status()
    # The node's view may be out of date, or a new leader has not polled the servers yet.
    if context.client.stale or (status.failover != "off" and not status.servers):
        advice = Message("See ", suggest("status"))
        raise OperationError(
            "no leader has reported the candidates, so they cannot be compared", Reason.CLUSTER, advice=advice
        )
    return {one.server: one for one in status.servers if one.role != "source"}


def _verify(context: JobContext, server: Address, health: ServerHealth, timeout: float) -> CandidateVerdict:
    """Compare one candidate, and remove its marks if it is equal. Raises OperationError if it is not fit for that."""
    if health.state != "up" or health.errant_gtids:  # a mark would outlast the rewind that repairs it
        problem = "it has errant transactions" if health.errant_gtids else f"its state is {health.state}"
        raise OperationError(problem, Reason.REPLICATION, advice=Message("See ", suggest("status")))
    with first_login():
        session = DbaSession(context.login, server, context.observer, job=Job.VERIFY)
    with closing(session):
        if has_unfinished_work(session):
            raise OperationError("another command is changing it, or has not finished there", Reason.UNFINISHED)
        # An account that only reads can settle a doubt in the log, but cannot remove a mark from the server.
        may_write = not missing_privileges(session.grants, session.dialect, Job.FILL)
        clears_mark = may_write or not read_marks(session)
    request = VerifyReplicaRequest(server, against=None, patterns=(), timeout=timeout, clears_mark=clears_mark)
    result = verify_replica(context, request)
    return CandidateVerdict(server, result.against, result.verdict)
