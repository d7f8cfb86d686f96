"""Decoders for single events.

They are for the few events whose content matters (file headers, rotates, GTIDs, heartbeats) and for display. Blocks of
events go through `scan` and `transactions` instead.

An event with one value has a function `parse_…(event, checksum)`, and the others have a class with such a `parse`. It
takes the whole event including its header, and whether it ends with a CRC32, which it does not verify (see
`checksum.has_valid_crc`). It raises BinlogError for another event type or an inconsistent length. All integers are
little endian. Layouts: libs/mysql/binlog/event/*.h in MySQL's source documentation, and "Replication Protocol" in
MariaDB's knowledge base; checked against events captured from MySQL 9.7.4 and MariaDB 10.11.19.
"""

from dataclasses import dataclass
from struct import Struct
from typing import Final

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    HEADER_LENGTH,
    Buffer,
    ChecksumAlgorithm,
    EventType,
    Flavor,
    MariadbGtidFlag,
    type_name,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import MAX_NUMBER, GtidSet, format_uuid
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.scan import format_checksum
from kingbus_node.binlog.stream import Reader, unpack_zlib
from kingbus_node.binlog.tagged import decode_tagged

EVENT_HEADER = Struct("<IBIIIH")
_FORMAT = Struct("<H50sIB")
_GTID = Struct("<B16sq")
_LOGICAL = Struct("<BQQ")
_MARIADB_GTID = Struct("<QIB")
_START_ALTER: Final = 2  # in the extra flags of MariaDB's GTID event
QUERY_POST_HEADER = Struct("<IIBHH")  # thread, seconds, length of the schema, error, length of the variables
_XID_DATA = Struct("<BIII")
_U32 = Struct("<I")
_U64 = Struct("<Q")

_LOGICAL_TIMESTAMP: Final = 2
_MAX_STATEMENT: Final = 64 << 20  # a compressed statement is not expanded beyond this many bytes


@dataclass(frozen=True, slots=True)
class EventHeader:
    timestamp: int  # seconds since 1970 UTC, at the start of the statement; 0 in artificial events
    type: int
    server_id: int  # the server on which the event originated
    size: int  # bytes of the whole event, this header and the checksum included
    log_pos: int
    """Position in the source's file where the next event begins, modulo 2**32; 0 if the event is in no file."""
    flags: int

    @classmethod
    def parse(cls, event: Buffer) -> EventHeader:
        if len(event) < HEADER_LENGTH:
            raise BinlogError(f"expected an event header of {HEADER_LENGTH} bytes, found {len(event)}", 0)
        return cls(*EVENT_HEADER.unpack_from(event))


def _split_event(event: Buffer, checksum: bool, *types: EventType) -> tuple[EventHeader, _Body]:
    """Return the header and body of an event, which must be of one of `types`."""
    header = EventHeader.parse(event)
    if header.type not in types:
        expected = " or ".join(kind.name for kind in types)
        raise BinlogError(f"expected an event of type {expected}, found {type_name(header.type)}", 4)
    if header.size != len(event):
        raise BinlogError(f"expected an event of {len(event)} bytes, found size field {header.size}", 9)
    end = len(event) - (CHECKSUM_LENGTH if checksum else 0)
    if end < HEADER_LENGTH:
        raise BinlogError(f"expected a checksum after the header, found an event of {len(event)} bytes", HEADER_LENGTH)
    return header, _Body(memoryview(event)[:end], types[0].name)


class _Body:
    """A sequential reader of an event's fields."""

    __slots__ = ("_name", "at", "view")

    def __init__(self, view: memoryview, name: str) -> None:
        self.view = view
        self.at = HEADER_LENGTH
        self._name = name

    @property
    def remaining(self) -> int:
        return len(self.view) - self.at

    def skip(self, count: int, what: str) -> int:
        """Skip `count` bytes, and return their offset."""
        if count > self.remaining:
            raise BinlogError(f"{self._name}: expected {count} bytes of {what}, found {self.remaining}", self.at)
        start = self.at
        self.at += count
        return start

    def read(self, count: int, what: str) -> bytes:
        start = self.skip(count, what)
        return bytes(self.view[start : self.at])

    def rest(self) -> bytes:
        return self.read(self.remaining, "body")

    def unpack(self, struct: Struct, what: str) -> tuple[int, ...]:
        """Read a struct whose fields are all integers."""
        return struct.unpack_from(self.view, self.skip(struct.size, what))

    def integer(self, struct: Struct, what: str) -> int:
        return self.unpack(struct, what)[0]

    def lenenc_int(self, what: str) -> int:
        """Read a length-encoded integer of the client protocol."""
        first = self.view[self.skip(1, what)]
        if first < 0xFB:
            return first
        width = {0xFC: 2, 0xFD: 3, 0xFE: 8}.get(first)
        if width is None:
            raise BinlogError(f"{self._name}: expected {what} as a length-encoded integer, found {first:#04x}", self.at)
        return int.from_bytes(self.read(width, what), "little")

    def finish(self) -> None:
        if self.remaining:
            raise BinlogError(
                f"{self._name}: expected the end of the event, found {self.remaining} more bytes", self.at
            )


