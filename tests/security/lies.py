"""Faults of a source, each with the error message that the node must report for it."""

from __future__ import annotations

import itertools
import random
import time
from collections.abc import Callable, Iterable

from kingbus_node.binlog.build import heartbeat_event, rotate_event
from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import FIRST_POSITION, HEADER_LENGTH, MAX_PACKET, EventType
from security.forger import Lie, Phase, Stage

_GTIDS = (EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID)
_SIZE, _LOG_POS = slice(9, 13), slice(13, 17)
_SERVER_ID = 4711
Change = Callable[[bytes], Iterable[bytes]]


def rechecksum(event: bytes | bytearray) -> bytes:
    """Return the event with a correct checksum."""
    return with_checksum(bytes(event[:-4]))


def field(event: bytes, where: slice, value: int) -> bytes:
    changed = bytearray(event)
    changed[where] = value.to_bytes(where.stop - where.start, "little")
    return rechecksum(changed)


def instead(change: Change, *kinds: int) -> Callable[[Stage], None]:
    """Replace each new event with the result of `change`; only events of `kinds`, if any are given."""

    def play(stage: Stage) -> None:
        for event in stage.new_events():
            for forged in [event] if kinds and event[4] not in kinds else change(event):
                stage.send_event(forged)

    return play


def of_size(event: bytes, value: int) -> bytes:
    """Return the event with its size and end position set as if it had `value` bytes."""
    begin = int.from_bytes(event[_LOG_POS], "little") - len(event)
    return field(field(event, _SIZE, value), _LOG_POS, (begin + value) % (1 << 32))


def size(value: int) -> Callable[[Stage], None]:
    return instead(lambda event: [of_size(event, value)])


def endless_event(stage: Stage) -> None:
    """Send an event whose packets never end, despite its size field."""
    begin = b"\0" + b"\xef\0" * stage.semi_sync + of_size(next(stage.new_events()), 100)
    stage.packet(begin + bytes(MAX_PACKET - len(begin)))
    endless_packet(stage)


def big_event(stage: Stage) -> None:
    """Send an event of 50 MB with a wrong checksum."""
    event = next(stage.new_events())
    stage.send_event(of_size(event, 50_000_000) + bytes(50_000_000 - len(event)))
    stage.wait()


def short_event(event: bytes) -> Iterable[bytes]:
    """Yield the event without its body."""
    yield rechecksum(of_size(event, HEADER_LENGTH + 4)[:HEADER_LENGTH] + bytes(4))


def twice(stage: Stage) -> None:
    """Repeat each transaction."""
    sent: list[bytes] = []
    for event in stage.new_events():
        stage.send_event(event)
        sent.append(event)
        if event[4] == EventType.XID:
            for again in sent:
                stage.send_event(again)


def file_named(name: str) -> Callable[[Stage], None]:
    """Rotate to a file of this name instead of sending new events."""

    def play(stage: Stage) -> None:
        next(stage.new_events())
        stage.send_event(rotate_event(name, server_id=_SERVER_ID, checksum=True))
        stage.send_event(field(stage.head, _LOG_POS, FIRST_POSITION + len(stage.head)))
        stage.wait()

    return play


def another_format(change: Change) -> Callable[[Stage], None]:
    return instead_of_heads(change, EventType.FORMAT_DESCRIPTION)


def instead_of_heads(change: Change, kind: int) -> Callable[[Stage], None]:
    def play(stage: Stage) -> None:
        for event in stage.events():
            for forged in change(event) if event[4] == kind else [event]:
                stage.send_event(forged)

    return play


def version(name: bytes) -> Change:
    return lambda event: [rechecksum(event[: HEADER_LENGTH + 2] + name.ljust(50, b"\0") + event[HEADER_LENGTH + 52 :])]


def body(data: bytes) -> Change:
    """Fill an event's body with `data`, keeping its type and position."""

    def change(event: bytes) -> Iterable[bytes]:
        length = len(event) - HEADER_LENGTH - 4
        yield rechecksum(event[:HEADER_LENGTH] + (data * length)[:length] + event[-4:])

    return change


def heartbeat(name: str, position: int) -> Callable[[Stage], None]:
    """Send a heartbeat for this file and position before each new event."""
    beat = heartbeat_event(name, position, server_id=_SERVER_ID, version=1, checksum=True)
    return instead(lambda event: [beat, event])


