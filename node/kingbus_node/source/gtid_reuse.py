"""Detects GTID reuse: a source that has a different transaction than the log under the same GTID.

A server that was restored from a backup and then written to reuses the GTIDs that it lost. Its GTID set seems to cover
the log, and a dump would skip the new transactions. So before a dump by GTID, the log's newest transaction is fetched
from the source. One is enough: if any were lost, so was the newest. The original commit times are compared:

- MySQL 8.0 and later record the time in microseconds. Group Replication members may each record their own, and they see
  a view change at different times.
- MariaDB keeps each event's original timestamp, in seconds. The GTID event may have that of any event in the
  transaction.

A transaction that the source has purged, never logged, or does not send in time is assumed to match. `find_reuse_risk`
predicts reuse that has not happened yet, from the GTID sets alone.
"""

import itertools
import logging
import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final, cast

from kingbus_node.binlog.constants import ChecksumAlgorithm, EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import EventHeader, Gtid, MariadbGtidEvent, gtid_text
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.scan import CONTINUATION, event_of, format_checksum
from kingbus_node.dbserver.client.short_dump import TIMEOUT
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import ServerError, Stopped
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged
from kingbus_node.source.extra_dump import ExtraDumps
from kingbus_node.source.gtid_gaps import connect_state_for
from kingbus_node.store.log import Log, data_entries
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

_MAX_ENTRIES: Final = 256
"""The most log entries that are searched backward for a transaction to compare, or for the one before it."""
_MAX_CLOCK_SKEW: Final = 1_000_000
"""The maximum difference between group members' commit times for one transaction, in microseconds."""
_GTID_EVENTS: Final = (EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID)


@dataclass(frozen=True, slots=True)
class _Transaction:
    """A log transaction to compare with the source. `committed`: microseconds (MariaDB: latest event, seconds)."""

    gtid: Gtid | MariadbGtidEvent
    committed: int


@dataclass(frozen=True, slots=True)
class _DumpRequest:
    gtid: str
    skipped: ExecutedSet  # the GTIDs after which the dump starts


def refuse_reused_gtid(log: Log, head: bytes, info: SourceInfo, dumps: ExtraDumps) -> None:
    """Raise Diverged if the source has reused the log's newest GTID.
    `head`: the FORMAT_DESCRIPTION event of the log's last file.
    """
    has_checksum = format_checksum(head) is ChecksumAlgorithm.CRC32
    known, before = _newest_transaction(log, has_checksum)
    request = None if known is None else _dump_request(known.gtid, before, info, log)
    if known is None or request is None:
        return
    try:
        if _matches_source(known, request, dumps):
            return
    except Stopped:
        raise
    except (ServerError, BinlogError) as error:
        logger.info("cannot compare the log's newest transaction with the source: %s", error)
        return
    raise Diverged(
        f"the source has reused {request.gtid} for a different transaction: it was written to after a restore, or "
        "after losing transactions in a crash. Switch to a server that matches the log, or use --reset-log and "
        "rebuild the replicas. With --force, transactions with reused GTIDs never reach the replicas",
        missing=request.gtid,
    )


def find_reused_gtid(log: Log, info: SourceInfo, dumps: ExtraDumps) -> str:
    """Return a GTID that was reused by a MySQL server that lacks part of the log; '' if none is found.
    This must be checked before the missing transactions are replayed to the server, which would hide the reuse.
    """
    newest = _first_missing_index(log, info)
    for index in range(newest, max(log.first_index, newest - _MAX_ENTRIES) - 1, -1):
        entry = log.read(index)
        events = [
            event_of(memoryview(entry.payload), packet) for packet in entry.packets.tolist() if packet < CONTINUATION
        ]
        has_checksum = bool(events) and has_checksums(log, index)
        for event in reversed(events):
            parsed = _parse(event, has_checksum) if event[4] in _GTID_EVENTS else None
            # Without a request, the newest common transaction is older.
            if isinstance(parsed, Gtid) and (request := _mysql_request(parsed, info)):
                known = _Transaction(parsed, parsed.original_commit_timestamp)
                return "" if _matches_source(known, request, dumps) else request.gtid
    return ""


def _first_missing_index(log: Log, info: SourceInfo) -> int:
    low = log.first_index
    high = log.state.index
    while low < high:
        middle = (low + high) // 2
        if compare(info.gtids, log.state_at(middle).executed).unapplied():
            high = middle
        else:
            low = middle + 1
    return low