def _text(raw: bytes) -> str:
    return raw.decode("utf-8", "replace")


@dataclass(frozen=True, slots=True)
class FormatDescription:
    """FORMAT_DESCRIPTION (15): the first event of a file."""

    header: EventHeader
    server_version: str
    checksum: ChecksumAlgorithm
    """The algorithm for the following events. This event has a checksum unless the algorithm is UNDEFINED."""
    create_timestamp: int
    """Not 0 only in the first file after the server has started."""

    @classmethod
    def parse(cls, event: Buffer) -> FormatDescription:
        checksum = format_checksum(event)
        header, body = _split_event(event, checksum is not ChecksumAlgorithm.UNDEFINED, EventType.FORMAT_DESCRIPTION)
        binlog_version, version, created, length = _FORMAT.unpack_from(body.view, body.skip(_FORMAT.size, "header"))
        if binlog_version != 4:
            raise BinlogError(f"expected binlog version 4 (MySQL 5.0 and later), found {binlog_version}", HEADER_LENGTH)
        if length != HEADER_LENGTH:
            raise BinlogError(f"expected event headers of {HEADER_LENGTH} bytes, found {length}", body.at - 1)
        return cls(header, _text(version.split(b"\0", 1)[0]), checksum, created)

    @property
    def flavor(self) -> Flavor:
        return Flavor.MARIADB if "mariadb" in self.server_version.lower() else Flavor.MYSQL


@dataclass(frozen=True, slots=True)
class Rotate:
    """ROTATE (4): the next event is at `position` of the file `name`."""

    header: EventHeader
    position: int
    name: str

    @classmethod
    def parse(cls, event: Buffer, checksum: bool) -> Rotate:
        header, body = _split_event(event, checksum, EventType.ROTATE)
        position = body.integer(_U64, "position")
        name = _text(body.rest())
        if not name:
            raise BinlogError("ROTATE: expected a file name, found none", body.at)
        return cls(header, position, name)


def mysql_gtid(event: bytes, trailer: int) -> tuple[bytes, int, str]:
    """Return uuid, number and tag of a GTID or GTID_TAGGED event that ends in `trailer` bytes of checksum.

    A quick form of `Gtid.parse`. The number of an untagged GTID is not checked. Raises BinlogError.
    """
    if event[4] == _UNTAGGED_GTID and len(event) >= HEADER_LENGTH + _GTID.size + trailer:
        _, uuid, number = _GTID.unpack_from(event, HEADER_LENGTH)
        return uuid, number, ""
    gtid = Gtid.parse(event, bool(trailer))
    return gtid.uuid, gtid.number, gtid.tag


def commit_time(event: Buffer) -> float:
    """Return the source's commit time from a MySQL GTID event, in Unix seconds; 0 for any other event or before 8.0.

    A fast form of `Gtid.immediate_commit_timestamp`, for metrics. `event` must be valid, and may have trailing bytes.
    """
    kind = event[4]
    size = int.from_bytes(event[9:13], "little")
    if kind in (_UNTAGGED_GTID, _ANONYMOUS_GTID) and size >= _COMMIT_TIME.stop + CHECKSUM_LENGTH:
        return (int.from_bytes(event[_COMMIT_TIME], "little") & ~(1 << 55)) / 1e6  # bit 55: another timestamp follows
    if kind == EventType.GTID_TAGGED:
        whole = memoryview(event)[:size]
        return Gtid.parse(whole, has_valid_crc(whole)).immediate_commit_timestamp / 1e6
    return 0.0


_UNTAGGED_GTID, _ANONYMOUS_GTID = int(EventType.GTID), int(EventType.ANONYMOUS_GTID)
_COMMIT_TIME = slice(HEADER_LENGTH + _GTID.size + _LOGICAL.size, HEADER_LENGTH + _GTID.size + _LOGICAL.size + 7)


