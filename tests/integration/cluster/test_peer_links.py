"""Peer links come up whichever side connects first, and again when a name resolves to a new address."""

import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator

import pytest
from support.clusters.lab import TIMEOUT, new_deadline

from kingbus_node.cluster.transport import handshake, hello, transport
from kingbus_node.cluster.transport.hello import Hello, Purpose
from kingbus_node.cluster.transport.transport import MAX_HANDSHAKES, MAX_STREAMS, NewLink, Transport
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.demo.waiting import wait_until
from kingbus_node.raft.errors import RaftError
from kingbus_node.util.addresses import Address


class Peer:
    """A transport, and the links that it made."""

    def __init__(self, address: str, incarnation: int, listener: socket.socket) -> None:
        self.address = address
        self.incarnation = incarnation
        self.port: int = listener.getsockname()[1]
        self.links: list[NewLink] = []
        self._lock = threading.Lock()
        self.transport = Transport(
            listener,
            address,
            self._hello,
            self._on_link,
            tls=None,
            timeout=5,
            is_member=lambda _: True,
            check_peer=lambda _: None,
        )

    def _hello(self, purpose: Purpose, link: int, receiver: str) -> Hello:
        return Hello(purpose, link, self.incarnation, self.address, receiver, self.address)

    def _on_link(self, connected: NewLink) -> None:
        with self._lock:
            self.links.append(connected)

    @property
    def current(self) -> NewLink | None:
        """The newest link, if it is still open."""
        with self._lock:
            if not self.links:
                return None
            newest = self.links[-1]
        return newest if _is_open(newest.control) and _is_open(newest.bulk) else None

    def drop_dead(self) -> None:
        """Close and release dead links, as the Raft loop does."""
        with self._lock:
            links = list(self.links)
        for link in links:
            if link is not links[-1] or not (_is_open(link.control) and _is_open(link.bulk)):
                link.close()
                self.transport.link_closed(link.peer.sender, link.number)

    def close(self) -> None:
        self.transport.close()
        for link in self.links:
            link.close()


def _is_open(connection: socket.socket) -> bool:
    if connection.fileno() < 0:
        return False
    try:
        return connection.recv(1, socket.MSG_PEEK) != b""
    except BlockingIOError:
        return True
    except OSError:
        return False


@pytest.fixture
def begin() -> Iterator[Callable[..., Peer]]:
    ends: list[Peer] = []

    def make(address: str = "", incarnation: int = 1) -> Peer:
        port = int(address.rpartition(":")[2] or 0)
        listener = socket.create_server(("127.0.0.1", port))
        end = Peer(address or f"127.0.0.1:{listener.getsockname()[1]}", incarnation, listener)
        ends.append(end)
        return end

    yield make
    for end in ends:
        end.close()


def linked(a: Peer, b: Peer) -> bool:
    """Return whether both ends have the same open link."""
    a.drop_dead()
    b.drop_dead()
    here, there = a.current, b.current
    return here is not None and there is not None and here.number == there.number


def test_simultaneous_connects_result_in_one_link(begin: Callable[..., Peer]) -> None:
    for _ in range(10):
        a, b = begin(incarnation=1), begin(incarnation=2)
        together = threading.Barrier(2)

        def call(end: Peer, other: Peer, together: threading.Barrier = together) -> None:
            together.wait()
            end.transport.connect_to([other.address])

        threads = [threading.Thread(target=call, args=pair) for pair in ((a, b), (b, a))]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        wait_until(lambda a=a, b=b: linked(a, b), TIMEOUT, "one link", interval=0.005)  # type: ignore[misc]
        assert a.links[-1].peer.sender == b.address
        a.close()
        b.close()


def test_link_comes_up_when_only_one_side_connects(begin: Callable[..., Peer]) -> None:
    a, b = begin(), begin()
    max(a, b, key=lambda end: end.address).transport.connect_to([a.address, b.address])
    wait_until(lambda: linked(a, b), TIMEOUT, "a link", interval=0.005)


