"""The connections between nodes: dialing, accepting, and pairing them into links.

A *link* is what Raft sees as one connection. It is two TCP connections, one for control messages and one for entries,
so that a heartbeat never waits behind megabytes of data or their retransmission. Both open and close together.

Every node dials every member, and one link serves both directions. If two nodes dial at once, the one with the smaller
address wins; the other also waits briefly before it dials. Otherwise a new link replaces the old one, because a peer
dials only when it has none.

Blocking work (DNS, handshakes) runs in separate threads: one per member to dial, and one per accepted connection that
has not been authenticated yet. The latter are limited in number and have a deadline. The loop gets only finished links.
"""

import contextlib
import logging
import random
import secrets
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Final

from kingbus_node.cluster.transport import handshake
from kingbus_node.cluster.transport.handshake import EmptyConnectionError, RefusedError
from kingbus_node.cluster.transport.hello import Hello, Purpose, Refusal
from kingbus_node.raft.errors import ProtocolError, RaftError
from kingbus_node.util.addresses import Address
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.eviction import choose_eviction
from kingbus_node.util.older_texts import DIALING_TOO, UNKNOWN_STREAM_KIND, is_dialing_too

if TYPE_CHECKING:
    from kingbus_node.cluster.transport.tls import PeerTls

logger = logging.getLogger(__name__)

HANDSHAKE_SECONDS: Final = 5.0
MAX_HANDSHAKES: Final = 64
MAX_LINKS: Final = 64
MAX_STREAMS: Final = 32
_STREAM_KIND: Final = "stream"
_GREETING: Final = "greeting"
"""The stream kind that ends after the greeting."""
_CALLBACK: Final = "reaching"
"""The stream kind that asks a node whether it can connect back to the caller."""
_OPEN_TO_NON_MEMBERS: Final = (_GREETING, _CALLBACK)
"""The stream kinds that are open to non-members, because they are needed to add a member."""
_MAX_ERROR_BYTES: Final = 1000
_DIAL_DELAY: Final = 0.3
_DIAL_RACE_SECONDS: Final = 1.0
_FIRST_RETRY: Final = 0.05
_MAX_RETRY: Final = 1.0
_WARNINGS_PER_MINUTE: Final = 30

Greeting = Callable[[Purpose, int, str], Hello]
StreamHandler = Callable[[socket.socket, Hello], None]


@dataclass(frozen=True, slots=True)
class NewLink:
    """A new link after its handshake, with the greetings of the peer and of this node. `number` is `Hello.link`."""

    peer: Hello
    local: Hello
    number: int
    control: socket.socket
    bulk: socket.socket

    def close(self) -> None:
        self.control.close()
        self.bulk.close()


@dataclass(slots=True)
class _Peer:
    """A node that is connected, or should be.

    :param link: the number of the current link, or None
    :param since: when that link was established
    :param dialing: when this node reached the peer to set up a link, or None. If that takes long, the peer's own
        attempt is accepted
    """

    link: int | None = None
    since: float = 0.0
    dialing: float | None = None
    wanted: bool = False
    thread: threading.Thread | None = None


@dataclass(slots=True)
class _HalfOpenLink:
    """The control connection of an incoming link whose bulk connection has not arrived yet."""

    peer: Hello
    local: Hello
    control: socket.socket
    deadline: float


class _BusyError(RaftError):
    """Both nodes dialed at once, and this attempt lost."""


class _Attempt:
    """The sockets of one connection attempt, which another thread can interrupt."""

    def __init__(self) -> None:
        self._connections: list[socket.socket] = []
        self._interrupted = False

    def add(self, connection: socket.socket) -> None:
        self._connections.append(connection)
        if self._interrupted:
            raise ConnectionAbortedError("the transport was closed")

    def interrupt(self) -> None:
        self._interrupted = True
        for connection in list(self._connections):
            with contextlib.suppress(OSError):
                socket.socket.shutdown(connection, socket.SHUT_RDWR)  # SSLSocket.shutdown is not thread-safe

    def release(self) -> None:
        """Give up ownership of the sockets, without closing them."""
        self._connections.clear()

    def close(self) -> None:
        for connection in self._connections:
            connection.close()


