"""Compares the table ids in a node's dump with those in the source's, to prove which path `bench.serve` measures."""

import socket
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import zip_longest
from typing import Final

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, EventType

_TYPE_AT: Final = 4
_ID: Final = slice(HEADER_LENGTH, HEADER_LENGTH + 6)
_WITH_ID: Final = frozenset(
    (
        EventType.TABLE_MAP,
        EventType.WRITE_ROWS,
        EventType.DELETE_ROWS,
        EventType.WRITE_ROWS_V1,
        EventType.DELETE_ROWS_V1,
    )
)


@dataclass(frozen=True, slots=True)
class Comparison:
    """The bytes of the events that have a table id: of all, and of those to which the node gave another id."""

    total: int
    changed: int


def events_with_ids(sock: socket.socket) -> Iterator[bytes]:
    """Yield the table maps and the row events of a non-blocking dump. Each event must fit in a packet."""
    with sock.makefile("rb", buffering=1 << 20) as stream:
        while (packet := stream.read(int.from_bytes(stream.read(4)[:3], "little"))).startswith(b"\0"):
            if packet[1 + _TYPE_AT] in _WITH_ID:
                yield packet[1:]
    if not packet.startswith(b"\xfe"):
        raise SystemExit(f"a dump ended with {packet!r}, expected an EOF packet")


def compare_ids(ours: Iterator[bytes], theirs: Iterator[bytes]) -> Comparison:
    """Compare two results of `events_with_ids`. Exit if they differ in more than the ids and their checksums."""
    total = changed = 0
    for our, their in zip_longest(ours, theirs, fillvalue=b""):
        total += len(their)
        if our == their:
            continue
        if _without_id(our) != _without_id(their) or not has_valid_crc(our):
            raise SystemExit(f"the node sent the event {our[:200].hex()}, and the source {their[:200].hex()}")
        changed += len(their)
    return Comparison(total, changed)


def _without_id(event: bytes) -> bytes:
    return event[: _ID.start] + event[_ID.stop : -CHECKSUM_LENGTH]
