"""Many binlog readers in one epoll loop.

The readers share the CPUs with the servers, so they do as little as possible while the clock runs. All request the
same position and therefore receive the same bytes. Only the first keeps them, to be parsed afterwards. Every reader
records the size and time of each read, and a running CRC that proves it received what the first one did.
"""

import select
import socket
import ssl
import struct
import time
import zlib
from array import array
from contextlib import ExitStack
from dataclasses import dataclass, field
from typing import Final

import numpy as np
import pymysql
from bench.live.errors import BenchmarkError
from bench.live.stream import TransactionIndex, lags_ms
from numpy.typing import NDArray

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.wire.commands import Command

_FIRST_SERVER_ID: Final = 10_000
_POLL_SECONDS: Final = 0.02
_DRAIN_SECONDS: Final = 90

# Larger than a TLS record, so that no decrypted bytes stay behind where epoll cannot see them.
_BUFFER_BYTES: Final = 1 << 18


@dataclass(slots=True)
class _Reader:
    sock: socket.socket
    received: int = 0
    crc: int = 0
    read_sizes: array[int] = field(default_factory=lambda: array("q"))
    read_times_ns: array[int] = field(default_factory=lambda: array("q"))


class Readers:
    """Readers of one server that all start at the same GTID position."""

    def __init__(self, port: int, flavor: Flavor, position: str, *, tls: bool) -> None:
        self._port = port
        self._flavor = flavor
        self._position = position
        self._tls = _unverified_tls() if tls else None
        self._resources = ExitStack()
        self._epoll = self._resources.enter_context(select.epoll())
        self._readers: dict[int, _Reader] = {}
        self._buffer = memoryview(bytearray(_BUFFER_BYTES))
        self._stream = bytearray()
        self._index = TransactionIndex()

    def close(self) -> None:
        self._resources.close()

    def connect(self, user: str = REPLICATION_USER) -> None:
        """Add a reader: log in and request a dump by GTID, as a replica does."""
        connection = pymysql.connect(
            host="127.0.0.1",
            port=self._port,
            user=user,
            password=REPLICATION_PASSWORD,
            autocommit=None,
            read_timeout=_DRAIN_SECONDS,
            ssl=self._tls,
            ssl_disabled=self._tls is None,
        )
        self._resources.callback(connection.close)
        statement, command = _dump_request(self._flavor, self._position, _FIRST_SERVER_ID + len(self._readers))
        with connection.cursor() as cursor:
            cursor.execute(statement)
        sock: socket.socket = connection._sock  # type: ignore[attr-defined]  # noqa: SLF001  # PyMySQL has no accessor
        if self._tls is not None and not isinstance(sock, ssl.SSLSocket):
            raise BenchmarkError(f"the server on port {self._port} does not offer TLS")
        sock.sendall(struct.pack("<I", len(command)) + command)
        sock.setblocking(False)
        self._readers[sock.fileno()] = _Reader(sock)
        self._epoll.register(sock, select.EPOLLIN)

    def receive(self) -> None:
        """Read from all sockets for about 20 ms."""
        readers, buffer, first = self._readers, self._buffer, self._first
        deadline = time.monotonic() + _POLL_SECONDS
        while time.monotonic() < deadline:
            for descriptor, _ in self._epoll.poll(_POLL_SECONDS, len(readers)):
                reader = readers[descriptor]
                try:
                    size = reader.sock.recv_into(buffer)
                except BlockingIOError, ssl.SSLWantReadError:
                    continue
                if not size:
                    self._index.update(self._stream)  # Raises the server's error message, if it sent one.
                    raise BenchmarkError(f"the server disconnected a reader after {reader.received} bytes")
                reader.read_times_ns.append(time.time_ns())
                reader.read_sizes.append(size)
                reader.received += size
                reader.crc = zlib.crc32(buffer[:size], reader.crc)
                if reader is first:
                    self._stream += buffer[:size]

    def drain(self, transactions: int) -> None:
        """Read until every reader has exactly `transactions` in total, and the same bytes; else BenchmarkError."""
        deadline = time.monotonic() + _DRAIN_SECONDS
        while True:
            self.receive()
            first = self._first
            different = sum((one.received, one.crc) != (first.received, first.crc) for one in self._readers.values())
            # Parsing would delay the readers that are still receiving.
            if not different:
                self._index.update(self._stream)
                if len(self._index.end_offsets) == transactions:
                    return
            if time.monotonic() > deadline:
                self._index.update(self._stream)
                raise BenchmarkError(
                    f"after {_DRAIN_SECONDS} s the first reader has {len(self._index.end_offsets)} of {transactions} "
                    f"transactions, and {different} of {len(self._readers)} readers received other bytes than it did"
                )

    def lags_ms(self, skip: int) -> NDArray[np.float64]:
        """Return the lag of every transaction at every reader, except the first `skip`. Call `drain` first."""
        times, offsets = self._index.commit_times_us[skip:], self._index.end_offsets[skip:]
        readers = self._readers.values()
        return np.concatenate([lags_ms(times, offsets, one.read_sizes, one.read_times_ns) for one in readers])

    def last_read_ns(self) -> int:
        """Return the time of the latest read by any reader, in nanoseconds since the epoch."""
        return max(reader.read_times_ns[-1] for reader in self._readers.values())

    @property
    def _first(self) -> _Reader:
        return next(iter(self._readers.values()))


def _unverified_tls() -> ssl.SSLContext:
    """Return a client context for the self-signed certificates that the benchmark's own servers generate."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


def _dump_request(flavor: Flavor, position: str, server_id: int) -> tuple[str, bytes]:
    """Return the statement and the command that start a blocking dump after `position`."""
    checksum = "SET @master_binlog_checksum = 'CRC32', @source_binlog_checksum = 'CRC32'"
    if flavor is Flavor.MYSQL:
        gtids = GtidSet.parse(position).encode()
        return checksum, struct.pack("<BHIIQI", Command.BINLOG_DUMP_GTID, 0, server_id, 0, 4, len(gtids)) + gtids
    statement = f"{checksum}, @mariadb_slave_capability = 4, @slave_connect_state = '{position}'"
    return statement, struct.pack("<BIHI", Command.BINLOG_DUMP, 4, 0, server_id)
