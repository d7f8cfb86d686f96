"""Runs dumps without a server: from a log, over a socket pair, in a thread."""

import contextlib
import socket
import struct
import threading
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from types import TracebackType
from typing import Self

from unit.serve.binlogs import Importer

from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import FIRST_POSITION, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.channel import ClientChannel, DisconnectedError
from kingbus_node.serve.connection_info import ConnectionInfo, UserValue
from kingbus_node.serve.dump.dump import Dump
from kingbus_node.serve.dump.registry import Registry
from kingbus_node.serve.dump.stream import (
    DumpSettings,
    run_dump,
)
from kingbus_node.store.entry import Json
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.commands import DumpFlag, DumpKind, DumpRequest, Registration
from kingbus_node.wire.errors import MySQLError

SERVER_ID = 77
"""The serving node's server id."""
TIMEOUT = 120.0
CRC32: dict[str, UserValue] = {"source_binlog_checksum": b"CRC32"}
NONE: dict[str, UserValue] = {"master_binlog_checksum": b"NONE"}
CAPABLE: dict[str, UserValue] = {"master_binlog_checksum": b"CRC32", "mariadb_slave_capability": 4}

_FULL = 0xFFFFFF


def by_position(
    position: int = FIRST_POSITION, file: str = "", flags: int = DumpFlag.NON_BLOCK, server_id: int = 5
) -> DumpRequest:
    """Build a COM_BINLOG_DUMP request."""
    return DumpRequest(DumpKind.FILE, flags, server_id, file, position)


def by_gtid(
    executed: GtidSet | str | bytes, flags: int = DumpFlag.NON_BLOCK, file: str = "", position: int = FIRST_POSITION
) -> DumpRequest:
    """Build the COM_BINLOG_DUMP_GTID request of a replica that has `executed`. Bytes are passed unchanged."""
    if isinstance(executed, str):
        executed = GtidSet.parse(executed)
    return DumpRequest(
        DumpKind.GTID, flags, 5, file, position, executed if isinstance(executed, bytes) else executed.encode()
    )


def with_positions(events: Sequence[bytes], start: int = FIRST_POSITION, *, checksum: bool = True) -> list[bytes]:
    """Return the events with their positions set as if they were consecutive in a file, from `start`."""
    out = []
    for event in events:
        start += len(event)
        moved = event[:13] + struct.pack("<I", start & 0xFFFFFFFF) + event[17:]
        out.append(with_checksum(moved[:-4]) if checksum else moved)
    return out


def file_names(count: int) -> list[str]:
    """Return the names of the first `count` binlog files."""
    return [f"binlog.{number:06}" for number in range(1, count + 1)]


@dataclass(frozen=True, slots=True)
class DumpResult:
    """The result of a dump.

    `events`: without the status byte.
    `sequences`: the sequence number of every packet.
    `end`: the last packet, if it is not an event.
    `error`: the error that `run_dump` raised for the client.
    """

    events: list[bytes]
    sequences: list[int]
    end: bytes | None
    error: MySQLError | None

    @property
    def types(self) -> list[int]:
        return [event[4] for event in self.events]

    @property
    def message(self) -> str:
        """The refusal's text."""
        assert self.error is not None, f"the dump was not refused: {len(self.events)} events, end {self.end!r}"
        return self.error.message