def test_restarted_peer_gets_a_new_link(begin: Callable[..., Peer]) -> None:
    port = ReservedPort()  # keeps the port across the restart
    a, b = begin(), begin(f"127.0.0.1:{port.number}")
    a.transport.connect_to([b.address])
    wait_until(lambda: linked(a, b), TIMEOUT, "a link", interval=0.005)
    b.close()
    wait_until(lambda: a.current is None, TIMEOUT, "the end of it is seen", interval=0.005)
    a.drop_dead()
    again = begin(b.address, 2)
    wait_until(lambda: linked(a, again), TIMEOUT, "a link again", interval=0.005)
    assert a.links[-1].peer.incarnation == 2


def test_peer_name_is_resolved_for_every_connection(
    begin: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pod comes back with another IP address under the same name."""
    name = "node-1.kingbus.test:7401"
    first, second, caller = begin(), begin(incarnation=2), begin()
    first.address = second.address = name
    first.transport._address = second.transport._address = name
    where = [first]
    asked: list[str] = []
    real = socket.getaddrinfo

    def resolve(host: str, port: int, **options: int) -> object:
        if host != "node-1.kingbus.test":
            return real(host, port, **options)
        asked.append(host)
        return real("127.0.0.1", where[0].port, **options)

    monkeypatch.setattr(socket, "getaddrinfo", resolve)
    caller.transport.connect_to([name])
    wait_until(lambda: linked(caller, first), TIMEOUT, "a link to the first", interval=0.005)
    where[0] = second
    first.close()
    wait_until(lambda: caller.current is None, TIMEOUT, "the end of it is seen", interval=0.005)
    caller.drop_dead()
    wait_until(lambda: linked(caller, second), TIMEOUT, "a link to the second", interval=0.005)
    assert len(asked) >= 2


def test_address_that_reaches_the_wrong_node_is_refused(begin: Callable[..., Peer]) -> None:
    a, b = begin(), begin()
    b.transport._address = b.address = "127.0.0.1:1"
    where = str(Address("127.0.0.1", b.port))
    with pytest.raises(RaftError, match=r"this node is 127\.0\.0\.1:1, not"):  # noqa: SIM117
        with a.transport.open_stream(where, "any", new_deadline()):
            pass


def test_malformed_host_name_crashes_no_thread(
    begin: Callable[..., Peer], caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    crashed: list[str] = []
    monkeypatch.setattr(threading, "excepthook", lambda what: crashed.append(str(what.exc_value)))
    address = "kingbus-0..nodes:7401"  # an existing log may already contain such an address
    begin().transport.connect_to([address])
    wait_until(
        lambda: bool(crashed) or f"cannot connect to {address}" in caplog.text, TIMEOUT, "an attempt", interval=0.005
    )
    assert not crashed


def serve_echo(end: Peer) -> None:
    end.transport.serve_streams("echo", lambda connection, _: connection.sendall(connection.recv(1)))


def assert_echoes(client: Peer, server: Peer) -> None:
    with client.transport.open_stream(server.address, "echo", new_deadline()) as connection:
        connection.settimeout(60)
        connection.sendall(b"!")
        assert connection.recv(1) == b"!"


def test_stream_aborted_during_handshake_frees_its_slot(
    begin: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    server, client = begin(incarnation=1), begin(incarnation=2)
    serve_echo(server)
    send = handshake.send

    def gone(*_: object) -> None:
        raise ConnectionResetError("connection reset by peer")

    port = int(server.address.rpartition(":")[2])
    greeting = Hello(Purpose.STREAM, 0, 2, client.address, server.address, "asks", info={"stream": "echo"})
    monkeypatch.setattr(handshake, "send", gone)
    for _ in range(MAX_STREAMS):
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.settimeout(60)
            connection.sendall(hello.encode(greeting))
            assert connection.recv(1) == b""
    monkeypatch.setattr(handshake, "send", send)
    assert_echoes(client, server)


def test_listener_recovers_when_threads_cannot_start(
    begin: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    server, client = begin(incarnation=1), begin(incarnation=2)
    serve_echo(server)
    start, refused = threading.Thread.start, list[str]()

    def limited(thread: threading.Thread) -> None:
        if thread.name.startswith("raft-greet") and len(refused) < MAX_HANDSHAKES:
            refused.append(thread.name)
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", limited)
    port = int(server.address.rpartition(":")[2])
    for _ in range(MAX_HANDSHAKES):
        with socket.create_connection(("127.0.0.1", port)) as connection:
            connection.settimeout(60)
            assert connection.recv(1) == b""
    assert_echoes(client, server)


def test_transport_closes_while_it_accepts_a_connection(begin, monkeypatch):
    server = begin()
    start, accepted, closed = threading.Thread.start, threading.Event(), threading.Event()

    def slow(thread):
        if thread.name.startswith("raft-greet"):
            accepted.set()
            closed.wait(1)  # passes if `close` rightly waits for the start
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", slow)
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 0.1)  # for which `close` waits for the accepting thread
    with socket.create_connection(("127.0.0.1", server.port), 60) as connection:
        assert accepted.wait(60)
        server.close()
        closed.set()
        assert connection.recv(1) == b""


@pytest.mark.parametrize("addresses", [1, 16])
def test_idle_handshakes_do_not_lock_out_peers(
    addresses: int, begin: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 300.0)  # no slot is freed by a timeout
    server, client = begin(incarnation=1), begin(incarnation=2)
    serve_echo(server)
    port = int(server.address.rpartition(":")[2])
    with contextlib.ExitStack() as idle:
        for number in range(2 * MAX_HANDSHAKES):
            where = (f"127.0.0.{2 + number % addresses}", 0)
            idle.enter_context(socket.create_connection(("127.0.0.1", port), 60, where))
        for _ in range(5):
            assert_echoes(client, server)


def test_close_does_not_wait_for_each_hung_dns_lookup(
    begin: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    asked, answered = threading.Semaphore(0), threading.Event()

    def slow(*_: object, **__: object) -> list[object]:
        asked.release()
        answered.wait(120)
        raise socket.gaierror("no name server")

    monkeypatch.setattr(socket, "getaddrinfo", slow)
    monkeypatch.setattr(transport, "HANDSHAKE_SECONDS", 1.0)
    end = begin()
    members = [f"kingbus-{number}.nodes:7401" for number in range(8)]
    end.transport.connect_to(members)
    for _ in members:
        assert asked.acquire(timeout=60)
    start_time = time.monotonic()
    end.transport.close()
    took = time.monotonic() - start_time
    answered.set()
    assert took < 4


def test_close_during_handshake_leaks_no_connection(
    begin: Callable[..., Peer], monkeypatch: pytest.MonkeyPatch
) -> None:
    end = begin()
    accepted: list[socket.socket] = []
    greeted = threading.Event()
    tune, check = handshake.tune, handshake.check

    def note(connection: socket.socket, timeout: float) -> None:
        accepted.append(connection)
        tune(connection, timeout)

    def check_late(ours: Hello, theirs: Hello) -> None:
        greeted.set()
        wait_until(lambda: end.transport._closing, TIMEOUT, "the end", interval=0.005)
        check(ours, theirs)

    monkeypatch.setattr(handshake, "tune", note)
    monkeypatch.setattr(handshake, "check", check_late)
    with socket.create_connection(("127.0.0.1", end.port)) as caller:
        handshake.send(caller, Hello(Purpose.CONTROL, 7, 2, "127.0.0.1:1", end.address, "peer"), new_deadline())
        assert greeted.wait(60)
        end.transport.close()
    assert [one.fileno() for one in accepted] == [-1]
