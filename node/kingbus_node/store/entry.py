"""A log entry: binlog events in wire format, or a control record.

The layout is little-endian, and ``docs/contributing/file-formats.md`` specifies every byte::

    header (80 bytes) | meta | packets: u32[packet_count] | payload

The payload holds the events as a replica receives them, in MySQL packets: a 3-byte length, a sequence byte (stored as
0), and in an event's first packet a 0x00 before the event. `packets` holds each packet header's offset in the payload.
Bit 31 (`CONTINUATION`) marks a packet that continues the previous packet's event, because the protocol splits payloads
of 0xffffff bytes or more. Entries are split between packets, never inside one.

``body_crc`` is zlib's CRC-32 of everything after the header. It does not depend on index or term, so the leader
computes it once and every follower verifies and stores the same body. ``header_crc`` covers the rest of the header,
including ``body_crc``.
"""

import json
import struct
from dataclasses import dataclass, field
from enum import IntEnum
from operator import lt
from typing import Final, NamedTuple

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.checksum import crc_assuming_valid
from kingbus_node.binlog.constants import Buffer
from kingbus_node.store.errors import InvalidEntryError
from kingbus_node.util.crc import crc32

type Json = str | int | float | bool | list[Json] | dict[str, Json] | None
type Packets = npt.NDArray[np.uint32]

MAGIC = 0x6542424B  # "KBBe" on disk
HEADER_SIZE = 80
CONTINUATION = 0x8000_0000
OFFSET_MASK = 0x7FFF_FFFF
MAX_PAYLOAD = 64 << 20
_BIG_EVENT = 16 << 10  # event size from which deriving its CRC is faster than reading it
_FEW_PACKETS = 64  # up to this count, a loop is faster than numpy
MAX_META = 64 << 20
MAX_NAME = 235  # bytes per file name, so that two fit in a catalogue record
NO_PACKETS: Packets = np.empty(0, np.uint32)

_HEADER = struct.Struct("<IIIBBHQQIIQQIIIIII")
_AFTER_CRC = struct.Struct("<IBBHQQIIQQIIIIII")
_BEFORE_FIELDS = struct.Struct("<II")
_FIELD = struct.Struct("<BI")
_U32 = struct.Struct("<I")
_TABLE = np.dtype("<u4")
if _HEADER.size != HEADER_SIZE:
    raise AssertionError("the entry header must be 80 bytes")


class Kind(IntEnum):
    DATA = 1  # events
    NOOP = 2  # a new leader's first entry
    STATE = 3  # changes to the cluster metadata (meta JSON, see `state.LogState`)
    CANCEL = 4  # the unfinished transaction will never be completed: readers skip its fragments
    PURGE = 5  # retention drops the oldest source files (meta JSON)
    CONFIGURATION = 6  # the cluster's membership (meta MEMBERS), encoded by the Raft layer


class Flag:
    """Flags of a DATA entry. Whole transactions have FIRST and LAST; a fragment (part of one) has one or neither.

    These are plain integers because IntFlag's operators cost more than applying an entry.
    """

    FIRST: Final = 0x01  # no transaction was open before this entry
    LAST: Final = 0x02  # no transaction is open after it
    FILE_START: Final = 0x04  # first entry of a source file: begins with its FORMAT_DESCRIPTION; `Meta.file` names it
    FILE_END: Final = 0x08  # the source closed the file: the entry ends with its ROTATE or STOP event
    CANCELLED: Final = 0x80  # only in index records, derived: a committed CANCEL covers the entry


WHOLE: Final = Flag.FIRST | Flag.LAST


@dataclass(frozen=True, slots=True)
class SourceFile:
    """A source file's names: `name` is the one replicas see, `source_name` what the source itself calls it."""

    name: str
    source_name: str


class _Tag(IntEnum):
    PADDING = 0  # a single zero byte, without length
    GTIDS = 1
    FILE = 2
    JSON = 3
    MEMBERS = 4


_GTIDS_TAG: Final = int(_Tag.GTIDS)