@dataclass
class Client:
    """The client's end of a running dump."""

    sock: socket.socket
    registry: Registry
    thread: threading.Thread
    raised: list[BaseException] = field(default_factory=list)
    sequences: list[int] = field(default_factory=list)

    def packet(self) -> bytes | None:
        """Return the next reassembled payload, or None at the end of the stream."""
        payload = b""
        while True:
            header = self._exactly(4)
            if header is None:
                return None
            size = int.from_bytes(header[:3], "little")
            part = self._exactly(size)
            if part is None:
                return None
            self.sequences.append(header[3])
            payload += part
            if size < _FULL:
                return payload

    def event(self) -> bytes:
        """Return the next event."""
        payload = self.packet()
        assert payload is not None, f"the stream has ended: {self.raised}"
        assert payload[0] == 0, payload
        return payload[1:]

    def events(self, count: int) -> list[bytes]:
        """Return the next `count` events."""
        return [self.event() for _ in range(count)]

    def is_quiet(self, seconds: float) -> bool:
        """Return whether nothing arrives for this long."""
        self.sock.settimeout(seconds)
        try:
            return not self.sock.recv(1, socket.MSG_PEEK)
        except TimeoutError:
            return True
        finally:
            self.sock.settimeout(TIMEOUT)

    @property
    def dump(self) -> Dump:
        """The dump's entry in the node's registry."""
        (dump,) = self.registry.dumps()
        return dump

    def disconnect(self) -> None:
        """Close the connection, as a replica that is stopped does."""
        self.sock.close()
        self.thread.join(TIMEOUT)
        assert not self.thread.is_alive(), "the dump goes on without a client"

    def wait_end(self) -> BaseException | None:
        """Wait for the dump to end, and return its exception, if any."""
        self.thread.join(TIMEOUT)
        assert not self.thread.is_alive(), "the dump goes on"
        return self.raised[0] if self.raised else None

    def _exactly(self, size: int) -> bytes | None:
        parts = bytearray()
        while len(parts) < size:
            got = self.sock.recv(min(size - len(parts), 1 << 20))
            if not got:
                return None
            parts += got
        return bytes(parts)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.disconnect()


class ServedLog:
    """A log that is filled from files and serves dumps."""

    def __init__(
        self,
        directory: Path,
        flavor: Flavor,
        *,
        target: int = 1 << 20,
        segment_bytes: int = 1 << 27,
        metadata: dict[str, Json] | None = None,
    ) -> None:
        """`target`: payload bytes of an entry."""
        self.flavor = flavor
        self.log = Log.open(directory, segment_bytes=segment_bytes)
        self.importer = Importer(self.log, flavor, target=target, metadata=metadata)
        self.reader = LogReader(directory)
        self.settings = DumpSettings(SERVER_ID, late_timeout=0.0)
        self.registry = Registry(on_add=lambda _: None)
        self._connections = 0

    def close(self) -> None:
        self.reader.close()
        self.log.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()

    def with_block(self, size: int) -> Self:
        """Set the read size of new dumps."""
        self.settings = replace(self.settings, block_bytes=size, large_block_bytes=size)
        return self

    def start(
        self, request: DumpRequest, variables: dict[str, UserValue] | None = None, *, replica: bool = False, **info
    ) -> Client:
        """Start a dump in a new thread. `replica`: the client has registered. `info`: fields of `ConnectionInfo`."""
        server_end, client_end = socket.socketpair()
        client_end.settimeout(TIMEOUT)
        self._connections += 1
        variables = (CRC32 if self.flavor is Flavor.MYSQL else CAPABLE) if variables is None else variables
        state = ConnectionInfo(self._connections, user_variables=dict(variables), **info)
        if replica:
            state.registration = Registration(request.server_id, "", "", 3306, 0, 0)
        channel = ClientChannel(server_end, timeout=None)
        channel.sequence = 1
        client = Client(client_end, self.registry, threading.Thread())

        def run() -> None:
            try:
                run_dump(request, state, channel, self.reader, self.settings, self.registry)
            except (MySQLError, DisconnectedError) as error:
                client.raised.append(error)
                if isinstance(error, MySQLError):
                    with contextlib.suppress(DisconnectedError):  # the client may already have disconnected
                        channel.send_packet(b"\xff" + struct.pack("<H", error.code))
            finally:
                channel.close()

        client.thread = threading.Thread(target=run, daemon=True)
        client.thread.start()
        return client

    def run(
        self, request: DumpRequest, variables: dict[str, UserValue] | None = None, *, replica: bool = False, **info
    ) -> DumpResult:
        """Run a non-blocking dump to its end."""
        client = self.start(request, variables, replica=replica, **info)
        events: list[bytes] = []
        end: bytes | None = None
        with client:
            while (payload := client.packet()) is not None:
                if payload[0] == 0:
                    events.append(payload[1:])
                else:
                    end = payload
            error = client.wait_end()
        assert error is None or isinstance(error, MySQLError), error
        return DumpResult(events, client.sequences, end, error)
