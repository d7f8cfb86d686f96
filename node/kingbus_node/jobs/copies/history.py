"""Proves by a server's binlog that it has the log's history, where its GTIDs cannot tell.

MySQL's GTIDs have a server's UUID, so they are proof enough. MariaDB's have only a server_id, which other shards have
too: there, transactions of the server are compared with those that have the same GTIDs in the log. Without GTIDs, only
the source itself will do, and its binlog must have the very bytes of the log.
"""

from collections.abc import Callable, Generator, Iterator
from contextlib import closing, suppress
from enum import Enum, auto
from functools import partial
from itertools import islice
from typing import Final

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.outline import Outline, read_outlines
from kingbus_node.binlog.stream import EventBlock
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_heads
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.outlines import dump_outlines, list_binlog_outlines, list_relay_log_outlines
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.jobs.copies.archived_events import archived_events
from kingbus_node.jobs.copies.source_binlog import check_archive_end
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address

ReadLog = Callable[[MariadbGtid], Generator[bytes | EventBlock]]
"""Yields the log's events from a transaction on, or from a little earlier. It yields none if the log lacks that one."""

_SAMPLE: Final = 32  # transactions; one alone could be a heartbeat or a migration that every shard has
_LISTED_FILES: Final = 3
_MAX_OTHERS: Final = 10_000  # transactions of the log that are read between two of the sample


class History(Enum):
    """The result for a server that is not refused."""

    PROVEN = auto()
    UNPROVEN = auto()  # nothing could be compared, as for a replica that was just filled


def check_archive_history(catalog: ArchiveCatalog, end: LogState, login: Login, address: Address) -> History:
    """Like `check_history` for an archive up to the state `end`, also if that has no GTIDs. Also raises StoreError."""
    if end.metadata.by_position:  # the source has no GTIDs, so the bytes of its binlog are compared
        check_archive_end(catalog, end, login, address)
        return History.PROVEN
    return check_history(partial(archived_events, catalog, end), end, login, address)


def check_history(read_log: ReadLog, state: LogState, login: Login, address: Address) -> History:
    """Raise OperationError if a server of the log's flavor has other transactions than the log under the same GTIDs.
    The caller compares the GTIDs themselves. Raises ServerError.
    """
    log = state.executed
    if not isinstance(log, MariadbState):
        return History.PROVEN
    with closing(login.connect(address)) as connection:
        gtids = read_gtids(connection)
        keeps_times = read_variable(connection, "secure_timestamp") != "YES"
    known = [*MariadbState.expect(gtids.executed), *gtids.applied]
    # Both have GTIDs, but with no pair of domain and server_id in common.
    if log and known and not any(log.last_sequence(gtid.domain, gtid.server) for gtid in known):
        raise _other_history(address, f"has only transactions of servers that never wrote to this log, as {known[0]}")
    for outlines in _samples(login, address, gtids, log):
        sample = {outline.gtid: outline for outline in outlines if log.has(outline.gtid)}
        if not keeps_times:  # with secure_timestamp = YES, a replica logs its own times, not the source's
            for outline in sample.values():
                outline.times.clear()
        newest = dict(list(sample.items())[-_SAMPLE:])
        if _matches_log(address, newest, read_log):
            return History.PROVEN
    return History.UNPROVEN


def describe_unproven(address: Address) -> str:
    """Return the warning for `History.UNPROVEN`."""
    return (
        f"Only its GTIDs show that {address} belongs to this cluster, and another MariaDB cluster can have the same "
        "GTIDs. Kingbus found no transactions there to compare, which is normal for a new replica. On any other "
        "server, check the address, turn on log_slave_updates, and grant REPLICATION SLAVE to your account."
    )


def _samples(login: Login, address: Address, gtids: ServerGtids, log: MariadbState) -> Iterator[list[Outline]]:
    """Yield lists of the server's transactions, the best evidence first.

    Each way to read them can fail on a good server: the account lacks its privilege, or the file is gone by now.
    """
    logged = MariadbState.expect(gtids.executed)
    # There is no start if the server's binlog has no GTID in common with the log, as without log_slave_updates. Then
    # only its relay log is left.
    if (start := _before_last_common(logged, log)) is not None:
        with suppress(ServerError, BinlogError):
            yield dump_outlines(login.connect(address), start)
    with closing(login.connect(address)) as connection:
        if start is not None:
            with suppress(ServerError, BinlogError):
                heads = (head for head in read_binlog_heads(connection) if _may_have_common(head.before, logged, log))
                for head in islice(heads, _LISTED_FILES):
                    yield list_binlog_outlines(connection, head.name)
        with suppress(ServerError):
            yield list_relay_log_outlines(connection)


def _last_common(logged: MariadbState, log: MariadbState) -> list[MariadbGtid]:
    """Return the last GTID that both have, for each server and domain."""
    pairs = ((gtid, log.last_sequence(gtid.domain, gtid.server)) for gtid in logged)
    return [gtid._replace(sequence=min(gtid.sequence, last)) for gtid, last in pairs if last]


def _before_last_common(logged: MariadbState, log: MariadbState) -> MariadbState | None:
    """Return a position of the server shortly before the last GTIDs that the log has too; None if there are none."""
    last = max(_last_common(logged, log), key=lambda gtid: gtid.sequence, default=None)
    if last is None:
        return None
    position = {domain: gtid for domain, gtid in logged.position().items() if domain != last.domain}
    # A domain with too few transactions stays out of the position, and is then read from its start.
    if last.sequence > _SAMPLE:
        position[last.domain] = last._replace(sequence=last.sequence - _SAMPLE)
    return MariadbState(position.values())


def _may_have_common(before: ExecutedSet, logged: MariadbState, log: MariadbState) -> bool:
    """Return whether a common transaction is in or after the file that begins with the GTIDs `before`."""
    return not all(map(MariadbState.expect(before).has, _last_common(logged, log)))


def _matches_log(address: Address, sample: dict[MariadbGtid, Outline], read_log: ReadLog) -> bool:
    """Return whether a transaction of the sample is as in the log. Raises OperationError for one that is not."""
    is_proven = False
    while sample:
        first = next(iter(sample))
        with closing(read_log(first)) as events:
            for ours in islice(read_outlines(events), _MAX_OTHERS):
                theirs = sample.pop(ours.gtid, None)
                agrees = None if theirs is None else ours.agrees_with(theirs)  # None if the two cannot be compared
                if agrees is False:
                    raise _other_history(address, f"has another transaction than the log under the GTID {ours.gtid}")
                is_proven = is_proven or bool(agrees)
                if not sample:
                    break
        # The log may lack that transaction. Without this, the loop would never end.
        sample.pop(first, None)
    return is_proven


def _other_history(address: Address, evidence: str) -> OperationError:
    return OperationError(
        f"{address} {evidence}",
        Reason.POSITION,
        cause="it belongs to another cluster, or its binlog was reset",
        advice="Check the address",
    )