@dataclass(frozen=True, slots=True)
class Meta:
    """An entry's metadata: enough to maintain the log state without reading payloads."""

    gtids: bytes = b""  # of the transactions that end in this entry, in the flavour's binary delta form
    file: SourceFile | None = None  # with FILE_START
    json: dict[str, Json] | None = None  # in control entries
    members: bytes = b""  # in CONFIGURATION entries

    def encode(self) -> bytes:
        """Encode as ``tag u8 | length u32 | bytes`` fields, zero padding to a multiple of four, and their CRC-32.

        An empty meta encodes to no bytes. The meta has its own checksum because it is read without the payload, which
        ``body_crc`` needs. The padding aligns the packet table.
        """
        parts: list[bytes] = []
        if self.gtids:
            parts += _FIELD.pack(_GTIDS_TAG, len(self.gtids)), self.gtids
        if self.file is not None:
            for name in (self.file.name, self.file.source_name):
                if not 0 < len(name.encode()) <= MAX_NAME:
                    raise InvalidEntryError(
                        f"a binlog file name must have 1 to {MAX_NAME} bytes, found {len(name.encode())}"
                    )
            value = _json_bytes({"name": self.file.name, "source_name": self.file.source_name})
            parts += _FIELD.pack(_Tag.FILE, len(value)), value
        if self.json is not None:
            value = _json_bytes(self.json)
            parts += _FIELD.pack(_Tag.JSON, len(value)), value
        if self.members:
            parts += _FIELD.pack(_Tag.MEMBERS, len(self.members)), self.members
        if not parts:
            return b""
        encoded = b"".join(parts)
        encoded += bytes(-len(encoded) % 4)
        return encoded + _U32.pack(crc32(encoded))

    @classmethod
    def decode(cls, data: Buffer) -> Meta:
        """Decode a meta. Raises InvalidEntryError for invalid data, including unknown tags."""
        if not data:
            return NO_META
        gtids = members = b""
        file: SourceFile | None = None
        document: dict[str, Json] | None = None
        view = memoryview(data)
        at = 0
        end = len(view) - _U32.size
        if end < 0 or crc32(view[:end]) != _U32.unpack_from(view, end)[0]:
            raise InvalidEntryError("the meta does not match its checksum")
        if end > _FIELD.size:
            tag, length = _FIELD.unpack_from(view)
            stop = _FIELD.size + length
            if tag == _GTIDS_TAG and stop <= end and not any(view[stop:end]):  # nothing but GTIDs, as in most entries
                return cls(bytes(view[_FIELD.size : stop]))
        while at < end:
            tag = view[at]
            if tag == _Tag.PADDING:
                at += 1
                continue
            if at + _FIELD.size > end:
                raise InvalidEntryError(f"meta field at byte {at} is truncated: {end - at} bytes left")
            start = at + _FIELD.size
            at = start + _U32.unpack_from(view, at + 1)[0]
            if at > end:
                raise InvalidEntryError(f"meta field {tag} needs {at - end} more bytes than the meta has")
            if tag == _Tag.GTIDS:
                gtids = bytes(view[start:at])
            elif tag == _Tag.FILE:
                names = _json_object(view[start:at])
                name = names.get("name")
                source_name = names.get("source_name")
                if not isinstance(name, str) or not isinstance(source_name, str):
                    raise InvalidEntryError("meta FILE needs the strings name and source_name")
                file = SourceFile(name, source_name)
            elif tag == _Tag.JSON:
                document = _json_object(view[start:at])
            elif tag == _Tag.MEMBERS:
                members = bytes(view[start:at])
            else:
                raise InvalidEntryError(f"unknown meta field {tag}: written by a newer release?")
        return cls(gtids, file, document, members)


NO_META = Meta()


class Header(NamedTuple):
    """An entry's header, field by field in file order (without the magic number and its own checksum)."""

    body_crc: int
    kind: int
    flags: int
    reserved: int
    index: int  # type: ignore[assignment]  # from 1; shadows the unused tuple.index
    term: int
    file_id: int  # source files are numbered from 1 in log order; 0 for control entries
    timestamp: int  # of the last event, in Unix seconds as the source wrote it
    start_pos: int  # where the payload begins in the source file, 64 bits wide unlike the events' own log_pos
    end_pos: int
    meta_len: int
    packet_count: int
    payload_len: int
    event_count: int
    transaction_count: int  # transactions that end in this entry
    unsynced: int  # number of immediately preceding entries that were not known to be durable when this was written

    @property
    def body_len(self) -> int:
        return self.meta_len + 4 * self.packet_count + self.payload_len

    @property
    def size(self) -> int:
        return HEADER_SIZE + self.meta_len + 4 * self.packet_count + self.payload_len

    def encode(self) -> bytes:
        rest = _AFTER_CRC.pack(*self)
        return _BEFORE_FIELDS.pack(MAGIC, crc32(rest)) + rest


