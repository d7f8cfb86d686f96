"""Faults of a source, each with the error message that the node must report for it."""

import itertools
import random
import time
from collections.abc import Callable, Iterable

from kingbus_node.binlog.build import heartbeat_event, rotate_event
from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import FIRST_POSITION, HEADER_LENGTH, MAX_PACKET, EventType
from security.fault_proxy import Fault, FaultyStream, Phase

_GTIDS = (EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID)
_SIZE, _LOG_POS = slice(9, 13), slice(13, 17)
_SERVER_ID = 4711
Change = Callable[[bytes], Iterable[bytes]]


def rechecksum(event: bytes | bytearray) -> bytes:
    """Return the event with a correct checksum."""
    return with_checksum(bytes(event[:-4]))


def set_field(event: bytes, span: slice, value: int) -> bytes:
    changed = bytearray(event)
    changed[span] = value.to_bytes(span.stop - span.start, "little")
    return rechecksum(changed)


def replace_events(change: Change, *kinds: int) -> Callable[[FaultyStream], None]:
    """Replace each new event with the result of `change`; only events of `kinds`, if any are given."""

    def inject(stream: FaultyStream) -> None:
        for event in stream.new_events():
            for forged in [event] if kinds and event[4] not in kinds else change(event):
                stream.send_event(forged)

    return inject


def with_size(event: bytes, value: int) -> bytes:
    """Return the event with its size and end position set as if it had `value` bytes."""
    begin = int.from_bytes(event[_LOG_POS], "little") - len(event)
    return set_field(set_field(event, _SIZE, value), _LOG_POS, (begin + value) % (1 << 32))


def wrong_size(value: int) -> Callable[[FaultyStream], None]:
    return replace_events(lambda event: [with_size(event, value)])


def endless_event(stream: FaultyStream) -> None:
    """Send an event whose packets never end, despite its size field."""
    begin = b"\0" + b"\xef\0" * stream.semi_sync + with_size(next(stream.new_events()), 100)
    stream.packet(begin + bytes(MAX_PACKET - len(begin)))
    endless_packet(stream)


def big_event(stream: FaultyStream) -> None:
    """Send an event of 50 MB with a wrong checksum."""
    event = next(stream.new_events())
    stream.send_event(with_size(event, 50_000_000) + bytes(50_000_000 - len(event)))
    stream.wait()


def short_event(event: bytes) -> Iterable[bytes]:
    """Yield the event without its body."""
    yield rechecksum(with_size(event, HEADER_LENGTH + 4)[:HEADER_LENGTH] + bytes(4))


def repeat_transactions(stream: FaultyStream) -> None:
    """Repeat each transaction."""
    sent: list[bytes] = []
    for event in stream.new_events():
        stream.send_event(event)
        sent.append(event)
        if event[4] == EventType.XID:
            for repeated in sent:
                stream.send_event(repeated)


def rotate_to(name: str) -> Callable[[FaultyStream], None]:
    """Rotate to a file of this name instead of sending new events."""

    def inject(stream: FaultyStream) -> None:
        next(stream.new_events())
        stream.send_event(rotate_event(name, server_id=_SERVER_ID, checksum=True))
        stream.send_event(set_field(stream.format_event, _LOG_POS, FIRST_POSITION + len(stream.format_event)))
        stream.wait()

    return inject


def replace_format(change: Change) -> Callable[[FaultyStream], None]:
    return replace_headers(change, EventType.FORMAT_DESCRIPTION)


def replace_headers(change: Change, kind: int) -> Callable[[FaultyStream], None]:
    def inject(stream: FaultyStream) -> None:
        for event in stream.events():
            for forged in change(event) if event[4] == kind else [event]:
                stream.send_event(forged)

    return inject


def version(name: bytes) -> Change:
    return lambda event: [rechecksum(event[: HEADER_LENGTH + 2] + name.ljust(50, b"\0") + event[HEADER_LENGTH + 52 :])]


def body(data: bytes) -> Change:
    """Fill an event's body with `data`, keeping its type and position."""

    def change(event: bytes) -> Iterable[bytes]:
        length = len(event) - HEADER_LENGTH - 4
        yield rechecksum(event[:HEADER_LENGTH] + (data * length)[:length] + event[-4:])

    return change


def heartbeat(name: str, position: int) -> Callable[[FaultyStream], None]:
    """Send a heartbeat for this file and position before each new event."""
    beat = heartbeat_event(name, position, server_id=_SERVER_ID, version=1, checksum=True)
    return replace_events(lambda event: [beat, event])


