"""Compares a clone with its donor. A clone has no fingerprints, and its donor has moved on by the time that it has
restarted. So the two are compared as running servers, once the clone has caught up.
"""

from __future__ import annotations

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.jobs.copies.proof import conclude, leave_unproven
from kingbus_node.jobs.copies.report import FillReport
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.jobs.copies.verify.servers import Endpoint
from kingbus_node.jobs.copies.verify.verdict import Outcome
from kingbus_node.util.addresses import Address


def compare_with_donor(
    session: DbaSession, login: Login, source: Address, report: FillReport, *, accept_differences: bool
) -> None:
    """Put the result into `report`, and save that. If the two cannot be compared, as when the donor does not replicate,
    mark the clone as not compared. `login` is an account of the cluster's `source`. Raises OperationError, such as
    CopyDiffersError, and ServerError.
    """
    clone, donor = Endpoint(session.login, session.address), Address.parse(report.origin)
    against = None if donor == source else Endpoint(login, donor)
    try:
        verdict = compare_servers(
            clone, Endpoint(login, source), session.observer, against=against, on_wait=session.keep_alive
        )
    except (OperationError, ServerError) as error:
        if isinstance(error, OperationError) and error.reason is Reason.INTERRUPTED:
            raise
        leave_unproven(session, report, str(error))
    else:
        report.tables, report.objects = verdict.tables, verdict.objects
        if verdict.outcome is Outcome.INCOMPLETE:
            leave_unproven(session, report, str(verdict.uncompared[0]))
        else:
            report.remarks = verdict.notes
            conclude(session, report, verdict.differences, accept_differences=accept_differences)
    report.save(session)
