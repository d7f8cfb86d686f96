"""The channel between the core process and a child."""

import contextlib
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.control import CallError, ControlClosedError, ControlSocket, NoReplyError

SECONDS = 60.0


class Service:
    def __init__(self) -> None:
        self.notes: list[tuple[object, socket.socket | None]] = []

    def note(self, value: object, sock: socket.socket | None = None) -> None:
        self.notes.append((value, sock))

    def divide(self, number: int, *, by: int) -> int:
        return number // by

    def fail(self, code: int) -> None:
        raise CallError("refused", code) if code else OSError("disk")


Channel = tuple[ControlSocket, ControlSocket, Service]


@pytest.fixture
def channel() -> Iterator[Channel]:
    """Yield a non-blocking end, and a blocking one with its service."""
    near, far = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    near.setblocking(False)
    ours, theirs, service = ControlSocket(near, "far"), ControlSocket(far, "near"), Service()
    theirs.serve({Service: service}, (OSError,))
    with contextlib.closing(ours), contextlib.closing(theirs):
        yield ours, theirs, service


def test_messages_of_any_size_arrive_in_order_with_their_sockets(channel: Channel) -> None:
    ours, theirs, service = channel
    read, write = socket.socketpair()
    ours.notify(Service.note, "ü" * 400_000, write)
    ours.heartbeat()
    ours.notify(Service.note, 2)
    assert ours.queued
    assert not ours.receive()
    while len(service.notes) < 2:
        theirs.receive()
        ours.flush()
    (long, passed), second = service.notes
    assert (long, second, ours.queued) == ("ü" * 400_000, (2, None), 0)
    assert write.fileno() == -1, "what was handed over is closed here"
    assert passed is not None
    with passed, read:
        passed.sendall(b"hello")
        assert read.recv(10) == b"hello"


def test_call_returns_the_result_or_raises_the_error(channel: Channel, caplog: pytest.LogCaptureFixture) -> None:
    ours, theirs, _ = channel

    def call(*arguments, **keywords):
        with ThreadPoolExecutor() as pool:
            result = pool.submit(ours.call, SECONDS, *arguments, **keywords)
            theirs.receive()
            wait_until(ours.receive, SECONDS, "the reply", interval=0.001)
        error = result.exception()
        return (str(error), error.code) if isinstance(error, CallError) else result.result()

    assert call(Service.divide, 6, by=3) == 2
    assert [call(Service.fail, code) for code in (1373, 0)] == [("refused", 1373), ("disk", 0)]
    assert not caplog.records
    assert "ZeroDivisionError" in call(Service.divide, 6, by=0)[0]
    assert [record.levelname for record in caplog.records] == ["ERROR"]


def test_late_reply_is_not_taken_for_that_of_the_next_call(channel: Channel) -> None:
    ours, theirs, _ = channel
    with pytest.raises(NoReplyError):
        ours.call(0.001, Service.divide, 1, by=1)
    with ThreadPoolExecutor() as pool:
        result = pool.submit(ours.call, SECONDS, Service.divide, 2, by=1)
        for _ in range(2):
            theirs.receive()
            wait_until(ours.receive, SECONDS, "a reply", interval=0.001)
    assert result.result() == 2


def test_closing_closes_queued_sockets_and_fails_waiting_calls(channel: Channel) -> None:
    ours, _, _ = channel
    ours.notify(Service.note, "x" * 1_000_000)
    read, write = socket.socketpair()
    ours.notify(Service.note, 1, write)
    queued = ours.queued
    with read, ThreadPoolExecutor() as pool:
        result = pool.submit(ours.call, SECONDS, Service.divide, 1, by=1)
        wait_until(lambda: ours.queued > queued, SECONDS, "the call", interval=0.001)
        ours.close()
        assert type(result.exception()) is CallError
    assert write.fileno() == -1


def test_only_the_receiver_learns_that_the_other_end_is_gone(channel: Channel) -> None:
    ours, theirs, _ = channel
    ours.close()
    theirs.notify(Service.note, 1)
    with pytest.raises(ControlClosedError):
        theirs.receive()


def test_receiver_survives_an_error_in_a_notification(channel: Channel, caplog: pytest.LogCaptureFixture) -> None:
    ours, theirs, _ = channel
    ours.notify(Service.divide, 1, by=0)
    assert theirs.receive()
    assert [record.exc_info[0] for record in caplog.records] == [ZeroDivisionError]
    assert not ours.receive()