def parse_header(data: Buffer, offset: int = 0) -> Header | str:
    """Return the header at `offset`, or the reason why it is invalid. A torn tail is normal, so nothing is raised."""
    if len(data) - offset < HEADER_SIZE:
        return f"truncated entry header: {max(0, len(data) - offset)} of {HEADER_SIZE} bytes"
    magic, crc, *fields = _HEADER.unpack_from(data, offset)
    if magic != MAGIC:
        return f"expected the magic number {MAGIC:#010x}, found {magic:#010x}"
    actual = crc32(memoryview(data)[offset + 8 : offset + HEADER_SIZE])
    if crc != actual:
        return f"the header's checksum is {actual:#010x}, expected {crc:#010x}"
    header = Header(*fields)
    if header.meta_len > MAX_META or header.meta_len % 4 or header.payload_len > MAX_PAYLOAD:
        return f"impossible lengths: meta {header.meta_len}, payload {header.payload_len}"
    if 4 * header.packet_count > header.payload_len:
        return f"{header.packet_count} packets do not fit in {header.payload_len} bytes"
    return header


@dataclass(slots=True, eq=False)  # never changed, but a frozen class is slower to create
class Entry:
    """An entry, either proposed (index and term are 0) or read back. Positions and counts are as in `Header`.

    `payload`: any buffer. It is not copied, so it must not change until the entry is appended.
    `packets`: uint32 offsets in the payload, with `CONTINUATION` bits.
    `crcs_verified`: each packet is one event whose own CRC32 was verified, so large ones need not be read again for
      `body_crc`.
    """

    kind: Kind
    flags: int = 0
    file_id: int = 0
    timestamp: int = 0
    start_pos: int = 0
    end_pos: int = 0
    meta: Meta = NO_META
    packets: Packets = field(default_factory=lambda: NO_PACKETS)
    payload: Buffer = b""
    event_count: int = 0
    transaction_count: int = 0
    index: int = 0
    term: int = 0
    crcs_verified: bool = False

    @property
    def approx_size(self) -> int:
        """The entry's approximate size in memory and in the log, in bytes, for limiting data in flight."""
        return HEADER_SIZE + len(self.meta.gtids) + 4 * len(self.packets) + len(self.payload)


class Encoded(NamedTuple):
    """An entry ready to append: the body is final, but the header's index and term may not be set yet.

    `body` holds the bytes after the header, in one or more buffers. ``header.body_crc`` is already correct for them, so
    later stages need not compute it again.
    """

    header: Header
    meta: Meta
    body: tuple[Buffer, ...]

    def at(self, index: int, term: int) -> Encoded:
        header = self.header  # runs for every entry, and is several times as fast as `_replace`
        return Encoded(Header(*header[:4], index, term, *header[6:]), self.meta, self.body)


def prepare(entry: Entry) -> Encoded:
    """Encode an entry and compute its body checksum. Index and term are the entry's own (0 for a proposal).

    The payload is not copied. Raises InvalidEntryError if the packet table does not match the payload.
    """
    _check_packets(entry)
    meta = entry.meta.encode()
    table = entry.packets.astype(_TABLE, copy=False).tobytes()
    if len(meta) > MAX_META or len(entry.payload) > MAX_PAYLOAD:
        raise InvalidEntryError(
            f"entry too large: meta {len(meta)} and payload {len(entry.payload)} bytes, "
            f"expected at most {MAX_META} and {MAX_PAYLOAD}"
        )
    crc = crc32(table, crc32(meta))
    if entry.crcs_verified:
        crc = crc_assuming_valid(
            entry.payload, entry.packets.astype(np.int64), len(entry.payload), crc, min_skip=_BIG_EVENT
        )
    else:
        crc = crc32(entry.payload, crc)
    header = Header(
        body_crc=crc,
        kind=entry.kind,
        flags=entry.flags,
        reserved=0,
        index=entry.index,
        term=entry.term,
        file_id=entry.file_id,
        timestamp=entry.timestamp,
        start_pos=entry.start_pos,
        end_pos=entry.end_pos,
        meta_len=len(meta),
        packet_count=len(entry.packets),
        payload_len=len(entry.payload),
        event_count=entry.event_count,
        transaction_count=entry.transaction_count,
        unsynced=0,
    )
    before = meta + table
    return Encoded(header, entry.meta, tuple(filter(len, (before, entry.payload))))


