"""Parses a few small transactions in plain Python.

The vectorised parser (`framing`, `batch`) costs the same for five events as for several hundred, because each numpy
call has a fixed price. At the end of the log a source sends one small transaction at a time, so this module handles
that case event by event. It makes the same checks and produces the same entry.

It accepts only whole, ordinary transactions, all with a GTID or all without. It never reports an error: anything else,
corruption included, is left in the buffer for the vectorised parser, which handles it or reports the error.
"""

from struct import Struct
from typing import Any, Final, NamedTuple

from kingbus_node.binlog.checksum import VALID_CRC
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    HEADER_LENGTH,
    MAX_PACKET,
    EventFlag,
    EventType,
    Flavor,
    MariadbGtidFlag,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import mysql_gtid
from kingbus_node.binlog.gtid import GtidSet, encode_gtids
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.scan import EVENT_AT, PACKET_HEADER
from kingbus_node.binlog.statement_changes import LOAD_DATA, is_statement_change
from kingbus_node.binlog.statements import BEGIN, COMMIT, XA, statement_kind, statement_offset
from kingbus_node.binlog.transactions import BODY_EVENTS
from kingbus_node.dbserver.client.requests import SEMI_SYNC_MAGIC
from kingbus_node.dbserver.client.semisync import PREFIX
from kingbus_node.util.crc import crc32

SCALAR_BYTES: Final = 64 << 10
"""Up to this many bytes of small events, this parser is the faster one. See docs/contributing/benchmarks.md."""
SCALAR_EVENTS: Final = 1000
"""The most events that are parsed here at once. The cost depends on their number, and hardly on their size."""

# Length and sequence, the prefix (status byte, and with semi-sync its magic and flag), then the event header.
_PLAIN: Final = Struct("<I1sIBIIIH")
_SEMI_SYNC: Final = Struct("<I3sIBIIIH")
_NO_ACK: Final = bytes([0, SEMI_SYNC_MAGIC, 0])
_WANTS_ACK: Final = bytes([0, SEMI_SYNC_MAGIC, 1])
_STORED_HEADER: Final = Struct("<IB")  # length with sequence 0, status byte
_MARIADB_GTID: Final = Struct("<QIB")

# Plain integers: reading a member of an enum costs more than the comparison.
_STANDALONE: Final = int(MariadbGtidFlag.STANDALONE)
_ARTIFICIAL: Final = int(EventFlag.ARTIFICIAL)
_QUERY: Final = int(EventType.QUERY)
_XID: Final = int(EventType.XID)
_PAYLOAD: Final = int(EventType.TRANSACTION_PAYLOAD)
_GTID: Final = int(EventType.GTID)
_ANONYMOUS_GTID: Final = int(EventType.ANONYMOUS_GTID)
_GTID_TAGGED: Final = int(EventType.GTID_TAGGED)
_GTID_MARIADB: Final = int(EventType.MARIADB_GTID)

_BETWEEN, _AFTER_GTID, _IN_BODY = range(3)
_PASSED_OVER: Final = BODY_EVENTS - {LOAD_DATA}


class Transactions(NamedTuple):
    """Whole transactions from the start of a buffer, in the form in which the log stores them."""

    consumed: int  # bytes that they take in the buffer; 0 if there is no whole transaction yet
    payload: bytes
    packets: list[int]  # the offset of each event's packet in `payload`
    gtids: bytes  # as in `Meta`
    transactions: int
    end_pos: int  # where the last one ends in the source's file
    timestamp: int  # of the last event
    ack: int | None  # the last position that the source wants acknowledged
    last_statement: MariadbState | None  # see `last_statement_change`


