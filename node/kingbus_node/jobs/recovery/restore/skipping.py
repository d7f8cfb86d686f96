"""Check the transactions that ``restore --skip-gtid`` names."""

from collections.abc import Sequence
from functools import partial

from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet, parse_single_gtid
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import has_gtid, locate
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


def gtids_to_skip(restore: Restore, session: DbaSession, typed: Sequence[str], end: ExecutedSet) -> list[str]:
    """Return the GTIDs to leave out, or refuse one that `end`, the GTIDs at the target, lacks.

    Raises OperationError and StoreError.
    """
    try:
        gtids = sorted({parse_single_gtid(end.flavor, text)[0] for text in typed})
    except BinlogError as error:
        raise OperationError(f"--skip-gtid {error}", Reason.SKIP) from error
    for gtid in gtids:
        if not has_gtid(end, gtid):
            raise _no_such_transaction(gtid)
    # On MariaDB, the replay stops at each one to move the position past it, so they must be in the order of the log.
    if session.dialect.has_separate_position:
        return sorted(gtids, key=partial(_place_of_skipped, restore))
    return gtids


def _place_of_skipped(restore: Restore, gtid: str) -> tuple[int, int]:
    """Return where the log has a MariaDB transaction, or refuse to leave it out."""
    found = locate(restore, gtid)
    if found is None:
        raise _no_such_transaction(gtid)
    # With binlog_alter_two_phase, MariaDB logs an ALTER as two transactions: one at its start, and one at its commit.
    if found.starts_alter:
        raise OperationError(
            f"{gtid} only starts a two-phase ALTER, which would run without it",
            Reason.SKIP,
            advice=Message(
                "Leave out the later transaction that ",
                suggest("binlogs search"),
                " lists with the same statement instead",
            ),
        )
    return found.place


def _no_such_transaction(gtid: str) -> OperationError:
    return OperationError(
        f"cannot leave out {gtid}: the archive has no such transaction before the target", Reason.SKIP
    )
