"""Parts of the Raft loop: non-blocking lanes, a fair lock, and timeouts that scale with the round trip."""

import os
import select
import socket
from collections.abc import Iterator
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from kingbus_node.cluster.peers import Peers
from kingbus_node.cluster.transport.frames import Framed, Ping, Pong, encode_frame
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.cluster.transport.links import Lane, Link, LinkError
from kingbus_node.cluster.transport.transport import NewLink
from kingbus_node.cluster.upkeep import MAX_SCALING, election_timeout
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.messages import Append, Entry, Install, Kind, TimeoutNow
from kingbus_node.store.durable import FileHandle, FileSlice


@pytest.fixture
def pair() -> Iterator[tuple[socket.socket, socket.socket]]:
    here, there = socket.socketpair()
    for one in (here, there):
        one.setblocking(False)
    yield here, there
    here.close()
    there.close()


def lane(connection: socket.socket, limit: int = 1 << 20) -> Lane:
    return Lane(connection, buffer=4096, limit=limit)


def drain(lane: Lane) -> list[Framed]:
    return list(lane.receive())


def test_lane_keeps_order_across_partial_writes(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    sender, receiver = lane(pair[0], limit=8 << 20), lane(pair[1])
    body = bytes(range(256)) * 4096
    for number in range(4):
        sender.queue([b"%d" % number, body])
    received = b""
    while sender.queued:
        sender.flush()
        assert sender.blocked == bool(sender.queued)
        while True:
            try:
                received += pair[1].recv(1 << 20)
            except BlockingIOError:
                break
    assert received == b"".join(b"%d" % number + body for number in range(4))
    assert drain(receiver) == []


def test_lane_fails_when_its_queue_limit_is_exceeded(pair: tuple[socket.socket, socket.socket]) -> None:
    sender = lane(pair[0], limit=1000)
    sender.queue([b"x" * 1000])
    with pytest.raises(LinkError, match="1001 bytes are queued"):
        sender.queue([b"y"])


def test_lane_delivers_pending_messages_before_reporting_eof(pair: tuple[socket.socket, socket.socket]) -> None:
    sender, receiver = lane(pair[0]), lane(pair[1])
    assert sender.send_now(encode_frame(TimeoutNow(1))) == []
    pair[0].close()
    assert drain(receiver) == [TimeoutNow(1)]
    with pytest.raises(LinkError, match="the peer closed the connection"):
        drain(receiver)


def test_send_now_returns_unsent_bytes_and_keeps_order(
    pair: tuple[socket.socket, socket.socket],
) -> None:
    sender, data = lane(pair[0], limit=8 << 20), bytes(range(256)) * 16384
    rest = sender.send_now([data])
    sent = len(data) - len(rest[0])
    assert 0 < sent < len(data)
    assert rest == [data[sent:]]
    sender.queue(rest)
    assert pair[1].recv(len(data)) == data[:sent]
    assert sender.send_now([b"later"]) == [b"later"]


def test_lane_refuses_invalid_frames(pair: tuple[socket.socket, socket.socket]) -> None:
    pair[0].send(b"\xff" * 100)
    with pytest.raises(ProtocolError):
        drain(lane(pair[1]))


def _connected(control: socket.socket, bulk: socket.socket | None = None) -> NewLink:
    theirs, ours = Hello(Purpose.CONTROL, 1, 2, "b:1", "a:1", "b"), Hello(Purpose.CONTROL, 1, 3, "a:1", "b:1", "a")
    return NewLink(theirs, ours, 1, control, bulk or control)


@pytest.mark.parametrize(
    ("message", "is_bulk"),
    [
        (Append(1, 0, 0, 0, 0, (Entry(1, 1, Kind.DATA, (b"x" * 1000,), 1000),)), True),
        (Install(1, 0, 1, 1, b"", b"{}"), True),
        *((message, False) for message in (Append(1, 0, 0, 0, 7), TimeoutNow(1), Ping(1), Pong(1))),
    ],
)
def test_entries_and_snapshots_use_the_bulk_lane(
    pair: tuple[socket.socket, socket.socket], message: Framed, is_bulk: bool
) -> None:
    peers = Peers(Mock(), Mock(), Mock())
    peers.links["b:1"] = Link(_connected(*pair), 1 << 20, 0.0)
    peers.send([("b:1", message)])
    control, bulk = pair  # each receives what the other lane sends
    assert select.select(pair, [], [], 0)[0] == [control if is_bulk else bulk]


def test_the_round_trip_is_smoothed(pair: tuple[socket.socket, socket.socket]) -> None:
    link = Link(_connected(*pair), 1000, 0.0)
    link.add_round_trip(0.080)
    assert link.round_trip == 0.080
    link.add_round_trip(0.160)
    assert link.round_trip == pytest.approx(0.090)


@pytest.mark.parametrize(
    ("trips", "quorum", "to_leader", "seconds"),
    [
        ([0.0], 1, 0.0, 1.0),
        ([0.0, 0.001, 0.002], 2, 0.001, 1.0),
        ([0.0, 0.060, 0.150], 2, 0.0, 1.0),
        ([0.0, 0.150, 0.150], 2, 0.150, 1.5),
        ([0.0, 0.060, 0.150], 2, 0.150, 1.5),
        ([0.0, 0.060, 0.120, 0.150, 0.300], 3, 0.0, 1.2),
        ([0.0], 2, 0.0, 1.0),  # no peer has responded yet
        ([0.0, 60.0, 60.0], 2, 60.0, MAX_SCALING * 1.0),
    ],
)
def test_election_timeouts_cover_ten_round_trips(
    trips: list[float], quorum: int, to_leader: float, seconds: float
) -> None:
    assert election_timeout(1.0, trips, quorum, to_leader) == pytest.approx(seconds)


@pytest.mark.parametrize("encrypted", [False, True])
def test_lane_interleaves_file_slices_and_buffers(
    pair: tuple[socket.socket, socket.socket], tmp_path: Path, encrypted: bool
) -> None:
    content = np.random.default_rng(1).bytes(5_000_000)
    path = tmp_path / "file"
    path.write_bytes(content)
    file = FileHandle(path, os.O_RDONLY)
    sender = lane(pair[0], limit=16 << 20)
    sender._tls = encrypted  # with TLS, file slices must be read into memory
    sender.queue([b"head", FileSlice(file, 10, 3_000_000), FileSlice(file, 3_000_010, 1_000_000)])
    sender.queue([b"middle", FileSlice(file, 0, 7), FileSlice(file, 8, 7), b"end"])
    assert sender.queued == 4_000_027
    received = b""
    while sender.queued:
        sender.flush()
        while True:
            try:
                received += pair[1].recv(1 << 20)
            except BlockingIOError:
                break
    assert received == b"head" + content[10:4_000_010] + b"middle" + content[:7] + content[8:15] + b"end"


@pytest.mark.parametrize("encrypted", [False, True])
def test_lane_fails_if_a_queued_file_is_truncated(
    pair: tuple[socket.socket, socket.socket], tmp_path: Path, encrypted: bool
) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"short")
    sender = lane(pair[0])
    sender._tls = encrypted
    sender.queue([FileSlice(FileHandle(path, os.O_RDONLY), 3, 10)])
    with pytest.raises(OSError, match="too short"):
        sender.flush()
