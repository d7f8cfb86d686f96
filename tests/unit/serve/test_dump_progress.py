"""The progress that a dump reports, and how it ends in the middle of an event."""

import contextlib
import os
import socket
import struct
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import numpy as np
import pytest
from support.binlogs.captured import events
from support.binlogs.packets import packetize
from unit.serve.binlogs import Importer
from unit.store.samples import append, executed, new_log, reading

from kingbus_node.binlog.constants import MAX_PACKET, EventType, Flavor
from kingbus_node.binlog.scan import CONTINUATION
from kingbus_node.serve.channel import ClientChannel, DisconnectedError
from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.registry import Registry
from kingbus_node.serve.dump.sent_gtids import ReportedState, SentGtids
from kingbus_node.serve.dump.stream import (
    DumpSettings,
    run_dump,
)
from kingbus_node.store.entry import NO_META, WHOLE, Entry, Kind
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.wire.commands import DumpKind, DumpRequest
from kingbus_node.wire.errors import ErrorCode, MySQLError, error
from kingbus_node.wire.resultset import err_packet

FILES = 40
SECONDS = 30.0


def check_deadline(condition: bool, what: str, deadline: float) -> None:
    assert condition or time.monotonic() < deadline, f"waited {SECONDS:g} s for {what}"
    time.sleep(0.005)


@dataclass
class Stream:
    """A dump of the whole log, in a thread, and its client's end of the connection."""

    log: Log
    reader: LogReader
    registry: Registry
    client: socket.socket

    @property
    def dump(self) -> Dump:
        deadline = time.monotonic() + SECONDS
        while not self.registry.dumps():
            check_deadline(False, "the dump to begin", deadline)
        return self.registry.dumps()[0]

    def read_then_stall(self) -> None:
        """Read a little, then stop reading and wait until the dump stalls."""
        taken = 0
        while taken < 200_000:
            taken += len(self.client.recv(16384))
        deadline, seen, since = time.monotonic() + SECONDS, -1, 0.0
        while True:
            index = self.dump.index
            if index != seen:
                seen, since = index, time.monotonic()
            elif index > 1 and time.monotonic() - since > 0.3:
                return
            check_deadline(False, "the dump to stand still", deadline)

    def drain(self) -> None:
        """Read until the dump is at the end of the log."""
        self.client.setblocking(False)
        deadline = time.monotonic() + SECONDS
        while self.dump.index < self.log.commit_index:
            try:
                self.client.recv(1 << 20)
            except BlockingIOError:
                check_deadline(False, "the dump to come to the end", deadline)


def serve_in_thread(
    request: DumpRequest, reader: LogReader, registry: Registry
) -> tuple[threading.Thread, ClientChannel, socket.socket]:
    """Run a dump in a thread. An error that ends it is sent to the client, as a session would do."""
    ours, client = socket.socketpair()
    ours.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4096)
    channel = ClientChannel(ours, timeout=None)
    info = ConnectionInfo(1, user_variables={"source_binlog_checksum": b"CRC32"})

    def run() -> None:
        try:
            run_dump(request, info, channel, reader, DumpSettings(server_id=9), registry)
        except DisconnectedError:
            pass
        except MySQLError as refusal:
            with contextlib.suppress(DisconnectedError):  # the client may already be gone
                channel.send_packet(err_packet(refusal))
        except StoreError as problem:
            with contextlib.suppress(DisconnectedError):
                channel.send_packet(err_packet(error(ErrorCode.UNKNOWN_ERROR, str(problem))))
        channel.close()

    thread = threading.Thread(target=run)
    thread.start()
    return thread, channel, client


@pytest.fixture
def stream(tmp_path: Path) -> Iterator[Stream]:
    log = Log.open(tmp_path, segment_bytes=4096)
    importer = Importer(log, Flavor.MYSQL)
    for number in range(1, FILES + 1):
        importer.events(f"binlog.{number:06}", events("mysql-9.7.4-000001"))
    append(log, [Entry(Kind.NOOP)], 1)
    log.sync()
    log.commit(log.last_index)
    reader, registry = LogReader(tmp_path), Registry()
    thread, _, client = serve_in_thread(DumpRequest(DumpKind.FILE, 0, 2, "binlog.000001", 4), reader, registry)
    try:
        yield Stream(log, reader, registry, client)
    finally:
        client.close()
        thread.join(SECONDS)
        log.close()


def test_idle_dump_index_includes_trailing_control_entries(stream: Stream) -> None:
    stream.drain()
    assert stream.dump.index == stream.log.last_index
    assert stream.dump.gtid_sent() == str(stream.log.state.executed)


