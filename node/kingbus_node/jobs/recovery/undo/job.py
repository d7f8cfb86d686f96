"""The job of ``kingbus binlogs undo``."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.wanted import WantedGtids, WantedRanges, WantedSet
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.undo.request import ConflictsError, UndoRequest, UndoResult
from kingbus_node.jobs.recovery.undo.run import UndoRun
from kingbus_node.util.addresses import Address
from kingbus_node.util.gtid_text import normalize_gtids


class TransactionNameError(OperationError):
    """The request does not name transactions of the cluster's flavor."""


def undo_transactions(context: JobContext, request: UndoRequest) -> UndoResult:
    """Take transactions back on the source. A refusal or a conflict is in the result, beside the rows that were undone
    before it. Raises OperationError, AdminError, ServerError and OSError.
    """
    login = context.login
    cluster = read_cluster(context.client)
    gtids, places = (WantedSet(""), []) if request.search else _parse(request.transactions, cluster.flavor)
    with closing(_log_in(login, request.source or cluster.source, context.observer)) as session:
        undo = UndoRun(context, request, session, cluster)
        try:
            undo.run(gtids, places)
        except (CannotUndoError, ConflictsError) as error:
            undo.result.failure = error
    return undo.result


def _parse(transactions: Sequence[str], flavor: Flavor) -> tuple[WantedGtids, list[FilePosition]]:
    items = normalize_gtids(",".join(map(normalize_gtids, transactions))).split(",")
    places = [place for item in items if (place := FilePosition.match(item))]
    gtids = ",".join(item for item in items if not FilePosition.match(item))
    try:
        wanted = WantedRanges(gtids) if gtids and flavor is Flavor.MARIADB else WantedSet(gtids)
    except BinlogError as error:
        raise TransactionNameError(
            f"{error}. Give {flavor.value} GTIDs or FILE:POSITION, as `kingbus binlogs search` shows them"
        ) from error
    if not places and not str(wanted):
        raise TransactionNameError("expected at least one GTID or FILE:POSITION")
    return wanted, places


def _log_in(login: Login, address: Address, observer: Observer) -> DbaSession:
    with first_login():
        try:
            return DbaSession(login, address, observer, job=Job.UNDO)
        except Disconnected as error:
            raise OperationError(
                f"{error}. If this machine reaches the source at another address, give that with --source", Reason.LOGIN
            ) from error
