"""Reads a few events from a short dump of its own, beside the one that feeds the log."""

from __future__ import annotations

import itertools
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Final

from kingbus_node.binlog.constants import FIRST_POSITION, HEADER_LENGTH, ChecksumAlgorithm, EventType
from kingbus_node.binlog.event import MariadbGtidEvent, Rotate
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.scan import CONTINUATION, event_of, format_checksum
from kingbus_node.source import requests
from kingbus_node.source.errors import Disconnected, DumpError, Stopped
from kingbus_node.source.framing import Buffers, Framer
from kingbus_node.source.link import DumpSocket
from kingbus_node.source.refusals import classify

HEAD_EVENTS: Final = 5
"""The number of events to search for a file's first GTID, which follows FORMAT_DESCRIPTION, GTID_LIST, checkpoints."""
_TIMEOUT: Final = 30.0
_BLOCK: Final = 1 << 20

OpenDump = Callable[[bytes, str | None], DumpSocket]
"""A function that opens a separate dump, given the command and MariaDB's ``@slave_connect_state``."""


def read_events(
    link: DumpSocket, stopping: threading.Event, *, has_checksum: bool = False, seconds: float = _TIMEOUT
) -> Iterator[tuple[memoryview, bool]]:
    """Yield each event, valid until the next, and whether it has a checksum. Ends after `seconds`.
    `has_checksum` applies before the first FORMAT_DESCRIPTION. Raises SourceError when the dump ends.
    """
    framer = Framer(semi_sync=False, buffers=Buffers(_BLOCK))
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        if stopping.is_set():
            raise Stopped("stopped")
        count = link.receive_into(framer.free_space())
        framer.received(count)
        frame = framer.frame()
        for packet in frame.packets.tolist():
            event = event_of(framer.buffer, packet)
            if packet >= CONTINUATION or len(event) < HEADER_LENGTH:
                continue
            if event[4] == EventType.FORMAT_DESCRIPTION:
                has_checksum = format_checksum(event) is ChecksumAlgorithm.CRC32
            yield event, has_checksum
        framer.drop(0, frame.end)
        framer.check_end()
        if not count:
            link.wait(deadline - time.monotonic())


def read_oldest_file(
    open_dump: OpenDump, checksum: ChecksumAlgorithm, stopping: threading.Event
) -> tuple[str, MariadbGtid | None]:
    """Return the name of a MariaDB server's oldest binlog file, and the GTID at its start if there is one.
    `checksum`: the server's binlog_checksum. Raises SourceError or BinlogError.
    """
    name = ""
    # With server id 0, a dump ends at the end of the binlog, and replaces no other dump.
    with closing(open_dump(requests.binlog_dump("", FIRST_POSITION, 0, 0), None)) as link:
        events = read_events(link, stopping, has_checksum=checksum is ChecksumAlgorithm.CRC32)
        try:
            for event, has_checksum in itertools.islice(events, 1 + HEAD_EVENTS):
                if not name:
                    name = Rotate.parse(event, has_checksum).name
                elif event[4] == EventType.MARIADB_GTID:
                    return name, MariadbGtidEvent.parse(event, has_checksum).gtid
                elif event[4] == EventType.ROTATE:
                    break
        except (Disconnected, DumpError) as end:  # after the name, this is the end of a binlog without transactions
            if not name:
                raise (classify(end, by_position=False) if isinstance(end, DumpError) else end) from None
    if not name:
        raise Disconnected(f"the source did not start to send its oldest binlog file within {_TIMEOUT:g} s")
    return name, None
