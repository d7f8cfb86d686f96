"""A loopback proxy that records all that a client receives, and cuts its dumps at random event boundaries."""

import contextlib
import re
import socket
import threading
import zlib
from collections.abc import Iterable, Iterator
from compression import zstd
from random import Random
from typing import BinaryIO

from kingbus_node.binlog.constants import HEADER_LENGTH, MAX_PACKET, EventType
from kingbus_node.demo.waiting import wait_until
from support.clients.raw import COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID

HEARTBEATS = (EventType.HEARTBEAT, EventType.HEARTBEAT_V2)
ZLIB_EVENTS = range(EventType.QUERY_COMPRESSED, EventType.DELETE_ROWS_COMPRESSED + 1)
_GTIDS = (EventType.GTID, EventType.GTID_TAGGED, EventType.MARIADB_GTID)
_MARIADB_ROWS = (*range(EventType.WRITE_ROWS_V1, EventType.DELETE_ROWS_V1 + 1), *ZLIB_EVENTS[1:])
_SEMI_SYNC = 0xEF
_ZSTD_MAGIC = b"\x28\xb5\x2f\xfd"
_ZLIB_HEADER = re.compile(b"\x78\x9c")


def event_type(event: bytes) -> int:
    return event[4]


def _has_more_rows(event: bytes) -> bool:
    """Return whether `event` is a MariaDB rows event without STMT_END_F, a flag that follows the table id."""
    return event_type(event) in _MARIADB_ROWS and not event[HEADER_LENGTH + 6] & 1


def split_events(data: bytes) -> Iterator[bytes]:
    """Yield the events of a binlog file after its magic number, or of an uncompressed payload."""
    start = 0
    while start < len(data):
        size = int.from_bytes(data[start + 9 : start + 13], "little")
        assert HEADER_LENGTH <= size <= len(data) - start
        yield data[start : start + size]
        start += size


def readable(events: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the events, with their compressed parts uncompressed. Those may hold pieces of markers in any order."""
    for event in events:
        if event_type(event) == EventType.TRANSACTION_PAYLOAD:
            start, decompressor = event.index(_ZSTD_MAGIC, HEADER_LENGTH), zstd.ZstdDecompressor()
            yield event[:start] + decompressor.decompress(event[start:]) + decompressor.unused_data
        else:
            yield _inflated(event) if event_type(event) in ZLIB_EVENTS else event


def _inflated(event: bytes) -> bytes:
    for match in _ZLIB_HEADER.finditer(event, HEADER_LENGTH):
        with contextlib.suppress(zlib.error):  # the same two bytes, in a field before the stream
            return event[: match.start()] + zlib.decompress(event[match.start() :])
    raise AssertionError(f"no zlib stream in {event[:200]!r}")


class RecordingProxy:
    """A proxy from `port` to `target_port`, for clients that use neither TLS nor the compressed protocol.

    It cuts a dump after each event with the probability `cut_rate`. It spares the rest of a transaction once an event
    has one of the texts in `spared`. With `whole_statements`, it does not cut between the rows events of a statement.

    A client receives all that precedes a cut: the proxy reads on until the client disconnects. A closed socket would
    answer a semi-sync acknowledgement with a reset, and the client would lose events up to an arbitrary one.
    """

    def __init__(self, target_port: int, seed: int = 0) -> None:
        self.cut_rate = 0.0
        self.spared: list[bytes] = []
        self.whole_statements = False
        self.cuts = 0
        """The number of random cuts."""
        self.heartbeats = 0
        self.events: list[bytes] = []
        """The events of all dumps, without heartbeats."""
        self.errors: list[bytes] = []
        """The error packets that ended dumps."""
        self._other: list[bytes] = []
        self._target_port = target_port
        self._random = Random(seed)
        self._clients: set[socket.socket] = set()
        self._idle_cut = threading.Event()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, daemon=True).start()

    def received(self) -> Iterator[bytes]:
        """Yield the payload of every packet so far, with compressed events made readable."""
        yield from (*self._other, *self.errors)
        yield from readable(list(self.events))

    def event_types(self) -> set[int]:
        return set(map(event_type, list(self.events)))

    def cut_when_idle(self) -> None:
        """Cut a dump after its next heartbeat. A MariaDB replica may stop if it is cut while it connects."""
        self._idle_cut.set()
        wait_until(lambda: not self._idle_cut.is_set(), 60, "a heartbeat", found=lambda: f"{self.cuts} cuts so far")

    def close(self) -> None:
        _shutdown(self._listener)  # ends the blocked accept()
        self._listener.close()
        for client in list(self._clients):
            _shutdown(client)

    def _accept(self) -> None:
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self._serve, args=(self._listener.accept()[0],), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client, contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._target_port)) as server:
            for connection in (client, server):
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._clients.add(client)
            dumping = threading.Event()
            upward = threading.Thread(target=_forward_commands, args=(client, server, dumping), daemon=True)
            upward.start()
            try:
                self._forward_responses(server, client, dumping)
            finally:
                _shutdown(client, socket.SHUT_WR)
                upward.join()
                self._clients.discard(client)

    def _forward_responses(self, server: socket.socket, client: socket.socket, dumping: threading.Event) -> None:
        prefix, spared = 0, False
        with server.makefile("rb") as stream:
            for wire, payload in _packets(stream):
                cut = False
                if not dumping.is_set() or payload[0] == 0xFE:
                    self._other.append(payload)
                elif payload[0] == 0xFF:
                    self.errors.append(payload)
                else:
                    # The first event is a Rotate with a timestamp of 0, so a semi-sync header is unambiguous.
                    prefix = prefix or (3 if payload[1] == _SEMI_SYNC else 1)
                    event = payload[prefix:]
                    if event_type(event) in HEARTBEATS:
                        self._other.append(payload)
                        self.heartbeats += 1
                        if cut := self._idle_cut.is_set():
                            self._idle_cut.clear()
                    else:
                        self.events.append(event)
                        spared = spared and event_type(event) not in _GTIDS
                        spared = spared or any(one in event[:1000] for one in self.spared)
                        cut = not spared and self._random.random() < self.cut_rate
                        cut = cut and not (self.whole_statements and _has_more_rows(event))
                        self.cuts += cut
                client.sendall(wire)
                if cut:
                    return


def _forward_commands(client: socket.socket, server: socket.socket, dumping: threading.Event) -> None:
    with contextlib.suppress(OSError), client.makefile("rb") as stream:
        for wire, payload in _packets(stream):
            if wire[3] == 0 and payload[0] in (COM_BINLOG_DUMP, COM_BINLOG_DUMP_GTID):
                dumping.set()
            with contextlib.suppress(OSError):  # the server may have disconnected first
                server.sendall(wire)
    _shutdown(server)


def _packets(stream: BinaryIO) -> Iterator[tuple[bytes, bytes]]:
    """Yield each complete logical packet: its bytes on the wire, and its payload."""
    parts: list[bytes] = []
    while len(header := stream.read(4)) == 4:
        size = int.from_bytes(header[:3], "little")
        parts += header, stream.read(size)
        if len(parts[-1]) < size:
            return
        if size < MAX_PACKET:
            yield b"".join(parts), b"".join(parts[1::2])
            parts = []


def _shutdown(connection: socket.socket, how: int = socket.SHUT_RDWR) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(how)