def has_checksums(log: Log, index: int) -> bool:
    """Return whether the events in a DATA entry have checksums."""
    file = log.state_at(index).file
    assert file is not None
    entry = log.read(file.start_index)
    head = event_of(memoryview(entry.payload), int(entry.packets[0]))
    return head[4] == EventType.FORMAT_DESCRIPTION and format_checksum(head) is ChecksumAlgorithm.CRC32


def _newest_transaction(log: Log, has_checksum: bool) -> tuple[_Transaction | None, MariadbGtid | None]:
    """Return the log's newest transaction and, for MariaDB, the preceding GTID in the same domain."""
    known: _Transaction | None = None
    latest = 0
    view_change = False
    for event in _events_newest_first(log):
        header = EventHeader.parse(event)
        latest = max(latest, header.timestamp)
        view_change = view_change or header.type == EventType.VIEW_CHANGE
        if header.type not in _GTID_EVENTS:
            continue
        if view_change:
            view_change = False
            continue
        parsed = _parse(event, has_checksum)
        if isinstance(parsed, Gtid):
            return _Transaction(parsed, parsed.original_commit_timestamp), None
        if known is None:
            known = _Transaction(parsed, latest)
        elif parsed.gtid.domain == cast("MariadbGtidEvent", known.gtid).gtid.domain:
            return known, parsed.gtid
    return known, None


def _events_newest_first(log: Log) -> Iterator[memoryview]:
    for _, entry in itertools.islice(data_entries(log, log.state), _MAX_ENTRIES):
        view = memoryview(entry.payload)
        for packet in reversed(entry.packets.tolist()):
            if packet < CONTINUATION:
                yield event_of(view, packet)


def _dump_request(
    newest: Gtid | MariadbGtidEvent, before: MariadbGtid | None, info: SourceInfo, log: Log
) -> _DumpRequest | None:
    """Build a dump request that fetches transaction `newest`; None if the source lacks it or it cannot be compared."""
    if isinstance(newest, Gtid):
        return _mysql_request(newest, info)
    return _mariadb_request(newest.gtid, before, info, MariadbState.expect(log.state.executed))


def _mysql_request(wanted: Gtid, info: SourceInfo) -> _DumpRequest | None:
    source_gtids = GtidSet.expect(info.gtids.executed)
    single = GtidSet()
    if wanted.number:
        single.add(wanted.uuid, wanted.number, wanted.tag)
    if not wanted.original_commit_timestamp or not source_gtids.beyond(info.gtids.purged).overlaps(single):
        return None
    return _DumpRequest(str(single), source_gtids - single)


def _mariadb_request(
    wanted: MariadbGtid, before: MariadbGtid | None, info: SourceInfo, log_gtids: MariadbState
) -> _DumpRequest | None:
    source_gtids = MariadbState.expect(info.gtids.executed)
    server_id = info.server.server_id
    if not source_gtids.has(wanted):
        # The source applied it as a replica without logging it. Its own transactions are older, unless its binlogs were
        # reset and it counts from 1 again.
        own = source_gtids.last_sequence(wanted.domain, server_id)
        if own is None or own > wanted.sequence:
            return None
        wanted = MariadbGtid(wanted.domain, server_id, own)
        before = wanted._replace(sequence=own - 1)
    if before is None or MariadbState.expect(info.gtids.purged).has(wanted):
        return None
    position = connect_state_for(info.gtids, log_gtids).position() | {before.domain: before}
    return _DumpRequest(str(wanted), MariadbState(gtid for gtid in position.values() if gtid.sequence))


def _matches_source(known: _Transaction, request: _DumpRequest, dumps: ExtraDumps) -> bool:
    """Return whether the source's transaction has the commit time of `known`, or does not arrive in time."""
    deadline = time.monotonic() + TIMEOUT
    with dumps.open(request.skipped) as dump:
        for event, has_checksum in dump.events():
            if event[4] in _GTID_EVENTS and gtid_text(event, has_checksum) == request.gtid:
                theirs = _parse(event, has_checksum)
                if isinstance(theirs, Gtid):
                    return abs(theirs.original_commit_timestamp - known.committed) < _MAX_CLOCK_SKEW
                return theirs.header.timestamp <= known.committed
            if time.monotonic() > deadline:
                break
    return True