def encode(entry: Entry, index: int, term: int, unsynced: int) -> tuple[Header, bytes]:
    """Return an entry's header, and all its stored bytes before the payload. Raises InvalidEntryError."""
    stored = prepare(entry)
    header = stored.header._replace(index=index, term=term, unsynced=unsynced)
    before = header.meta_len + 4 * header.packet_count
    return header, header.encode() + bytes(stored.body[0] if before else b"")


def parse(data: Buffer, offset: int = 0) -> Encoded:
    """Verify the entry at `offset` for appending to a log. The body is a view of `data`. Raises InvalidEntryError."""
    header, view = _verify(data, offset)
    return Encoded(header, Meta.decode(view[: header.meta_len]), (view,) if len(view) else ())


def decode(data: Buffer, offset: int = 0) -> tuple[Entry, Header]:
    """Verify and decode the entry at `offset`; its payload is a view of `data`. Raises InvalidEntryError."""
    header, body = _verify(data, offset)
    try:
        kind = Kind(header.kind)
    except ValueError:
        raise InvalidEntryError(
            f"entry {header.index} is of unknown kind {header.kind}: written by a newer release?"
        ) from None
    table = header.meta_len + 4 * header.packet_count
    entry = Entry(
        kind=kind,
        flags=header.flags,
        file_id=header.file_id,
        timestamp=header.timestamp,
        start_pos=header.start_pos,
        end_pos=header.end_pos,
        meta=Meta.decode(body[: header.meta_len]),
        packets=np.frombuffer(body, "<u4", header.packet_count, header.meta_len),
        payload=body[table:],
        event_count=header.event_count,
        transaction_count=header.transaction_count,
        index=header.index,
        term=header.term,
    )
    return entry, header


def _verify(data: Buffer, offset: int) -> tuple[Header, memoryview]:
    header = parse_header(data, offset)
    if isinstance(header, str):
        raise InvalidEntryError(header)
    length = header.body_len
    view = memoryview(data)[offset + HEADER_SIZE : offset + HEADER_SIZE + length]
    if len(view) != length:
        raise InvalidEntryError(f"entry {header.index} is truncated: its body has {len(view)} of {length} bytes")
    crc = crc32(view)
    if crc != header.body_crc:
        raise InvalidEntryError(
            f"the body of entry {header.index} has checksum {crc:#010x}, expected {header.body_crc:#010x}"
        )
    return header, view


def _check_packets(entry: Entry) -> None:
    packets = entry.packets
    payload = entry.payload
    if not len(packets):
        if len(payload):
            raise InvalidEntryError(f"a payload of {len(payload)} bytes has no packet table")
        return
    if len(packets) <= _FEW_PACKETS:
        few = [packet & OFFSET_MASK for packet in packets.tolist()]
        first = few[0]
        last = few[-1]
        rising = all(map(lt, few, few[1:], strict=False))
    else:
        offsets = packets & OFFSET_MASK
        first = int(offsets[0])
        last = int(offsets[-1])
        rising = bool((offsets[1:] > offsets[:-1]).all())
    if first != 0 or last + 4 > len(payload) or not rising:
        raise InvalidEntryError("invalid packet table: offsets must start at 0, ascend, and lie within the payload")
    end = last + 4 + int.from_bytes(memoryview(payload)[last : last + 3], "little")
    if end != len(payload):
        raise InvalidEntryError(f"the last packet ends at byte {end}, but the payload has {len(payload)} bytes")


def _json_bytes(value: dict[str, Json]) -> bytes:
    return json.dumps(value, separators=(",", ":"), sort_keys=True, ensure_ascii=False).encode()


def _json_object(data: memoryview) -> dict[str, Json]:
    try:
        value = json.loads(bytes(data))
    except ValueError as error:
        raise InvalidEntryError(f"meta holds invalid JSON: {error}") from None
    if not isinstance(value, dict):
        raise InvalidEntryError(f"meta holds a JSON {type(value).__name__}, expected an object")
    return value
