"""Proves that a member of a MariaDB Galera cluster numbers transactions as the log does, before a dump by GTID.

Each member counts GTIDs by itself, so they can drift apart despite the right settings. A dump from a member that has
drifted would skip transactions or repeat them. The log's newest transaction is therefore fetched from the member:

1. It must be the same transaction. Members log different bytes for it, but keep the time of its statements, and its XID
   is its number in the cluster. Without an XID, or in another cluster, its statements and rows are compared.
2. The member must have nothing before it that the log lacks. All members commit in the same order, so that is either a
   write that Galera has not replicated, or one that the log holds under another GTID.

Only a member that no longer has the transaction in its binlog, as after a state transfer, is taken at its word.
"""

import logging
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, EventType
from kingbus_node.binlog.event import EventHeader, MariadbGtidEvent, Query, parse_xid
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.scan import CONTINUATION, event_of
from kingbus_node.dbserver.errors import Cause, Disconnected, DumpError, Refused
from kingbus_node.source.checks import SourceInfo
from kingbus_node.source.errors import Diverged
from kingbus_node.source.extra_dump import ExtraDumps
from kingbus_node.source.gtid_gaps import connect_state_for
from kingbus_node.source.gtid_reuse import has_checksums
from kingbus_node.source.refusals import classify
from kingbus_node.store.log import Log, data_entries
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger(__name__)

_TABLE_ID_AND_FLAGS: Final = 8
"""The bytes at the start of a row event that each member fills in by itself."""
_QUERIES: Final = (EventType.QUERY, EventType.QUERY_COMPRESSED)
_CONTROL_STATEMENTS: Final = (b"BEGIN", b"COMMIT", b"SAVEPOINT", b"ROLLBACK")


@dataclass(slots=True)
class _Signature:
    """The parts of a transaction that all members log alike. Its events may be added in any order."""

    xid: int | None = None
    time: int | None = None  # of the earliest change
    content: int = 0

    def add(self, event: memoryview, has_checksum: bool) -> None:
        header = EventHeader.parse(event)
        if header.type == EventType.XID:
            self.xid = parse_xid(event, has_checksum)
        elif change := _change(header, event, has_checksum):
            self.content += zlib.crc32(change)
            self.time = header.timestamp if self.time is None else min(self.time, header.timestamp)

    def matches(self, other: _Signature, *, same_cluster: bool) -> bool:
        if self.time != other.time:
            return False
        if self.xid is not None and other.xid is not None and (same_cluster or self.xid == other.xid):
            return self.xid == other.xid
        return self.content == other.content


@dataclass(frozen=True, slots=True)
class _NewestTransaction:
    gtid: MariadbGtid
    signature: _Signature
    before: MariadbState  # the log's GTIDs without it
    file_id: int


def refuse_drifted_member(log: Log, info: SourceInfo, dumps: ExtraDumps) -> None:
    """Raise Diverged unless the member's GTIDs mean what the log's do, or another ServerError if it cannot be asked."""
    newest = _read_newest(log)
    if newest is None:
        return
    theirs = _fetch(newest, info, dumps) if _may_have_logged(info, newest.gtid) else None
    if theirs is None:
        logger.warning("%s has no binlog with %s, so its GTIDs cannot be checked", dumps.endpoint, newest.gtid)
        return
    source = log.state.metadata.source
    same_cluster = info.group is not None and info.group.name == source.group and newest.file_id >= source.since_file
    if not newest.signature.matches(theirs, same_cluster=same_cluster):
        raise _drifted(
            f"its {newest.gtid} is a different transaction from the one that Kingbus has stored under that GTID",
            newest.gtid,
            info,
        )


def _read_newest(log: Log) -> _NewestTransaction | None:
    signature = _Signature()
    for index, entry in data_entries(log, log.state):
        view = memoryview(entry.payload)
        has_checksum = has_checksums(log, index)
        events = [event_of(view, packet) for packet in entry.packets.tolist() if packet < CONTINUATION]
        while events:
            event = events.pop()
            if event[4] != EventType.MARIADB_GTID:
                signature.add(event, has_checksum)
                continue
            before = MariadbState.expect(log.state_at(index - 1).executed).copy()
            for earlier in events:
                if earlier[4] == EventType.MARIADB_GTID:
                    before.update(*_gtid(earlier, has_checksum))
            return _NewestTransaction(_gtid(event, has_checksum), signature, before, entry.file_id)
    return None


def _may_have_logged(info: SourceInfo, gtid: MariadbGtid) -> bool:
    first = info.gtids.first
    starts_later = first is not None and first.domain == gtid.domain and first.sequence > gtid.sequence
    has_purged = MariadbState.expect(info.gtids.purged).has(gtid)
    return MariadbState.expect(info.gtids.executed).has(gtid) and not (starts_later or has_purged)


def _fetch(newest: _NewestTransaction, info: SourceInfo, dumps: ExtraDumps) -> _Signature | None:
    """Return the signature of the member's transaction with that GTID, or None if it has been purged."""
    try:
        with dumps.open(connect_state_for(info.gtids, newest.before)) as dump:
            return _first_transaction(dump.events(), newest.gtid, info)
    except DumpError as end:
        error = classify(end, by_position=False)
        if isinstance(error, Refused) and error.known_cause is Cause.TRANSACTIONS_MISSING:
            return None
        raise error from end


def _first_transaction(events: Iterator[tuple[memoryview, bool]], wanted: MariadbGtid, info: SourceInfo) -> _Signature:
    signature: _Signature | None = None
    for event, has_checksum in events:
        if event[4] == EventType.MARIADB_GTID:
            if signature is not None:
                break
            if (found := _gtid(event, has_checksum)) != wanted:
                raise _drifted(f"it has {found} where the log has {wanted}", found, info)
            signature = _Signature()
        elif signature is not None:
            signature.add(event, has_checksum)
    if signature is None:
        raise Disconnected(f"the source did not send {wanted}; it may be shutting down")
    return signature


def _change(header: EventHeader, event: memoryview, has_checksum: bool) -> bytes | memoryview:
    """Return the rows or the statement of an event that changes data; nothing for any other event."""
    if header.type in ROW_EVENTS:
        return event[HEADER_LENGTH + _TABLE_ID_AND_FLAGS : header.size - (CHECKSUM_LENGTH if has_checksum else 0)]
    if header.type in _QUERIES and header.size == len(event):  # of a larger one, only the start is at hand
        statement = Query.parse(event, has_checksum).statement
        return b"" if statement.startswith(_CONTROL_STATEMENTS) else statement
    return b""


def _gtid(event: memoryview, has_checksum: bool) -> MariadbGtid:
    return MariadbGtidEvent.parse(event, has_checksum).gtid


def _drifted(evidence: str, gtid: MariadbGtid, info: SourceInfo) -> Diverged:
    return Diverged(
        f"the GTIDs of this Galera member differ from those in the log: {evidence}. A member has logged a write that "
        "Galera did not replicate, or has run with other GTID settings",
        advice=Message(
            "Lead the source's address to a member that matches the log, or run ",
            suggest("source switch", *info.endpoints, "--reset-log"),
            " and rebuild the replicas. With --force, the replicas may miss or repeat rows",
        ),
        missing=str(gtid),
    )
