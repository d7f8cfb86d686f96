"""Build the events that stand in for hidden or compressed ones. An event of any size takes bounded memory.

`checksum` says whether the events of the file, and so those that are built, end in a CRC32.
"""

from collections.abc import Iterable, Iterator
from itertools import chain, repeat
from struct import Struct
from typing import Final

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import (
    CHECKSUM_LENGTH,
    HEADER_LENGTH,
    MAX_EVENT,
    EventFlag,
    EventType,
    Flavor,
    MariadbGtidFlag,
)
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import EVENT_HEADER, QUERY_POST_HEADER
from kingbus_node.binlog.rows import ROW_EVENTS, STATEMENT_END
from kingbus_node.binlog.statements import QUERY_HEADER, status_variables
from kingbus_node.binlog.stream import (
    CHUNK,
    MAX_BUFFERED,
    LargeEvent,
    Reader,
    split_events,
    unpack_payload,
    unpack_zlib,
)
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID
from kingbus_node.util.crc import crc32

type Event = bytes | LargeEvent
type Placed = tuple[int, Event]
"""An event, after the position from which a dump must start in order to include it."""

FLAGS_AT: Final = TABLE_ID.stop  # of a row event
MIN_FILLER: Final = HEADER_LENGTH + CHECKSUM_LENGTH

_E = EventType
UNCOMPRESSED_TYPES: Final[dict[int, EventType]] = {
    _E.QUERY_COMPRESSED: _E.QUERY,
    _E.WRITE_ROWS_COMPRESSED_V1: _E.WRITE_ROWS_V1,
    _E.UPDATE_ROWS_COMPRESSED_V1: _E.UPDATE_ROWS_V1,
    _E.DELETE_ROWS_COMPRESSED_V1: _E.DELETE_ROWS_V1,
    _E.WRITE_ROWS_COMPRESSED: _E.WRITE_ROWS,
    _E.UPDATE_ROWS_COMPRESSED: _E.UPDATE_ROWS,
    _E.DELETE_ROWS_COMPRESSED: _E.DELETE_ROWS,
}
"""MariaDB's compressed event types, with their ordinary counterparts."""

_FLAGS2, _CHARSETS = 0, 4  # status variables
_FLAGS2_AT: Final = HEADER_LENGTH + QUERY_HEADER  # the servers write that variable first
_ROWS_UNCHECKED: Final = 0x02  # NO_FOREIGN_KEY_CHECKS_F
_QUERY_UNCHECKED: Final = 0x04  # OPTION_NO_FOREIGN_KEY_CHECKS, in the last byte of flags2
_UTF8: Final = b"\x04\x21\0\x21\0\x21\0"  # the status variable for utf8_general_ci, in which names are stored
_ANY_DATABASE: Final = b"\x0c\xfe"  # the status variable that makes a parallel MySQL replica run a statement alone
_STILL_REFERENCED: Final = (1217, 1451)
"""The errors of DROP TABLE for a foreign key's parent. The others are for a missing object: IF EXISTS ends them."""
_XID: Final = bytes(8)
_MARIADB_GTID_NUMBER: Final = slice(HEADER_LENGTH, HEADER_LENGTH + 12)  # sequence number and domain
_MARIADB_GTID_REST: Final = bytes(7)  # no flags
_MARIADB_XA_ID: Final = Struct("<iBB")  # the format, and the lengths of the id's two parts


def each_event(chunks: Iterable[bytes]) -> Iterator[Event]:
    """Yield the events in the bytes of a file or a payload. Raises BinlogError."""
    for item in split_events(chunks):
        yield from [item] if isinstance(item, LargeEvent) else (item.data[start:end] for start, end in item.spans())


def head_of(event: Event) -> bytes:
    """Return the event, or the start of a large one."""
    return event if isinstance(event, bytes) else event.head


def size_of(event: Event) -> int:
    return len(event) if isinstance(event, bytes) else event.size


