"""Compares a server's new copy with its original, and decides whether the command goes on."""

from collections.abc import Iterable, Sequence
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError
from kingbus_node.dbserver.fingerprints.compare import compare_with_stored
from kingbus_node.dbserver.fingerprints.model import (
    Comparison,
    Difference,
    Fingerprints,
    Kind,
    ObjectName,
    Scope,
    describe_not_compared,
    everything,
)
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.markers import Mark
from kingbus_node.jobs.copies.clauses import as_clause
from kingbus_node.jobs.copies.external_accounts import has_external_accounts
from kingbus_node.jobs.copies.loading.refusals import NOT_CREATED
from kingbus_node.jobs.copies.logins import Endpoint, ServerLogins
from kingbus_node.jobs.copies.marking import set_mark
from kingbus_node.jobs.copies.own_accounts import kept_accounts
from kingbus_node.jobs.copies.report import MAX_DIFFERENCES, CopyDiffersError, FillReport, Proof
from kingbus_node.jobs.copies.verify.compare import compare_servers
from kingbus_node.jobs.copies.verify.verdict import Outcome
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text

_CONNECTIONS: Final = 4  # nobody else uses the server yet
_ROUTINES: Final = (Kind.PROCEDURE, Kind.FUNCTION, Kind.PACKAGE, Kind.PACKAGE_BODY)
_PRIVILEGE_TO_SEE: Final = {Kind.VIEW: "SHOW VIEW", Kind.TRIGGER: "TRIGGER"}
"""The privileges without which a comparison would miss objects, and that a fill does not require."""


def compare_load(
    session: DbaSession,
    report: FillReport,
    expected: Fingerprints,
    *,
    accept_differences: bool,
    scope: Scope = everything,
) -> None:
    """Compare a server that has just loaded a dump with that dump's fingerprints, and put the result into `report`.
    Raises OperationError, such as CopyDiffersError, and ServerError.
    """
    hidden = {kind: privilege for kind, privilege in _PRIVILEGE_TO_SEE.items() if not session.grants.has(privilege)}
    try:
        result = _compare(session, expected, scope, hidden.keys(), _separate_accounts(session, report))
    except (QueryError, Refused) as error:
        # The server has refused a query or a login of the comparison. That says nothing about the data.
        if not accept_differences:
            raise OperationError(
                f"cannot compare {session.address} with {report.origin}",
                Reason.NOT_COMPARED,
                cause=error,
                advice="Run this again, or add --accept-differences to go on without a comparison",
            ) from error
        leave_unproven(session, report, str(error))
        return
    report.tables = result.tables
    report.objects = result.objects
    report.remarks = []
    if remark := describe_not_compared(result):
        report.remarks.append(remark)
    lacking = {hidden[name.kind] for name in expected.objects if name.kind in hidden}
    for privilege in sorted(lacking):
        report.remarks.append(f"The objects that need {privilege} were not compared: {session.login.user} lacks it.")
    # So far, these are only the objects and rows that the server has refused during the load.
    if report.differences:
        report.differences = _without_equal_routines(report.differences, expected, scope, result)
    report.differences += [gap.text for gap in expected.within(scope).gaps]
    conclude(session, report, result.differences, accept_differences=accept_differences)


def _separate_accounts(session: DbaSession, report: FillReport) -> list[str]:
    """Return the accounts that are not meant to be those of the dump."""
    recorded = kept_accounts(session) if has_external_accounts(session) else ()
    return [*report.kept_accounts, *(str(ObjectName.of_account(*account)) for account in recorded)]


def _without_equal_routines(
    refusals: Sequence[str], expected: Fingerprints, scope: Scope, result: Comparison
) -> list[str]:
    """Return the load's refusals, except those of routines that the comparison has found to be right.

    Where routines are rows of mysql.proc, the dump of that table brings a routine even if its CREATE was refused.
    The refusals are text, because they may have been read from the journal of an earlier run.
    """
    unequal = {difference.name for difference in (*result.differences, *result.not_compared)}
    routines = (name for name in expected.objects if name.kind in _ROUTINES and scope(name) and name not in unequal)
    equal = tuple(f"{name.label}{NOT_CREATED}" for name in routines)
    return [refusal for refusal in refusals if not refusal.startswith(equal)]