def acknowledge_everything(stream: FaultyStream) -> None:
    for event in stream.events():
        stream.send_event(event, wants_ack=True)


def noise(seed: int) -> Fault:
    """Return a fault that changes, drops or repeats random bytes of the new events."""

    def inject(stream: FaultyStream) -> None:
        rng = random.Random(seed)
        data = b"".join(stream.framed(event) for event in itertools.islice(stream.new_events(), 6))
        low = rng.randrange(len(data))
        high = low + rng.choice((1, 1, 4, 50))
        changed = bytes((data[low] ^ 1 << rng.randrange(8),)) + data[low + 1 :]
        stream.raw(data[:low] + rng.choice((changed, data[high:], data[low:high] + data[low:])))

    return Fault(f"noise {seed}", inject, "")


def silence(stream: FaultyStream) -> None:
    """Send one event and then nothing."""
    stream.send_event(next(stream.new_events()))
    stream.wait()


def trickle(stream: FaultyStream) -> None:
    """Send an event at one byte per second."""
    for byte in stream.framed(next(stream.new_events())):
        stream.raw(bytes((byte,)))
        time.sleep(1)


def endless_packet(stream: FaultyStream) -> None:
    while True:
        stream.packet(bytes(MAX_PACKET))


def endless_rows(stream: FaultyStream) -> None:
    column = b"\x03def\0\0\0\x01c\x01c\x0c\x2d\0\xff\0\0\0\xfd\0\0\0\0\0"
    for payload in (b"\x01", column, b"\xfe\0\0\x02\0"):
        stream.packet(payload)
    rows = [b"\x02\0\0" + bytes((sequence % 256,)) + b"\x011" for sequence in range(4, 260)]
    block = b"".join(rows) * 64
    while True:
        stream.raw(block)


_BAD_CHECKSUM = "does not match its checksum"
_SIZE_FIELD = "size field"
_SKIPPED = "the source skipped bytes"
_BAD_NAME = "expected (the name of a binlog file|a file name)"
_TOO_LONG = "sent a reply of more than"

FAULTS = (
    Fault("an event that is longer than it says", wrong_size(30), _SIZE_FIELD),
    Fault("an event of four gigabytes", wrong_size(0xFFFFFFFF), _SIZE_FIELD),
    Fault("an event without a size", wrong_size(0), _SIZE_FIELD),
    Fault("an event whose packets do not end", endless_event, _SIZE_FIELD),
    Fault("a big event that is damaged", big_event, _BAD_CHECKSUM),
    Fault("a wrong checksum", replace_events(lambda event: [event[:-1] + bytes((event[-1] ^ 1,))]), _BAD_CHECKSUM),
    Fault("positions that go back", replace_events(lambda event: [set_field(event, _LOG_POS, 200)]), _SKIPPED),
    Fault("transactions that come twice", repeat_transactions, _SKIPPED),
    Fault("a file named ../x", rotate_to("../x"), _BAD_NAME),
    Fault("a file with a name of 64 KB", rotate_to("x" * 65536), _BAD_NAME),
    Fault("a file with a NUL in its name", rotate_to("binlog\0.000001"), _BAD_NAME),
    Fault("a file without a name", rotate_to(""), _BAD_NAME),
    Fault("a format without checksums", replace_format(version(b"1.2.3")), "FORMAT_DESCRIPTION"),
    Fault("a format that comes again", replace_format(lambda event: [event, event]), "another FORMAT_DESCRIPTION"),
    Fault(
        "garbage in GTIDs", replace_events(body(b"\xff"), *_GTIDS), "expected a GTID number|only within a transaction"
    ),
    Fault("nothing in GTIDs", replace_events(body(b"\0"), *_GTIDS), "expected a GTID"),
    Fault("GTIDs without a body", replace_events(short_event, *_GTIDS), "expected a GTID event"),
    Fault("a heartbeat of another file", heartbeat("other.000099", 1 << 31), None),
    Fault("acknowledgements wanted for everything", acknowledge_everything, None),
    Fault("silence", silence, "no data from the source"),
    Fault("a byte a second", trickle, "no data from the source"),
    Fault("an answer without an end", endless_rows, _TOO_LONG, Phase.RESULT),
    Fault("an answer in packets without an end", endless_packet, _TOO_LONG, Phase.RESULT),
    Fault("a greeting in packets without an end", endless_packet, _TOO_LONG, Phase.GREETING),
)