def content_of(event: Event, checksum: bool) -> Reader:
    """Return a reader of an event from its header up to its checksum. A large event can be read only once."""
    size = size_of(event) - (CHECKSUM_LENGTH if checksum else 0)
    return Reader([event[:size]] if isinstance(event, bytes) else event.reader.chunks(size))


def prepared_xa_id(event: bytes) -> bytes | None:
    """Return the XA id, as XA COMMIT has it, of a MariaDB GTID that stands for XA START. Raises BinlogError."""
    at = _MARIADB_GTID_NUMBER.stop
    if event[4] != _E.MARIADB_GTID or len(event) <= at or not event[at] & MariadbGtidFlag.PREPARED_XA.value:
        return None
    body = Reader([event[at + 1 :]])
    body.skip(8 if event[at] & MariadbGtidFlag.GROUP_COMMIT_ID.value else 0)
    format_id, gtrid, bqual = _MARIADB_XA_ID.unpack(body.read(_MARIADB_XA_ID.size))
    return f"X'{body.read(gtrid).hex()}',X'{body.read(bqual).hex()}',{format_id}".encode()


def is_standalone(gtid: bytes) -> bool:
    """Return whether a GTID event begins no transaction by itself: only MariaDB's can stand for BEGIN."""
    at = _MARIADB_GTID_NUMBER.stop
    return gtid[4] != _E.MARIADB_GTID or len(gtid) <= at or bool(gtid[at] & MariadbGtidFlag.STANDALONE.value)


