"""Pure functions that decide which of a managed server's own binlog files are purged. `purge` acts on them.

A file may go once the cluster has committed all of its transactions. No other server holds a purge back, however long
it is down or stuck. Replicas read from the cluster and its archive, and a rebuild copies the data, so none of them ever
needs another server's files. To wait for one would only fill the source's disk.
"""

from collections.abc import Sequence
from enum import StrEnum

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.failover.external.lost_region import errant_in_log, restart_gtids
from kingbus_node.failover.observation import Observation, may_change
from kingbus_node.failover.protection import why_no_failover
from kingbus_node.util.addresses import Address


class Hold(StrEnum):
    """Why a server keeps a file that is beyond the size to keep."""

    NOT_COMPARABLE = "its transactions cannot be compared with the log"
    PROMOTION = "a promotion is in progress"
    NOT_OURS = "it is neither the source nor a replica of the cluster"
    COMMAND = "a Kingbus command is changing it, or was interrupted"
    NOT_IN_LOG = "the cluster lacks transactions of its oldest file"
    NOT_TAKEN_OVER = "the other cluster has taken over without transactions of its oldest file"
    NEWEST = "its oldest file has the last transaction that it shares with the cluster"


def surplus_files(files: Sequence[FilePosition], keep: int) -> Sequence[FilePosition]:
    """Return the oldest files without which at least `keep` bytes remain. The file that is being written stays."""
    remaining = sum(size for _, size in files)
    count = 0
    for _, size in files[:-1]:
        remaining -= size
        if remaining < keep:
            break
        count += 1
    return files[:count]


def may_list_files(seen: Observation, endpoint: Address) -> bool:
    """Return whether a server is up, and would answer SHOW BINARY LOGS."""
    if (status := seen.status(endpoint)) is None:
        return False
    may_hang = status.dialect.blocks_binlog_queries and status.commits_waiting
    return not may_hang or seen.is_acknowledging(endpoint)


def why_held(seen: Observation, endpoint: Address, logged: ExecutedSet | None) -> Hold | None:
    """Return why a server must keep its oldest file, or None if that may be purged.

    `logged`: the GTIDs that precede the next file, or None if that does not list them.
    """
    status = seen.status(endpoint)
    if status is None or logged is None or why_no_failover(seen.state) or logged.flavor is not seen.state.flavor:
        return Hold.NOT_COMPARABLE
    if seen.metadata.promotion is not None:
        return Hold.PROMOTION
    # A former source is not changed either until it replicates: a rewind reads its files.
    is_impostor = endpoint == seen.source and bool(seen.why_not_source())
    if is_impostor or not may_change(seen.config, seen.state, endpoint, status):
        return Hold.NOT_OURS
    if status.unfinished or status.is_held:
        return Hold.COMMAND
    if compare(logged, seen.state).errant():
        return Hold.NOT_IN_LOG
    found = seen.external.found
    if found is not None and errant_in_log(seen, found) and compare(logged, restart_gtids(seen, found)).errant():
        return Hold.NOT_TAKEN_OVER  # the rewind after ``hand-over --accept-loss`` needs them
    # On MariaDB, only a transaction that both have proves that a server's GTIDs mean the log's history.
    if logged.covers(compare(status.gtids, seen.state).without_errant().executed):
        return Hold.NEWEST
    return None