class Transport:
    """Dials and accepts connections to peers: links for Raft, and streams for everything else. Thread-safe.

    :param listener: a listening socket, which the transport then owns; None to accept no connections
    :param address: this node's advertised address
    :param greeting: creates this node's greeting, given the purpose, link number and receiver
    :param on_link: receives each new link, in any thread, and then owns it
    :param timeout: seconds without a response after which the kernel drops a connection
    :param is_member: returns whether the node at an address may use the stream handlers
    :param check_peer: raises ProtocolError for a compatible greeting from a node that must still be kept out
    """

    def __init__(
        self,
        listener: socket.socket | None,
        address: str,
        greeting: Greeting,
        on_link: Callable[[NewLink], None],
        *,
        tls: PeerTls | None,
        timeout: float,
        is_member: Callable[[str], bool],
        check_peer: Callable[[Hello], None],
    ) -> None:
        self._listener = listener
        self._address = address
        self._greeting = greeting
        self._on_link = on_link
        self._tls = tls
        self._timeout = timeout
        self._is_member = is_member
        self._check_peer = check_peer
        self._changed = threading.Condition()
        self._peers: dict[str, _Peer] = {}
        self._half_open: dict[int, _HalfOpenLink] = {}
        self._handlers: dict[str, StreamHandler] = {
            _GREETING: lambda _connection, _peer: None,
            _CALLBACK: self._call_back,
        }
        self._streams = 0
        self._attempts: set[_Attempt] = set()
        self._threads: set[threading.Thread] = set()
        self._handshakes: dict[_Attempt, str] = {}  # remote hosts of unfinished handshakes, oldest first
        self._closing = False
        self._warnings = _WarningLimiter()
        if listener is not None:
            acceptor = threading.Thread(target=self._accept, args=(listener,), name="raft-accept", daemon=True)
            self._threads.add(acceptor)
            acceptor.start()

    # Calls from the loop

    def connect_to(self, addresses: Iterable[str]) -> None:
        """Set the addresses to dial. Existing links stay open."""
        wanted = set(addresses) - {self._address}
        with self._changed:
            for address, peer in self._peers.items():
                peer.wanted = address in wanted
            for address in wanted:
                self._peers.setdefault(address, _Peer()).wanted = True
            self._start_dialers()
            self._changed.notify_all()

    def _start_dialers(self) -> None:
        """Start a dialing thread for each wanted peer that has none. The caller holds ``_changed``."""
        for address, peer in self._peers.items():
            if peer.wanted and peer.thread is None and not self._closing:
                name = f"raft-dial-{address}"
                thread = threading.Thread(target=self._dial, args=(address, peer), name=name, daemon=True)
                try:
                    thread.start()
                except RuntimeError as error:  # thread limit; `maintain` tries again
                    self._warnings.warn("cannot connect to %s: %s", address, error)
                else:
                    peer.thread = thread

    def link_closed(self, address: str, number: int) -> None:
        with self._changed:
            peer = self._peers.get(address)
            if peer is not None and peer.link == number:
                peer.link = None
                if not peer.wanted and peer.thread is None:
                    del self._peers[address]
                self._changed.notify_all()

    def maintain(self) -> None:
        """Drop half-open links that have timed out, and start missing dialing threads. Call it periodically."""
        with self._changed:
            self._expire_half_open(time.monotonic())
            self._start_dialers()

    def close(self) -> None:
        """Abort all handshakes and streams, and stop the threads. The loop closes the finished links."""
        with self._changed:
            self._closing = True
            self._changed.notify_all()
            if self._listener is not None:
                with contextlib.suppress(OSError):
                    self._listener.shutdown(socket.SHUT_RDWR)
            for attempt in self._attempts:
                attempt.interrupt()
            halves, self._half_open = self._half_open, {}
            threads = [*self._threads, *(p.thread for p in self._peers.values() if p.thread)]
        for half in halves.values():
            half.control.close()
        deadline = time.monotonic() + HANDSHAKE_SECONDS
        for thread in threads:
            # A DNS lookup cannot be interrupted. Its thread ends by itself, without side effects.
            thread.join(max(0.0, deadline - time.monotonic()))
        if self._listener is not None:
            self._listener.close()

    # Streams

    def serve_streams(self, kind: str, handler: StreamHandler) -> None:
        """Call ``handler(socket, hello)``, in a new thread, for each incoming stream of this `kind`.

        The socket blocks without a timeout, and is closed when the handler returns or raises OSError. Closing the
        transport shuts the socket down, and the handler must then return.
        """
        with self._changed:
            self._handlers[kind] = handler

    @contextlib.contextmanager
    def open_stream(
        self, address: str, kind: str, deadline: float, info: Mapping[str, str] | None = None
    ) -> Iterator[socket.socket]:
        """Connect to a peer's handler for `kind`, which receives `info`. `deadline` applies only to the handshake.

        Raises OSError, also once this transport is closed, or RaftError if the peer refuses or is another node.
        """
        with self._attempt() as attempt:
            request = {**(info or {}), _STREAM_KIND: kind}
            connection, _, _ = self._open(attempt, address, address, Purpose.STREAM, 0, deadline, request)
            connection.settimeout(None)
            yield connection
            attempt.close()

    def fetch_greeting(self, address: str, deadline: float) -> Hello:
        """Return the greeting of the node at `address`. Raises the errors of ``open_stream``."""
        with self._attempt() as attempt:
            request = {_STREAM_KIND: _GREETING}
            _, _, remote = self._open(attempt, address, address, Purpose.STREAM, 0, deadline, request)
            attempt.close()
            return remote

    def check_callback(self, address: str, deadline: float) -> None:
        """Raise OSError or RaftError unless the node at `address` can connect to this node's advertised address."""
        with self.open_stream(address, _CALLBACK, deadline) as connection:
            connection.settimeout(max(0.1, deadline - time.monotonic()))
            with connection.makefile("rb") as response:
                problem = response.read(_MAX_ERROR_BYTES).decode(errors="replace")
        if problem:
            raise RaftError(f"it cannot connect back to this node at {self._address}: {problem}")

    def _call_back(self, connection: socket.socket, peer: Hello) -> None:
        """Handle ``check_callback``: connect to the caller, and send the error if that fails."""
        try:
            self.fetch_greeting(peer.sender, time.monotonic() + handshake.CONNECT_SECONDS)
        except (OSError, RaftError) as error:
            connection.sendall(_error_text(error).encode()[:_MAX_ERROR_BYTES])

    # Connecting

    def _dial(self, address: str, peer: _Peer) -> None:
        backoff = Backoff(_FIRST_RETRY, _MAX_RETRY)
        last_error = ""
        wait = 0.0
        while self._wait_to_dial(peer, wait, yields=self._address > address):
            wait = backoff.next()
            try:
                link = self._connect(address, peer)
            except _BusyError:
                continue
            except (OSError, RaftError) as error:
                text = _error_text(error)
                level = logging.DEBUG if text == last_error or self._closing else logging.WARNING
                logger.log(level, "cannot connect to %s: %s", address, text)
                last_error = text
            else:
                backoff.reset()
                last_error = ""
                self._on_link(link)
            finally:
                with self._changed:
                    peer.dialing = None

    def _wait_to_dial(self, peer: _Peer, wait: float, *, yields: bool) -> bool:
        """Wait until the peer should be dialed. Return False if it is no longer wanted, or the transport is closing."""

        def is_done() -> bool:
            return self._closing or not peer.wanted

        with self._changed:
            self._changed.wait_for(is_done, wait)
            while not is_done():
                if peer.link is not None:
                    self._changed.wait_for(lambda: is_done() or peer.link is None)
                elif not yields:
                    return True
                else:
                    pause = random.uniform(_DIAL_DELAY / 2, _DIAL_DELAY)
                    if not self._changed.wait_for(lambda: is_done() or peer.link is not None, pause):
                        return True
            peer.thread = None
            return False

    def _connect(self, address: str, peer: _Peer) -> NewLink:
        deadline = time.monotonic() + HANDSHAKE_SECONDS
        number = secrets.randbits(63) | 1
        with self._attempt() as attempt:
            control, local, remote = self._open(
                attempt, address, address, Purpose.CONTROL, number, deadline, None, peer
            )
            ip, port = control.getpeername()[:2]
            target = str(Address(ip, port))  # reuse the IP: the name may resolve to another node by now
            bulk, _, second = self._open(attempt, target, address, Purpose.BULK, number, deadline, None, peer)
            if second.incarnation != remote.incarnation:
                raise ProtocolError("two different nodes respond at that address")
            with self._changed:
                self._check_link(peer)
                peer.link, peer.since = number, time.monotonic()
                attempt.release()
            return _finish_link(remote, local, number, control, bulk)

    def _open(
        self,
        attempt: _Attempt,
        target: str,
        address: str,
        purpose: Purpose,
        number: int,
        deadline: float,
        info: Mapping[str, str] | None,
        peer: _Peer | None = None,
    ) -> tuple[socket.socket, Hello, Hello]:
        """Connect to the node `address` at `target`. Return the socket, this node's greeting and the peer's."""
        connection = handshake.connect(target, min(deadline, time.monotonic() + handshake.CONNECT_SECONDS), attempt.add)
        handshake.tune(connection, self._timeout)
        if peer is not None:
            with self._changed:
                self._check_link(peer)
                peer.dialing = time.monotonic()
        if self._tls is not None:
            connection = handshake.start_tls(connection, self._tls, deadline, server=False, opened=attempt.add)
            self._tls.check(connection, address)  # before the greeting reveals anything
        local = self._greeting(purpose, number, address)
        if info is not None:
            local = replace(local, info=info)
        handshake.send(connection, local, deadline)
        try:
            remote = handshake.receive_hello(connection, deadline)
        except RefusedError as error:
            if is_dialing_too(str(error)):
                raise _BusyError(DIALING_TOO) from error
            raise
        if remote.sender != address:
            raise ProtocolError(f"the node at that address advertises itself as {remote.sender}")
        handshake.check(local, remote)
        self._check_peer(remote)
        return connection, local, remote

    def _check_link(self, peer: _Peer) -> None:
        """Raise an error if the link being dialed is no longer needed. The caller holds ``_changed``."""
        if self._closing:
            raise ConnectionAbortedError("the transport was closed")
        if peer.link is not None:
            raise _BusyError(DIALING_TOO)

    # Accepting

    def _accept(self, listener: socket.socket) -> None:
        while not self._closing:
            try:
                connection, origin = listener.accept()
            except OSError as error:
                if not self._closing:  # temporary, such as too many open files
                    logger.error("cannot accept connections from peers: %s", error)
                    with self._changed:
                        self._changed.wait_for(lambda: self._closing, _MAX_RETRY)
                continue
            attempt = _Attempt()
            attempt.add(connection)
            name = f"raft-greet-{origin[0]}"
            thread = threading.Thread(target=self._greet, args=(attempt, connection, origin[0]), name=name, daemon=True)
            try:
                with self._changed:  # `close` can join only a thread that has started
                    self._evict_handshake()
                    thread.start()
                    self._handshakes[attempt] = origin[0]
                    self._threads.add(thread)
            except RuntimeError as error:  # the thread limit is temporary
                self._warnings.warn("closed a connection from %s: %s", origin[0], error)
                connection.close()

    def _evict_handshake(self) -> None:
        """At the limit, drop a handshake, so idle connections cannot lock members out. Call with ``_changed`` held."""
        if len(self._handshakes) < MAX_HANDSHAKES:
            return
        oldest = choose_eviction(self._handshakes)
        del self._handshakes[oldest]
        oldest.interrupt()

    def _greet(self, attempt: _Attempt, connection: socket.socket, host: str) -> None:
        try:
            with self._attempt(attempt):
                deadline = time.monotonic() + HANDSHAKE_SECONDS
                handshake.tune(connection, self._timeout)
                if self._tls is not None:
                    connection = handshake.start_tls(connection, self._tls, deadline, server=True, opened=attempt.add)
                remote = handshake.receive_hello(connection, deadline)
                try:
                    if self._tls is not None:
                        self._tls.check(connection, remote.sender)
                    local = self._greeting(remote.purpose, remote.link, remote.sender)
                    handshake.check(local, remote)
                    self._check_peer(remote)
                    proceed = self._admit(connection, local, remote, attempt)
                except RaftError as error:
                    with contextlib.suppress(OSError):  # the peer may be gone
                        handshake.send(connection, Refusal(str(error)), deadline)
                    raise
                try:
                    handshake.send(connection, local, deadline)
                except OSError:
                    self._undo_admit(remote)
                    raise
                with self._changed:
                    self._handshakes.pop(attempt, None)
                proceed()
        except (EmptyConnectionError, _BusyError) as error:
            logger.debug("closed a connection from %s: %s", host, error)
        except (OSError, RaftError) as error:
            if not self._closing:
                self._warnings.warn("closed a connection from %s: %s", host, _error_text(error))
        finally:
            with self._changed:
                self._handshakes.pop(attempt, None)
                self._threads.discard(threading.current_thread())

    def _admit(self, connection: socket.socket, local: Hello, remote: Hello, attempt: _Attempt) -> Callable[[], None]:
        """Admit a connection, or raise RaftError with the reason. Return what to call once the greeting is answered."""
        with self._changed:
            if self._closing:  # the greeting arrived just before the close
                raise ConnectionAbortedError("the transport was closed")
            if remote.purpose is Purpose.STREAM:
                return self._admit_stream(connection, remote)
            peer = self._peers.get(remote.sender)
            if peer is None and len(self._peers) >= MAX_LINKS:
                raise RefusedError(f"the limit of {MAX_LINKS} peers is reached, and {remote.sender} is not a member")
            now = time.monotonic()
            started = None if peer is None else peer.dialing if peer.link is None else peer.since
            if started is not None and self._address < remote.sender and now - started < _DIAL_RACE_SECONDS:
                raise _BusyError(DIALING_TOO)
            if remote.purpose is Purpose.CONTROL:
                self._expire_half_open(now)
                if len(self._half_open) >= MAX_HANDSHAKES:
                    raise RefusedError("too many handshakes are in progress")
                self._half_open[remote.link] = _HalfOpenLink(remote, local, connection, now + HANDSHAKE_SECONDS)
                attempt.release()
                return lambda: None
            half = self._half_open.pop(remote.link, None)
            if half is None or half.peer.sender != remote.sender:
                raise ProtocolError("the control connection of this link is closed or has timed out")
            peer = self._peers.setdefault(remote.sender, _Peer())
            peer.link = remote.link
            peer.since = now
            attempt.add(half.control)
            self._changed.notify_all()

        def proceed() -> None:
            attempt.release()
            handshake.look_up_early(remote.sender)
            self._on_link(_finish_link(half.peer, half.local, remote.link, half.control, connection))

        return proceed

    def _undo_admit(self, remote: Hello) -> None:
        """Undo `_admit` after the response could not be sent."""
        if remote.purpose is not Purpose.STREAM:
            self.link_closed(remote.sender, remote.link)
            return
        with self._changed:
            self._streams -= 1

    def _admit_stream(self, connection: socket.socket, remote: Hello) -> Callable[[], None]:
        """Admit a stream, as in `_admit`. The caller holds ``_changed``."""
        kind = remote.info.get(_STREAM_KIND, "")
        handler = self._handlers.get(kind)
        if handler is None:
            raise RefusedError(f"{UNKNOWN_STREAM_KIND} {kind!r}")
        if kind not in _OPEN_TO_NON_MEMBERS and not self._is_member(remote.sender):
            raise RefusedError(f"{remote.sender} is not a member, as far as this node knows")
        if self._streams >= MAX_STREAMS:
            raise RefusedError(f"this node has reached its limit of {MAX_STREAMS} streams")
        self._streams += 1

        def proceed() -> None:
            try:
                connection.settimeout(None)
                handler(connection, remote)
            finally:
                connection.close()
                with self._changed:
                    self._streams -= 1

        return proceed

    def _expire_half_open(self, now: float) -> None:
        """Close the half-open links that have timed out. The caller holds ``_changed``."""
        for number in [number for number, half in self._half_open.items() if half.deadline < now]:
            self._half_open.pop(number).control.close()

    @contextlib.contextmanager
    def _attempt(self, attempt: _Attempt | None = None) -> Iterator[_Attempt]:
        attempt = attempt or _Attempt()
        with self._changed:
            if self._closing:
                attempt.interrupt()
            self._attempts.add(attempt)
        try:
            yield attempt
        except BaseException:
            attempt.close()
            raise
        finally:
            with self._changed:
                self._attempts.discard(attempt)


def _finish_link(peer: Hello, local: Hello, number: int, control: socket.socket, bulk: socket.socket) -> NewLink:
    control.setblocking(False)
    bulk.setblocking(False)
    return NewLink(peer, local, number, control, bulk)


def _error_text(error: Exception) -> str:
    return str(error) or type(error).__name__


class _WarningLimiter:
    """A rate limit for warnings that unauthenticated peers can cause. It also logs how many were suppressed."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._since = time.monotonic()
        self._count = 0

    def warn(self, text: str, *values: object) -> None:
        with self._lock:
            now = time.monotonic()
            if now - self._since >= 60:
                if self._count > _WARNINGS_PER_MINUTE:
                    logger.warning("suppressed %d more connection warnings", self._count - _WARNINGS_PER_MINUTE)
                self._since = now
                self._count = 0
            self._count += 1
            shown = self._count <= _WARNINGS_PER_MINUTE
        logger.log(logging.WARNING if shown else logging.DEBUG, text, *values)