@dataclass(frozen=True, slots=True)
class Gtid:
    """GTID (33), ANONYMOUS_GTID (34), GTID_TAGGED (42): the start of a MySQL transaction."""

    header: EventHeader
    uuid: bytes  # 16 bytes; zeros if anonymous
    number: int  # 0 if anonymous
    tag: str
    immediate_commit_timestamp: int  # microseconds since 1970 UTC of the commit on the source; 0 before MySQL 8.0
    original_commit_timestamp: int  # the commit time on the server where the transaction originated

    @classmethod
    def parse(cls, event: Buffer, checksum: bool) -> Gtid:
        header, body = _split_event(event, checksum, EventType.GTID, EventType.ANONYMOUS_GTID, EventType.GTID_TAGGED)
        if header.type == EventType.GTID_TAGGED:
            return cls(header, *decode_tagged(body.view[HEADER_LENGTH:]))
        _, uuid, number = _GTID.unpack_from(body.view, body.skip(_GTID.size, "GTID"))
        if not (number == 0 if header.type == EventType.ANONYMOUS_GTID else 1 <= number <= MAX_NUMBER):
            raise BinlogError(f"expected a GTID number in 1 .. 2**63 - 2, 0 if anonymous, found {number}", body.at - 8)
        immediate = original = 0
        if body.remaining >= _LOGICAL.size and body.view[body.at] == _LOGICAL_TIMESTAMP:
            body.skip(_LOGICAL.size, "logical timestamps")
            if body.remaining >= 7:
                immediate = original = int.from_bytes(body.read(7, "commit timestamp"), "little")
                if immediate >> 55:
                    immediate &= (1 << 55) - 1
                    original = int.from_bytes(body.read(7, "original commit timestamp"), "little")
        return cls(header, uuid, number, "", immediate, original)


def gtid_text(event: Buffer, checksum: bool) -> str | None:
    """Return the GTID of either flavour's GTID event as text, or None if it is anonymous."""
    if event[4] == EventType.MARIADB_GTID:
        return str(MariadbGtidEvent.parse(event, checksum).gtid)
    uuid, number, tag = mysql_gtid(bytes(event), CHECKSUM_LENGTH if checksum else 0)
    return ":".join(filter(None, (format_uuid(uuid), tag, str(number)))) if number else None


def parse_previous_gtids(event: Buffer, checksum: bool) -> GtidSet:
    """Return the GTIDs of a PREVIOUS_GTIDS (35): those that the source had executed when it created the file."""
    _, body = _split_event(event, checksum, EventType.PREVIOUS_GTIDS)
    return GtidSet.decode(body.rest())


@dataclass(frozen=True, slots=True)
class MariadbGtidEvent:
    """MARIADB_GTID (162): the start of a MariaDB transaction."""

    header: EventHeader
    gtid: MariadbGtid
    flags: MariadbGtidFlag
    starts_alter: bool  # the first of the two transactions of an ALTER under binlog_alter_two_phase

    @classmethod
    def parse(cls, event: Buffer, checksum: bool) -> MariadbGtidEvent:
        header, body = _split_event(event, checksum, EventType.MARIADB_GTID)
        sequence, domain, flags = body.unpack(_MARIADB_GTID, "GTID")
        if flags & MariadbGtidFlag.GROUP_COMMIT_ID:
            body.skip(_U64.size, "commit id")
        is_xa = flags & (MariadbGtidFlag.PREPARED_XA | MariadbGtidFlag.COMPLETED_XA)  # its id would come next
        extra = body.read(1, "extra flags")[0] if body.remaining and not is_xa else 0
        gtid = MariadbGtid(domain, header.server_id, sequence)
        return cls(header, gtid, MariadbGtidFlag(flags), bool(extra & _START_ALTER))

    @property
    def standalone(self) -> bool:
        """Whether the transaction is a single statement without a COMMIT."""
        return bool(self.flags & MariadbGtidFlag.STANDALONE)


def parse_gtid_list(event: Buffer, checksum: bool) -> MariadbState:
    """Return a GTID_LIST (163): MariaDB's binlog state at the start of the file; if artificial, the skipped GTIDs."""
    _, body = _split_event(event, checksum, EventType.GTID_LIST)
    count = body.integer(_U32, "number of GTIDs") & 0x0FFFFFFF
    body.at -= _U32.size
    # An empty list has two bytes of padding (captured), since the dummy event for old replicas needs six bytes.
    return MariadbState.decode(body.read(_U32.size + 16 * count, "GTIDs"))