class ScalarParser:
    """Parses small transactions event by event, which is faster than numpy for a few. Parsing changes no state."""

    def __init__(self, flavor: Flavor, forbidden: tuple[MariadbGtid, ...] | GtidSet, *, semi_sync: bool) -> None:
        """`forbidden`: GTIDs that the log holds and that must not come again; see `resume.DumpPlan`."""
        self._forbidden = forbidden if isinstance(forbidden, GtidSet) and forbidden else None
        self._forbidden_state = MariadbState(sorted(forbidden) if isinstance(forbidden, tuple) else ())
        self.anonymous = False
        """Whether it accepts the transactions without a GTID instead of those with one."""
        self._flavor = flavor
        self._mariadb = flavor is Flavor.MARIADB
        self._header = _SEMI_SYNC if semi_sync else _PLAIN
        self._event_at = EVENT_AT + (PREFIX if semi_sync else 0)
        self._prefixes = (_NO_ACK, _WANTS_ACK) if semi_sync else (b"\x00",)

    def parse(self, data: bytes, position: int, *, checksums: bool) -> Transactions | None:
        """Parse the whole transactions in `data`, which begins between two transactions at `position` of the file.
        Returns None if `data` holds anything that only the vectorised parser handles.
        """
        try:
            return self._parse(data, position, checksums)
        except BinlogError:
            return None

    def _parse(self, data: bytes, position: int, checksums: bool) -> Transactions | None:
        # One loop without helper calls for the common events: a call per event would double its cost.
        unpack = self._header.unpack_from
        event_at = self._event_at
        stored_header = _STORED_HEADER.pack
        trailer = CHECKSUM_LENGTH if checksums else 0
        last_header = len(data) - self._header.size
        gtids: list[Any] = []  # of the flavour's type
        parts: list[bytes] = []
        packets: list[int] = []
        at = stored = transactions = 0
        ack: int | None = None
        state = _BETWEEN
        last_statement: MariadbGtid | None = None
        whole: tuple[int, int, int, int, int | None] = (0, 0, position, 0, None)
        while at <= last_header:
            word, prefix, timestamp, kind, server, size, log_pos, flags = unpack(data, at)
            end = at + event_at + size
            position += size
            if (
                prefix not in self._prefixes
                or flags & _ARTIFICIAL
                or word & MAX_PACKET != end - at - PACKET_HEADER
                or len(packets) == SCALAR_EVENTS
                or size < HEADER_LENGTH + trailer
                or (log_pos and log_pos != position & 0xFFFFFFFF)  # MariaDB 11.4 writes 0 inside a transaction
            ):
                return None
            if end > len(data):
                break
            event = data[at + event_at : end]
            if checksums and crc32(event) != VALID_CRC:
                return None
            if state == _BETWEEN and self.anonymous:
                if kind != _ANONYMOUS_GTID:
                    return None
                state = _AFTER_GTID
            elif state == _BETWEEN:
                gtid = self._mariadb_gtid(event, server, trailer) if self._mariadb else self._mysql_gtid(event, trailer)
                if gtid is None:
                    return None
                gtids.append(gtid)
                state = _IN_BODY if self._mariadb else _AFTER_GTID
            elif kind in _PASSED_OVER:
                pass
            elif kind == _XID or (kind == _PAYLOAD and state == _AFTER_GTID):
                state = _BETWEEN
            elif kind == _QUERY:
                statement = statement_kind(event, size - trailer, self._flavor)
                if statement == BEGIN:
                    state = _IN_BODY
                elif statement == COMMIT or (state == _AFTER_GTID and event.startswith(XA, statement_offset(event))):
                    state = _BETWEEN
                elif state == _AFTER_GTID:
                    return None  # DDL, which must pass the `AlterationMarker`
                elif self._mariadb and is_statement_change(event):
                    last_statement = gtids[-1]
            else:
                return None
            parts += stored_header(size + 1, 0), event
            packets.append(stored)
            stored += EVENT_AT + size
            at = end
            if prefix == _WANTS_ACK:
                ack = position
            if state == _BETWEEN:
                transactions += 1
                whole = (at, len(packets), position, timestamp, ack)
        if at + PACKET_HEADER < len(data) and data[at + PACKET_HEADER]:
            return None  # an error or EOF packet, which may be shorter than an event header
        consumed, events, end_pos, timestamp, ack = whole
        payload = b"".join(parts[: 2 * events])
        del gtids[transactions:]
        delta = MariadbState(gtids).encode() if self._mariadb else encode_gtids(gtids)
        change = None if last_statement is None else MariadbState([last_statement])
        return Transactions(consumed, payload, packets[:events], delta, transactions, end_pos, timestamp, ack, change)

    def _mysql_gtid(self, event: bytes, trailer: int) -> tuple[bytes, int, str] | None:
        """Return the GTID of a GTID event. Return None for another event, or a forbidden GTID. Raises BinlogError."""
        if event[4] not in (_GTID, _GTID_TAGGED):
            return None
        gtid = mysql_gtid(event, trailer)
        return None if self._forbidden is not None and self._forbidden.has(*gtid) else gtid

    def _mariadb_gtid(self, event: bytes, server: int, trailer: int) -> MariadbGtid | None:
        """Return the GTID of a GTID event. Return None for another event, a forbidden GTID or a standalone group."""
        if event[4] != _GTID_MARIADB or len(event) < HEADER_LENGTH + _MARIADB_GTID.size + trailer:
            return None
        sequence, domain, flags = _MARIADB_GTID.unpack_from(event, HEADER_LENGTH)
        is_new = sequence > (self._forbidden_state.last_sequence(domain, server) or 0)
        return MariadbGtid(domain, server, sequence) if is_new and not flags & _STANDALONE else None
