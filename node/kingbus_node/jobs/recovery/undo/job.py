"""The job of ``kingbus binlogs undo``."""

from collections.abc import Sequence
from contextlib import closing

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.wanted import WantedRanges, WantedSet
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.jobs.context import JobContext
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.undo.matches import UndoSearch
from kingbus_node.jobs.recovery.undo.request import ConflictsError, UndoRequest, UndoResult
from kingbus_node.jobs.recovery.undo.run import NamedTransactions, UndoRun
from kingbus_node.jobs.recovery.undo.source import log_in
from kingbus_node.util.gtid_text import normalize_gtids
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest


class TransactionNameError(OperationError):
    """The request does not name transactions of the cluster's flavor."""

    def __init__(self, summary: Text, *, advice: Text = "") -> None:
        super().__init__(summary, Reason.REQUEST, advice=advice)


def undo_transactions(context: JobContext, request: UndoRequest) -> UndoResult:
    """Take transactions back on the source. A refusal or a conflict is in the result, beside the rows that were undone
    before it. Raises OperationError, AdminError, ServerError and OSError.
    """
    if context.is_remote:
        context.observer.hides_statements = True  # they have the rows, and more people can read a pod's log
    login = context.login
    cluster = read_cluster(context.client)
    source = cluster.source_kind.own_server(
        instead="Undo the transactions after the takeover, or if the source is a Kingbus cluster, with that cluster"
    )
    wanted: NamedTransactions | UndoSearch
    if isinstance(request.transactions, UndoSearch):
        wanted = request.transactions
    else:
        wanted = _parse(request.transactions, cluster.flavor)
    with closing(log_in(login, request.source or source, context.observer)) as session:
        undo = UndoRun(context, request, session, cluster)
        try:
            undo.run(wanted)
        except (CannotUndoError, ConflictsError) as error:
            undo.result.failure = error
    return undo.result


def _parse(transactions: Sequence[str], flavor: Flavor) -> NamedTransactions:
    """Sort the user's names for transactions into GTIDs and binlog positions. Raises TransactionNameError."""
    items = normalize_gtids(",".join(map(normalize_gtids, transactions))).split(",")
    places = [place for item in items if (place := FilePosition.match(item))]
    gtids = ",".join(item for item in items if not FilePosition.match(item))
    try:
        # There are no GTIDs if the user has given only positions. Only `WantedSet` accepts an empty text.
        wanted = WantedRanges(gtids) if gtids and flavor is Flavor.MARIADB else WantedSet(gtids)
    except BinlogError as error:
        advice = Message(f"Give {flavor.value} GTIDs or FILE:POSITION, as ", suggest("binlogs search"), " shows them")
        raise TransactionNameError(Message(error), advice=advice) from error
    if not places and not str(wanted):
        raise TransactionNameError("expected at least one GTID or FILE:POSITION")
    return NamedTransactions(wanted, places)