def parse_checkpoint(event: Buffer, checksum: bool) -> str:
    """Return the file name in a BINLOG_CHECKPOINT (161): MariaDB's crash recovery needs no earlier file."""
    _, body = _split_event(event, checksum, EventType.BINLOG_CHECKPOINT)
    return _text(body.read(body.integer(_U32, "length of a name"), "file name"))


@dataclass(frozen=True, slots=True)
class Query:
    """QUERY (2), or MariaDB's QUERY_COMPRESSED (165) after decompression: a statement."""

    header: EventHeader
    status_variables: bytes
    schema: str
    statement: bytes  # in the character set that the status variables name

    @classmethod
    def parse(cls, event: Buffer, checksum: bool) -> Query:
        header, body = _split_event(event, checksum, EventType.QUERY, EventType.QUERY_COMPRESSED)
        _, _, schema, _, variables = body.unpack(QUERY_POST_HEADER, "post-header")
        status_variables = body.read(variables, "status variables")
        name = _text(body.read(schema, "schema"))
        body.skip(1, "NUL after the schema")
        statement = body.rest()
        if header.type == EventType.QUERY_COMPRESSED:
            statement = _decompress(statement)
        return cls(header, status_variables, name, statement)


def _decompress(packed: bytes) -> bytes:
    length = int.from_bytes(packed[1 : 1 + (packed[0] & 7)], "big") if packed else 0
    if length > _MAX_STATEMENT:
        raise BinlogError(f"QUERY_COMPRESSED: expected at most {_MAX_STATEMENT} bytes of statement, found {length}")
    return b"".join(unpack_zlib(Reader([packed])))


def parse_annotation(event: Buffer, checksum: bool) -> bytes:
    """Return the statement in an ANNOTATE_ROWS (160), which produced the following MariaDB row events."""
    _, body = _split_event(event, checksum, EventType.ANNOTATE_ROWS)
    return body.rest()


def parse_xid(event: Buffer, checksum: bool) -> int:
    """Return the number in an XID (16), the commit of a transaction."""
    _, body = _split_event(event, checksum, EventType.XID)
    xid = body.integer(_U64, "xid")
    body.finish()
    return xid


@dataclass(frozen=True, slots=True)
class XaPrepare:
    """XA_PREPARE (38): the prepare of an XA transaction, or its one-phase commit."""

    header: EventHeader
    one_phase: bool
    format_id: int
    gtrid: bytes
    bqual: bytes

    @classmethod
    def parse(cls, event: Buffer, checksum: bool) -> XaPrepare:
        header, body = _split_event(event, checksum, EventType.XA_PREPARE)
        one_phase, format_id, gtrid, bqual = body.unpack(_XID_DATA, "XA identifier")
        identifier = cls(header, bool(one_phase), format_id, body.read(gtrid, "gtrid"), body.read(bqual, "bqual"))
        body.finish()
        return identifier


@dataclass(frozen=True, slots=True)
class Heartbeat:
    """HEARTBEAT (27, 41): the sender's log currently ends at `position` of the file `name`."""

    header: EventHeader
    name: str
    position: int  # 64 bits in version 2 (type 41); modulo 2**32 in version 1

    @classmethod
    def parse(cls, event: Buffer, checksum: bool) -> Heartbeat:
        header, body = _split_event(event, checksum, EventType.HEARTBEAT, EventType.HEARTBEAT_V2)
        if header.type == EventType.HEARTBEAT:
            return cls(header, _text(body.rest()), header.log_pos)
        name = ""
        position = header.log_pos
        while field := body.lenenc_int("field number"):
            value = body.read(body.lenenc_int("field length"), "field value")
            if field == 1:
                name = _text(value)
            elif field == 2:
                position = Reader([value]).lenenc_int()
            else:
                raise BinlogError(f"HEARTBEAT_V2: expected field 1 or 2, found {field}", body.at)
        return cls(header, name, position)


def parse_incident(event: Buffer, checksum: bool) -> str:
    """Return the message of an INCIDENT (26): the source lost events, and a replica stops here."""
    _, body = _split_event(event, checksum, EventType.INCIDENT)
    body.skip(2, "incident number")
    length = body.read(1, "length of a message")[0]
    return _text(body.read(length, "message"))
