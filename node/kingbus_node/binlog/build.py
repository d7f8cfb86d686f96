"""Build the artificial events that a source sends, and adjust a FORMAT_DESCRIPTION for sending.

The builders return a whole event including its header; `checksum` appends a CRC32. Layouts and values are as captured
from MySQL 9.7.4 and MariaDB 10.11.19.
"""

from struct import Struct

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    FIRST_POSITION,
    HEADER_LENGTH,
    MAX_EVENT,
    Buffer,
    ChecksumAlgorithm,
    EventFlag,
    EventType,
)
from kingbus_node.binlog.event import EVENT_HEADER, FormatDescription
from kingbus_node.binlog.mariadb import MariadbState

_U64 = Struct("<Q")
_LOG_POS_AT = 13
_FLAGS_AT = 17
_CREATED_AT = HEADER_LENGTH + 52
_UNTIL_REACHED = 0x10  # bit 28 of a GTID list's number of GTIDs


def make_event(
    event_type: EventType,
    body: Buffer,
    *,
    server_id: int,
    checksum: bool,
    timestamp: int = 0,
    log_pos: int = 0,
    flags: int = 0,
) -> bytes:
    """Build an event. `log_pos` is taken modulo 2**32, as servers do. Raises ValueError if the event is too long."""
    size = HEADER_LENGTH + len(body) + (CHECKSUM_LENGTH if checksum else 0)
    if size > MAX_EVENT:
        raise ValueError(f"expected an event of at most {MAX_EVENT} bytes, found {size}")
    event = EVENT_HEADER.pack(timestamp, event_type, server_id, size, log_pos & 0xFFFFFFFF, flags) + bytes(body)
    return with_checksum(event) if checksum else event


def rotate_event(
    name: str, *, server_id: int, checksum: bool, position: int = FIRST_POSITION, timestamp: int = 0
) -> bytes:
    """Build the artificial ROTATE that gives a replica the file and position of the next event."""
    return make_event(
        EventType.ROTATE,
        _U64.pack(position) + name.encode(),
        server_id=server_id,
        checksum=checksum,
        timestamp=timestamp,
        flags=EventFlag.ARTIFICIAL,
    )


def heartbeat_event(name: str, position: int, *, server_id: int, version: int, checksum: bool) -> bytes:
    """Build a HEARTBEAT, which reports that the log currently ends at `position` of the file `name`.

    `version` 2 has a 64-bit position. MySQL 8.0.26 and later request it with flag 0x2 of the dump command.
    """
    if version == 1:
        return make_event(EventType.HEARTBEAT, name.encode(), server_id=server_id, checksum=checksum, log_pos=position)
    if version != 2:
        raise ValueError(f"expected heartbeat version 1 or 2, found {version}")
    raw = name.encode()
    number = lenenc_int(position)
    body = b"\x01" + lenenc_int(len(raw)) + raw + b"\x02" + lenenc_int(len(number)) + number + b"\0"
    return make_event(EventType.HEARTBEAT_V2, body, server_id=server_id, checksum=checksum, log_pos=position)


def gtid_list_event(
    state: MariadbState, *, server_id: int, checksum: bool, log_pos: int, until_reached: bool = False
) -> bytes:
    """Build the artificial GTID_LIST that reports skipped GTIDs to a MariaDB replica.

    `until_reached`: the position of START SLAVE UNTIL has been reached, and no more events follow.
    """
    body = bytearray(state.encode())
    if until_reached:
        body[3] |= _UNTIL_REACHED
    if not state:
        body += bytes(2)  # servers pad the body to six bytes, so that a dummy event can replace it
    return make_event(
        EventType.GTID_LIST, body, server_id=server_id, checksum=checksum, log_pos=log_pos, flags=EventFlag.ARTIFICIAL
    )


def fix_format_description(
    event: Buffer, *, zero_log_pos: bool = False, zero_create_timestamp: bool = False, timestamp: int | None = None
) -> bytes:
    """Prepare a FORMAT_DESCRIPTION for sending: clear the "in use" flag and recompute the checksum.

    `zero_log_pos`: for a dump that starts in the middle of the file.
    `zero_create_timestamp`: keep the replica from assuming a source restart and dropping its temporary tables.
    `timestamp`: replaces the time in the event's header.
    """
    has_checksum = FormatDescription.parse(event).checksum is not ChecksumAlgorithm.UNDEFINED
    out = bytearray(event)
    out[_FLAGS_AT] &= 0xFF ^ EventFlag.BINLOG_IN_USE
    if timestamp is not None:
        out[:4] = timestamp.to_bytes(4, "little")
    if zero_log_pos:
        out[_LOG_POS_AT : _LOG_POS_AT + 4] = bytes(4)
    if zero_create_timestamp:
        out[_CREATED_AT : _CREATED_AT + 4] = bytes(4)
    return with_checksum(out[:-CHECKSUM_LENGTH]) if has_checksum else bytes(out)


def lenenc_int(value: int) -> bytes:
    """Encode a length-encoded integer of the client protocol."""
    if value < 0xFB:
        return bytes((value,))
    for mark, width in ((0xFC, 2), (0xFD, 3), (0xFE, 8)):
        if value < 1 << 8 * width:
            return bytes((mark,)) + value.to_bytes(width, "little")
    raise ValueError(f"expected a value of at most 64 bits, found {value}")
