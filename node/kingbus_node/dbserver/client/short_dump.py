"""Reads part of a server's binlog through the replication protocol. Every dump but the one that feeds the log is this.

A short dump needs only REPLICATION SLAVE, and works while MariaDB blocks SHOW BINLOG EVENTS. It does not register, has
server id 0 and no semi-sync, so it replaces no other dump and acknowledges nothing. It ends where the binlog ends.
"""

import time
from collections.abc import Callable, Generator, Iterator
from contextlib import closing, contextmanager
from typing import Final

import numpy as np

from kingbus_node.binlog.constants import FIRST_POSITION, HEADER_LENGTH, ChecksumAlgorithm, EventType
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import CONTINUATION, Offsets, event_of, format_checksum, is_continued
from kingbus_node.dbserver.client import requests
from kingbus_node.dbserver.client.connection import Interrupter, ServerConnection
from kingbus_node.dbserver.client.framing import Buffers, Framer
from kingbus_node.dbserver.client.link import DumpSocket
from kingbus_node.dbserver.errors import Disconnected, Stopped
from kingbus_node.util.wakeup import Wakeup
from kingbus_node.wire.commands import DumpFlag

OLDEST_FILE: Final = FilePosition("", FIRST_POSITION)
"""The start of whichever file is the server's oldest."""
HEAD_EVENTS: Final = 5
"""The number of events to search for a file's first GTID, which follows FORMAT_DESCRIPTION, GTID_LIST, checkpoints."""
TIMEOUT: Final = 30.0

_NO_SERVER_ID: Final = 0
_TICK: Final = 0.2  # seconds
_EVENTS_BUFFER: Final = 1 << 20


@contextmanager
def short_dump(
    connection: ServerConnection,
    start: FilePosition | ExecutedSet,
    *,
    timeout: float = TIMEOUT,
    interrupter: Interrupter | None = None,
    tick: Callable[[], None] = lambda: None,
) -> Iterator[ShortDump]:
    """Turn `connection` into a dump, and close it afterwards. Raises ServerError.

    `start`: a position below 4 GiB, or the GTIDs to skip. `timeout`: the seconds that the server may stay silent.
    `interrupter`: ends the dump with Stopped. `tick`: called between reads and during waits; it may raise.
    """
    with closing(connection), closing(Wakeup()) as own_wakeup:
        # While it skips transactions, MySQL sends only heartbeats; with no period, one for each skipped event.
        heartbeat = int(timeout / 2 * 1e9)
        # Like mysqlbinlog, say NONE: the first ROTATE then has no checksum, and the rest is sent as it is in the file.
        connection.query(
            "SET @master_binlog_checksum = 'NONE', @source_binlog_checksum = 'NONE', "
            f"@master_heartbeat_period = {heartbeat}, @source_heartbeat_period = {heartbeat}, "
            f"@mariadb_slave_capability = {requests.MARIADB_CAPABILITY}"
        )

        def check_interrupts() -> None:
            if interrupter is not None and interrupter.stopped.is_set():
                raise Stopped("stopped")
            tick()

        with closing(_request(connection, start, own_wakeup if interrupter is None else interrupter.wakeup)) as link:
            yield ShortDump(link, timeout, check_interrupts)


def _request(connection: ServerConnection, start: FilePosition | ExecutedSet, wakeup: Wakeup) -> DumpSocket:
    flags = int(DumpFlag.NON_BLOCK)
    if connection.dialect.is_mariadb:
        flags |= DumpFlag.MARIADB_ANNOTATE_ROWS
    if isinstance(start, FilePosition):
        return connection.start_dump(requests.binlog_dump(start.file, start.offset, flags, _NO_SERVER_ID), wakeup)
    if isinstance(start, GtidSet):
        command = requests.binlog_dump_gtid("", FIRST_POSITION, flags, _NO_SERVER_ID, start.encode())
        return connection.start_dump(command, wakeup)
    connect_state = ",".join(map(str, start.position().values()))
    return connection.start_dump(requests.binlog_dump("", FIRST_POSITION, flags, _NO_SERVER_ID), wakeup, connect_state)


class ShortDump:
    """The stream of one short dump, to be read once: by `events` or by `blocks`.

    Each file begins with an artificial ROTATE and its FORMAT_DESCRIPTION. A dump by GTID may have heartbeats. A server
    that shuts down may end the stream as if its binlog ended there. Reading raises DumpError for the server's error,
    Disconnected for a lost connection or a timeout, and Stopped.
    """

    def __init__(self, link: DumpSocket, timeout: float, tick: Callable[[], None]) -> None:
        self._link = link
        self._timeout = timeout
        self._tick = tick

    def events(self) -> Generator[tuple[memoryview, bool]]:
        """Yield each event, valid until the next, and whether it has a checksum.
        Like `event_of`, yield only the first 16 MiB of a larger one, so that memory stays bounded.
        """
        framer = Framer(semi_sync=False, buffers=Buffers(_EVENTS_BUFFER))
        has_checksum = False
        for packets in self._receive(framer):
            for packet in packets.tolist():
                event = event_of(framer.buffer, packet)
                if packet >= CONTINUATION or len(event) < HEADER_LENGTH:
                    continue
                if event[4] == EventType.FORMAT_DESCRIPTION:
                    has_checksum = format_checksum(event) is ChecksumAlgorithm.CRC32
                yield event, has_checksum
            framer.drop(0, framer.done)

    def blocks(self) -> Generator[tuple[memoryview, Offsets]]:
        """Yield a buffer and its packets, which hold whole events of any size, and are valid until the next block."""
        framer = Framer(semi_sync=False)
        parts = []
        for packets in self._receive(framer):
            parts.append(packets)
            if not is_continued(framer.buffer, packets):
                yield framer.buffer, np.concatenate(parts)
                framer.drop(0, framer.done)
                parts = []

    def _receive(self, framer: Framer) -> Iterator[Offsets]:
        """Yield the packets that each read completes in `framer`."""
        deadline = time.monotonic() + self._timeout
        while True:
            self._tick()
            count = self._link.receive_into(framer.free_space())
            framer.received(count)
            if len(packets := framer.frame().packets):
                yield packets
            try:
                framer.check_end()
            except Disconnected:  # the packet that ends a dump; a lost connection is raised by the link
                return
            if count:
                deadline = time.monotonic() + self._timeout
            elif time.monotonic() < deadline:
                self._link.wait(_TICK)
            else:
                raise Disconnected(f"the server sent nothing of its binlog for {self._timeout:g} s")