def acknowledge_everything(stage: Stage) -> None:
    for event in stage.events():
        stage.send_event(event, wanted=True)


def noise(seed: int) -> Lie:
    """Return a fault that changes, drops or repeats random bytes of the new events."""

    def play(stage: Stage) -> None:
        chance = random.Random(seed)
        data = b"".join(stage.framed(event) for event in itertools.islice(stage.new_events(), 6))
        low = chance.randrange(len(data))
        high = low + chance.choice((1, 1, 4, 50))
        changed = bytes((data[low] ^ 1 << chance.randrange(8),)) + data[low + 1 :]
        stage.raw(data[:low] + chance.choice((changed, data[high:], data[low:high] + data[low:])))

    return Lie(f"noise {seed}", play, "")


def silence(stage: Stage) -> None:
    """Send one event and then nothing."""
    stage.send_event(next(stage.new_events()))
    stage.wait()


def trickle(stage: Stage) -> None:
    """Send an event at one byte per second."""
    for byte in stage.framed(next(stage.new_events())):
        stage.raw(bytes((byte,)))
        time.sleep(1)


def endless_packet(stage: Stage) -> None:
    while True:
        stage.packet(bytes(MAX_PACKET))


def endless_rows(stage: Stage) -> None:
    column = b"\x03def\0\0\0\x01c\x01c\x0c\x2d\0\xff\0\0\0\xfd\0\0\0\0\0"
    for payload in (b"\x01", column, b"\xfe\0\0\x02\0"):
        stage.packet(payload)
    rows = [b"\x02\0\0" + bytes((sequence % 256,)) + b"\x011" for sequence in range(4, 260)]
    block = b"".join(rows) * 64
    while True:
        stage.raw(block)


_WRONG = "does not match its checksum"
_SIZE_FIELD = "size field"
_SKIPPED = "the source skipped bytes"
_NAME = "expected (the name of a binlog file|a file name)"
_TOO_MUCH = "sent a reply of more than"

LIES = (
    Lie("an event that is longer than it says", size(30), _SIZE_FIELD),
    Lie("an event of four gigabytes", size(0xFFFFFFFF), _SIZE_FIELD),
    Lie("an event without a size", size(0), _SIZE_FIELD),
    Lie("an event whose packets do not end", endless_event, _SIZE_FIELD),
    Lie("a big event that is damaged", big_event, _WRONG),
    Lie("a wrong checksum", instead(lambda event: [event[:-1] + bytes((event[-1] ^ 1,))]), _WRONG),
    Lie("positions that go back", instead(lambda event: [field(event, _LOG_POS, 200)]), _SKIPPED),
    Lie("transactions that come twice", twice, _SKIPPED),
    Lie("a file named ../x", file_named("../x"), _NAME),
    Lie("a file with a name of 64 KB", file_named("x" * 65536), _NAME),
    Lie("a file with a NUL in its name", file_named("binlog\0.000001"), _NAME),
    Lie("a file without a name", file_named(""), _NAME),
    Lie("a format without checksums", another_format(version(b"1.2.3")), "FORMAT_DESCRIPTION"),
    Lie("a format that comes again", another_format(lambda event: [event, event]), "another FORMAT_DESCRIPTION"),
    Lie("garbage in GTIDs", instead(body(b"\xff"), *_GTIDS), "expected a GTID number|only within a transaction"),
    Lie("nothing in GTIDs", instead(body(b"\0"), *_GTIDS), "expected a GTID"),
    Lie("GTIDs without a body", instead(short_event, *_GTIDS), "expected a GTID event"),
    Lie("a heartbeat of another file", heartbeat("other.000099", 1 << 31), None),
    Lie("acknowledgements wanted for everything", acknowledge_everything, None),
    Lie("silence", silence, "no data from the source"),
    Lie("a byte a second", trickle, "no data from the source"),
    Lie("an answer without an end", endless_rows, _TOO_MUCH, Phase.RESULT),
    Lie("an answer in packets without an end", endless_packet, _TOO_MUCH, Phase.RESULT),
    Lie("a greeting in packets without an end", endless_packet, _TOO_MUCH, Phase.GREETING),
)