def filler(like: Event, size: int, end: int, checksum: bool) -> Event:
    """Return an IGNORABLE event of `size` bytes that ends at position `end`, with the time and server of `like`."""
    count = size - HEADER_LENGTH - (CHECKSUM_LENGTH if checksum else 0)
    zeros = chain(repeat(bytes(min(count, CHUNK)), count // CHUNK), [bytes(count % CHUNK)])
    return _assemble(_header(like, _E.IGNORABLE, end, EventFlag.IGNORABLE), zeros, count, checksum)


def with_start(event: Event, start: bytes, checksum: bool) -> Event:
    """Return an event whose first bytes are replaced by `start`."""
    return _with_head(event, start, checksum, checksum)


def with_statement_end(event: Event, checksum: bool) -> Event:
    """Return a row event with STMT_END_F, without which a replica loses the next statement's rows."""
    head = head_of(event)
    return with_start(event, head[:FLAGS_AT] + bytes([head[FLAGS_AT] | STATEMENT_END]), checksum)


def without_key_checks(event: Event, checksum: bool) -> Event:
    """Return a row event or a statement that is applied with foreign_key_checks off; any other event as it is."""
    head = head_of(event)
    if head[4] in ROW_EVENTS:
        at = FLAGS_AT
        flag = _ROWS_UNCHECKED
    elif head[4] in (_E.QUERY, _E.QUERY_COMPRESSED) and head[_FLAGS2_AT - 2 : _FLAGS2_AT] != bytes(2):
        at = _FLAGS2_AT + 4
        flag = _QUERY_UNCHECKED
        if len(head) <= at or head[_FLAGS2_AT] != _FLAGS2:  # the server then stops if it needs the parent
            return event
    else:
        return event
    return with_start(event, head[:at] + bytes([head[at] | flag]), checksum)


def with_end_position(event: Event, start: int, checksum: bool) -> Event:
    """Return the event at position `start` with its end_log_pos, which MariaDB 11.4 leaves at 0 in a transaction."""
    head = head_of(event)
    if any(head[13:17]):
        return event
    end = (start + size_of(event)) & 0xFFFFFFFF
    return with_start(event, head[:13] + end.to_bytes(4, "little"), checksum)


def with_text(event: Event, text: str | bytes, flavor: Flavor, checksum: bool) -> Event:
    """Return a QUERY event with another statement, padded to the same size unless that is longer.

    Bytes are in the session's character set, and keep all its settings. To make room for a string, it keeps only the
    status variable with foreign_key_checks and the like.
    """
    content = content_of(event, checksum)
    header = content.read(HEADER_LENGTH)
    thread, seconds, schema_length, error, length = QUERY_POST_HEADER.unpack(content.read(QUERY_HEADER))
    variables = content.read(length)
    if isinstance(text, str):
        flags = status_variables(variables, until=_CHARSETS).get(_FLAGS2)
        variables = (b"\0" + flags if flags else b"") + _UTF8 + (_ANY_DATABASE if flavor is Flavor.MYSQL else b"")
        error = error if error in _STILL_REFERENCED else 0  # a replica stops unless it gets the same error
        text = text.encode()
    head = _with_type(header, _E.QUERY) + QUERY_POST_HEADER.pack(thread, seconds, schema_length, error, len(variables))
    head += variables + content.read(schema_length + 1)
    statement = text.ljust(size_of(event) - len(head) - (CHECKSUM_LENGTH if checksum else 0))
    return _assemble(head, [statement], len(statement), checksum)


def empty_transaction(
    gtid: Placed, end: int, flavor: Flavor, checksum: bool, *, same_size: bool
) -> Iterator[tuple[int, Event | None]]:
    """Yield a transaction that only executes a GTID, and ends at position `end`. None marks a place to resume at.

    MySQL would leave the GTID of a dropped statement unexecuted, without an error. With `same_size`, fillers make the
    transaction as long as the one that it replaces.
    """
    at, event = gtid
    commit = _assemble(_header(event, _E.XID, end), [_XID], len(_XID), checksum)
    commit_at = end - size_of(commit)
    if flavor is Flavor.MARIADB:  # its GTID event is the BEGIN, and has flags for DDL, XA and a two-phase ALTER
        body = head_of(event)[_MARIADB_GTID_NUMBER] + _MARIADB_GTID_REST
        begin = _assemble(head_of(event)[:HEADER_LENGTH], [body], len(body), checksum)
        yield at, begin
        at += size_of(begin)
    else:
        yield gtid
        at += size_of(event)
        room = commit_at - at - size_of(_begin(event, at, 0, checksum)) if same_size else 0
        if room < 0:
            raise BinlogError(f"expected room for BEGIN and COMMIT, found {end - at} bytes")
        begin = _begin(event, at, room if room < MIN_FILLER else 0, checksum)
        yield at, begin
        at += size_of(begin)
        yield at, None
    while same_size and at < commit_at:
        size = commit_at - at if commit_at - at < 2 * CHUNK else CHUNK
        yield at, filler(event, size, at + size, checksum)
        at += size
    yield commit_at, commit


def _begin(like: Event, at: int, padding: int, checksum: bool) -> Event:
    """Return a BEGIN at position `at`. Its padding is the name of a default database, which BEGIN does not use."""
    body = QUERY_POST_HEADER.pack(0, 0, padding, 0, 0) + b"_" * padding + b"\0BEGIN"
    end = at + HEADER_LENGTH + len(body) + (CHECKSUM_LENGTH if checksum else 0)
    return _assemble(_header(like, _E.QUERY, end, EventFlag.SUPPRESS_USE), [body], len(body), checksum)


def payload_events(payload: Event, start: int, checksum: bool) -> Iterator[Placed]:
    """Yield the events in the TRANSACTION_PAYLOAD at position `start`, as ordinary events. Raises BinlogError.

    They have no positions of their own, so they get some from which a reader can resume without losing a row. The last
    ends where the payload ends. BEGIN seems to start at `start`, because Debezium and canal subtract its size from its
    end. All others end at `start`.
    """
    end = start + size_of(payload)
    trailer = CHECKSUM_LENGTH if checksum else 0
    at = start
    events = each_event(unpack_payload(content_of(payload, checksum)))
    for number, (event, is_last) in enumerate(_with_last(events)):
        size = size_of(event) + trailer
        head = head_of(event)
        if head[4] == _E.TRANSACTION_PAYLOAD:
            raise BinlogError("expected ordinary events in a TRANSACTION_PAYLOAD, found another one")
        is_begin = not number and head[4] == _E.QUERY and start + size < end
        log_pos = end if is_last else start + size if is_begin else start
        head = head[:13] + (log_pos & 0xFFFFFFFF).to_bytes(4, "little")
        yield (max(at, end - size) if is_last and number else at), _with_head(event, head, False, checksum)
        if is_begin:
            at += size


def _with_last(events: Iterable[Event]) -> Iterator[tuple[Event, bool]]:
    """Yield each event, and whether it is the last. A large one is taken not to be: it does not end a transaction."""
    held: bytes | None = None
    for event in events:
        if held is not None:
            yield held, False
        held = event if isinstance(event, bytes) else None
        if held is None:
            yield event, False
    if held is not None:
        yield held, True


def uncompressed(event: Event, checksum: bool) -> Event:
    """Return one of MariaDB's `UNCOMPRESSED_TYPES` as an ordinary event with the same end. Raises BinlogError."""
    content = content_of(event, checksum)
    kind = UNCOMPRESSED_TYPES[head_of(event)[4]]
    if kind is _E.QUERY:
        head = content.read(HEADER_LENGTH + QUERY_HEADER)
        _, _, schema_length, _, length = QUERY_POST_HEADER.unpack_from(head, HEADER_LENGTH)
        head += content.read(length + schema_length + 1)
    else:
        head = content.read(DEFINITION_AT)
        if kind >= _E.WRITE_ROWS:  # version 2 has extra data, whose length counts itself
            head += content.read(2)
            head += content.read(max(0, int.from_bytes(head[-2:], "little") - 2))
        width = content.read(1)
        if width == b"\xfc":  # a table has at most 4,096 columns
            width += content.read(2)
        images = 2 if kind in (_E.UPDATE_ROWS, _E.UPDATE_ROWS_V1) else 1
        head += width + content.read(images * ((Reader([width]).lenenc_int() + 7) // 8))
    length_field = content.read(1)
    length_field += content.read(length_field[0] & 7)
    body = unpack_zlib(Reader(chain([length_field], content.rest())))
    return _assemble(_with_type(head, kind), body, int.from_bytes(length_field[1:], "big"), checksum)


def _header(like: Event, kind: EventType, end: int, flags: int = 0) -> bytes:
    timestamp, _, server_id, *_ = EVENT_HEADER.unpack_from(head_of(like))
    return EVENT_HEADER.pack(timestamp, kind, server_id, 0, end & 0xFFFFFFFF, flags)


def _with_type(head: bytes, kind: EventType) -> bytes:
    return head[:4] + bytes([kind]) + head[5:]


def _with_head(event: Event, head: bytes, had_checksum: bool, checksum: bool) -> Event:
    """Return an event whose first bytes are replaced by `head`."""
    end = size_of(event) - (CHECKSUM_LENGTH if had_checksum else 0)
    if isinstance(event, bytes):
        return _assemble(head, [event[len(head) : end]], end - len(head), checksum)
    event.reader.skip(len(head))
    return _assemble(head, event.reader.chunks(end - len(head)), end - len(head), checksum)


def _assemble(head: bytes, rest: Iterable[bytes], rest_size: int, checksum: bool) -> Event:
    """Return the event that `head` and `rest` make, with its size and checksum."""
    size = len(head) + rest_size + (CHECKSUM_LENGTH if checksum else 0)
    if size > MAX_EVENT:
        raise BinlogError(f"expected an event of at most {MAX_EVENT} bytes, found {size}")
    head = head[:9] + size.to_bytes(4, "little") + head[13:]
    if size <= MAX_BUFFERED:
        event = head + b"".join(rest)
        return with_checksum(event) if checksum else event
    chunks = chain([head], rest)
    content = Reader(with_crc(chunks) if checksum else chunks)
    head = content.read(DEFINITION_AT)
    return LargeEvent(head, size, Reader(chain([head], content.rest())))


def with_crc(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the chunks of an event, and then its checksum."""
    crc = 0
    for chunk in chunks:
        crc = crc32(chunk, crc)
        yield chunk
    yield crc.to_bytes(CHECKSUM_LENGTH, "little")