def _compare(
    session: DbaSession, expected: Fingerprints, scope: Scope, hidden: Iterable[Kind], kept: Iterable[str]
) -> Comparison:
    """Compare the objects in `scope`, except the kinds that are `hidden` from the account, and the `kept` accounts."""
    kinds = set(hidden)
    accounts = set(kept)

    def is_compared(name: ObjectName) -> bool:
        return scope(name) and name.kind not in kinds and not (name.kind is Kind.ACCOUNT and str(name) in accounts)

    def tick(done: int, total: int) -> None:
        session.observer.progress("Comparing", done, total, "tables")
        session.keep_alive()

    with Snapshot(lambda: session.login.connect(session.address), connections=_CONNECTIONS, tick=tick) as snapshot:
        snapshot.begin()
        return compare_with_stored(expected, snapshot, scope=is_compared)


def conclude(
    session: DbaSession,
    report: FillReport,
    differences: Sequence[Difference],
    *,
    accept_differences: bool,
) -> None:
    """Add a comparison's result to the refusals in `report`, and mark a server that differs. Unless that is accepted,
    save the report and raise CopyDiffersError. Raises ServerError.
    """
    report.differences = [*report.differences, *map(str, differences[:MAX_DIFFERENCES])][:MAX_DIFFERENCES]
    # The server has refused nothing during the load, and the comparison has found nothing.
    if not report.differences:
        report.proof = Proof.EQUAL
        return
    names = (difference.name for difference in differences)
    set_mark(session, Mark.DIFFERS, {(name.database, name.name) for name in names if name.kind is Kind.TABLE})
    if accept_differences:
        report.proof = Proof.ACCEPTED
        return
    report.proof = Proof.DIFFERS
    report.save(session)
    raise CopyDiffersError(session.address, report)


def leave_unproven(session: DbaSession, report: FillReport, why: Text) -> None:
    """Mark a server whose comparison was not possible, and put that into `report`. Raises ServerError."""
    mark = Mark.NOT_COMPARED
    set_mark(session, mark)
    report.proof = Proof.NOT_COMPARED
    report.remarks = [
        Message("The data was not compared: ", as_clause(why), "."),
        Message("Until it is, the server is no candidate and no donor. ", mark.remedy(session.address), "."),
    ]


def compare_with_donor(
    session: DbaSession, logins: ServerLogins, source: Address, report: FillReport, *, accept_differences: bool
) -> None:
    """Compare a clone that has caught up with its donor, as running servers: it has no fingerprints, and the donor has
    moved on by the time that it has restarted. `source` is the cluster's.

    Put the result into `report`, and save that. If the two cannot be compared, as when the donor does not replicate,
    mark the clone as not compared. Raises OperationError, such as CopyDiffersError, and ServerError.
    """
    clone = Endpoint(session.login, session.address)
    donor = Address.parse(report.origin)
    try:
        # A donor that is a replica is compared at a position of the source, which both servers follow.
        against = None if donor == source else logins.endpoint(donor)
        verdict = compare_servers(
            clone, logins.endpoint(source), session.observer, against=against, on_wait=session.keep_alive
        )
    except (OperationError, ServerError) as error:
        # After Ctrl-C the report stays as it is, so that the next run compares again.
        if isinstance(error, OperationError) and error.reason is Reason.INTERRUPTED:
            raise
        leave_unproven(session, report, Message(error))
    else:
        report.tables = verdict.tables
        report.objects = verdict.objects
        # Nothing was seen to differ, but some object could not be compared.
        if verdict.outcome is Outcome.INCOMPLETE:
            leave_unproven(session, report, str(verdict.uncompared[0]))
        else:
            report.remarks = list(verdict.notes)
            conclude(session, report, verdict.differences, accept_differences=accept_differences)
    report.save(session)