def test_gtid_sent_of_slow_client_matches_its_index(stream: Stream) -> None:
    stream.read_then_stall()
    index = stream.dump.index
    assert index < stream.log.last_index
    assert stream.dump.gtid_sent() == str(stream.reader.state_after(index).executed)
    assert stream.dump.gtid_sent() == str(stream.reader.state_after(index).executed)


def test_approximate_gtid_sent_ends_at_the_segment_start_and_never_shrinks(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path, segment_bytes=16384, transactions=200)  # transaction N is entry N + 2
    with reading(log) as reader:
        sent, start = SentGtids(reader, ReportedState(), None), reader.segment_start(100)
        assert 3 < start < 99
        assert sent.text(start + 1, exact=False) == executed(start - 3)
        assert sent.text(start + 1) == executed(start - 1)
        assert sent.text(start + 2, exact=False) == executed(start - 1)
        assert sent.text(log.last_index, exact=False) == executed(200)


def test_gtid_sent_is_empty_after_purge_passes_slow_client(stream: Stream) -> None:
    stream.read_then_stall()
    dump = stream.dump  # fetch it now: the purge ends a dump that stalled before its next read
    entry = stream.log.purge_entry(FILES)
    stream.log.commit(append(stream.log, [entry], 1))
    assert stream.log.first_index > dump.index + 1
    assert dump.gtid_sent() == ""


@contextlib.contextmanager
def streaming(directory: Path) -> Iterator[tuple[bytes, Registry, socket.socket, bytearray]]:
    """Stall a dump inside a 20 MB event with an all-zero body. Yield event, registry, client and received bytes."""
    log = Log.open(directory)
    importer = Importer(log, Flavor.MYSQL)
    importer.events("binlog.000001", events("mysql-9.7.4-000001")[:2])
    log.commit(log.last_index)
    state = log.state
    position = state.end_pos
    size = 20_000_000
    event = struct.pack("<IBIIIH", 1, EventType.ROWS_QUERY, 1, size, position + size, 0) + bytes(size - 19)
    payload = packetize(event)
    packets = np.array([0, MAX_PACKET + 4], np.uint32) | np.array([0, CONTINUATION], np.uint32)
    append(
        log, [Entry(Kind.DATA, WHOLE, state.file_id, 1, position, position + size, NO_META, packets, payload, 1, 0)], 1
    )
    log.sync()
    log.commit(log.last_index)
    registry = Registry()
    request = DumpRequest(DumpKind.FILE, 0, 2, "binlog.000001", position)
    thread, _, client = serve_in_thread(request, LogReader(directory), registry)
    received = bytearray(client.recv(300))
    deadline = time.monotonic() + SECONDS
    while len(received) < 1 << 20:
        received += client.recv(1 << 16)
        check_deadline(False, "the event", deadline)
    try:
        yield event, registry, client, received
    finally:
        client.close()
        thread.join(SECONDS)
        log.close()


def packets_of(received: bytearray) -> tuple[list[bytes], int]:
    """Return the payloads, the last possibly incomplete, and the total length that their headers announce."""
    at = 0
    found: list[bytes] = []
    while at < len(received):
        length = int.from_bytes(received[at : at + 3], "little")
        found.append(bytes(received[at + 4 : at + 4 + length]))
        at += 4 + length
    return found, at


@pytest.mark.parametrize(
    ("reason", "last"),
    [(StopReason.DUPLICATE, b"\xff\xd4\x04#HY000"), (StopReason.SHUTDOWN, b"\xfe\0\0"), (StopReason.NOT_SERVING, None)],
)
def test_stop_never_sends_error_or_eof_inside_an_event(tmp_path: Path, reason: StopReason, last: bytes | None) -> None:
    with streaming(tmp_path) as (event, registry, client, received):
        for dump in registry.dumps():
            dump.request_stop(reason)
        while data := client.recv(1 << 20):
            received += data
    found, announced = packets_of(received)
    if last is None:
        assert announced > len(received), "the event was sent to its end"
        assert not any(found[-1][24:])
    else:
        assert announced == len(received)
        assert b"".join(found[-3:-1])[1:] == event
        assert found[-1].startswith(last)


def test_read_failure_inside_an_event_closes_without_error_packet(tmp_path: Path) -> None:
    """The client would read an error packet as part of the event."""
    with streaming(tmp_path) as (_, _, client, received):
        (segment,) = tmp_path.glob("*.log")
        os.truncate(segment, 10_000_000)
        while data := client.recv(1 << 20):
            received += data
    found, announced = packets_of(received)
    assert announced > len(received)
    assert not any(found[-1][24:])