def _parse(event: memoryview, has_checksum: bool) -> Gtid | MariadbGtidEvent:
    return (MariadbGtidEvent if event[4] == EventType.MARIADB_GTID else Gtid).parse(event, has_checksum)


def reappeared_error(gtids: GtidSet, info: SourceInfo) -> Diverged:
    """Return the error for a MySQL source that now has GTIDs that it lacked at a forced switch.
    If asked to skip them, it would do so silently, even if they are different transactions.
    """
    return Diverged(
        f"the source now has {gtids}, which it lacked at the forced switch and which the log already holds",
        advice=Message(
            "If it has caught up with the same transactions, switch to it again without --force. If it has reused the "
            "GTIDs after a restore, switch to another server, or reset the log with ",
            suggest("source switch", *info.endpoints, "--reset-log"),
        ),
        missing=str(gtids),
    )


def duplicate_error(gtid: MariadbGtid, info: SourceInfo) -> Diverged:
    """Return the error for a MariaDB source that sends a GTID that the log got from an earlier source."""
    return Diverged(
        f"the source sent {gtid}, which the log already holds",
        advice=Message(
            "If you replayed lost transactions to it, run ",
            suggest("source switch", *info.endpoints),
            f" before clients write to it. Otherwise server {gtid.server} has reused GTIDs after a reset "
            "or restore: switch to another server, or reset the log with --reset-log",
        ),
        missing=str(gtid),
    )


@dataclass(frozen=True, slots=True)
class ReuseRisk:
    """GTIDs of the log that a server would reuse, as text, and the SQL statement that prevents this."""

    gtids: str
    remedy: str


def other_members_domains(gtids: ExecutedSet, info: SourceInfo) -> set[int]:
    """Return the domains of `gtids` in which a Galera member never writes, even if all members share its server_id.
    Other members log there what Galera does not replicate. Empty for any other server.
    """
    galera = None if info.group is None else info.group.galera
    if galera is None or not galera.gtid_mode:
        return set()
    return {gtid.domain for gtid in MariadbState.expect(gtids)} - {galera.cluster_domain, galera.own_domain}


def find_reuse_risk(log_gtids: ExecutedSet, info: SourceInfo, deleted: Collection[int] = ()) -> ReuseRisk | None:
    """Return the GTIDs of the log that a restored or reset server would reuse for its next writes, or None.

    MySQL uses the first free number of its server_uuid. MariaDB uses its server_id and the next sequence number of the
    domain, from its binlogs or gtid_slave_pos. A number below another server's is harmless, except that it permanently
    stops replicas with gtid_strict_mode. Replicas are assumed to have the same mode as the source.
    """
    comparison = compare(info.gtids, log_gtids)
    server_id = info.server.server_id
    if isinstance(log_gtids, GtidSet):
        own = comparison.lost_own_writes(info.server)
        return ReuseRisk(str(own), f"SET GLOBAL gtid_purged = '+{own}'") if own else None
    others = other_members_domains(log_gtids, info)
    numbered = [gtid for gtid in log_gtids if gtid.server == server_id]
    if numbered and not info.gtids.executed:
        # After a binlog reset it counts from 1, unless gtid_slave_pos was set since, which cannot be detected.
        return ReuseRisk(f"1 to {', '.join(map(str, numbered))}", f"SET GLOBAL gtid_binlog_state = '{log_gtids}'")
    highest = info.gtids.highest().position()
    unknown = MariadbState.expect(comparison.missing(deleted_domains=deleted)).position()
    ranges = []
    for gtid in log_gtids:
        last = highest.get(gtid.domain)
        next_sequence = 1 if last is None else last.sequence + 1
        # Once it has written itself, it is too late for strict replicas, and the remedy would make a dump skip that.
        spares_replicas = info.strict and (last is None or log_gtids.has(last))
        if (
            (gtid.server == server_id or spares_replicas)
            and gtid.domain not in others
            and gtid.sequence >= next_sequence
            and (last or gtid.domain in unknown)
        ):
            ranges.append(f"{gtid._replace(sequence=next_sequence)} to {gtid}")
            newest = log_gtids.newest(gtid.domain) or gtid
            highest[gtid.domain] = max(newest, gtid, key=lambda g: g.sequence)
    if not ranges:
        return None
    # List all domains: in strict mode the server rejects a partial position.
    position = ",".join(str(highest[domain]) for domain in sorted(highest))
    return ReuseRisk(", ".join(ranges), f"SET GLOBAL gtid_slave_pos = '{position}'")
