"""The handshake between nodes: TLS, then one greeting each way. Each runs in its own thread, with a deadline.

Input from an unauthenticated peer is checked before memory is allocated for it. Bad input ends only that connection.
"""

import contextlib
import socket
import ssl
import time
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from kingbus_node.cluster.transport import hello
from kingbus_node.cluster.transport.hello import Hello, Refusal
from kingbus_node.raft.errors import ProtocolError, RaftError
from kingbus_node.util.addresses import Address, is_ip_address
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.threads import in_thread
from kingbus_node.util.tls_errors import clear_tls_errors

if TYPE_CHECKING:
    from kingbus_node.cluster.transport.tls import PeerTls

CONNECT_SECONDS = 3.0
KEEPALIVE_SECONDS = 5
_SLOW_LOOKUP_SECONDS = 0.1

_last_results: dict[Address, Sequence[tuple[Any, ...]]] = {}
"""The addresses that each peer's name last had."""


class EmptyConnectionError(RaftError):
    """The client closed the connection without sending anything, like a health check or a port scan."""


class RefusedError(RaftError):
    """The peer refused the connection. The message is the peer's reason."""


def connect(address: str, deadline: float, opened: Callable[[socket.socket], None]) -> socket.socket:
    """Open a TCP connection, resolving the name again: a restarted pod has a new IP. Raises OSError or ProtocolError.

    `opened` receives each socket before it connects, so that another thread can interrupt and close it.
    """
    try:
        parsed = Address.parse(address)
    except ValueError as error:
        raise ProtocolError(str(error)) from error
    problem: OSError | None = None
    for family, kind, protocol, _, sockaddr in _resolve(parsed, deadline):
        try:
            connection = socket.socket(family, kind, protocol)
        except OSError as error:  # for example, an IPv6 address on a kernel without IPv6
            problem = error
            continue
        try:
            opened(connection)
            connection.settimeout(_time_left(deadline))
            connection.connect(sockaddr)
        except OSError as error:
            connection.close()
            problem = error
        else:
            return connection
    raise problem or OSError(f"{parsed.host} has no address")


def _resolve(parsed: Address, deadline: float) -> Sequence[tuple[Any, ...]]:
    """Resolve a host name by `deadline`. Raises OSError.

    The lookup runs in its own thread, because getaddrinfo has no timeout. It blocks for half a minute if a DNS server
    is down, and this node would not notice meanwhile that its peer is back. That server may also have been lost with
    the source's host, so a slow lookup gives way to the last result. The handshake shows if that is another node.
    """
    try:
        future = in_thread("raft-name", lambda: _look_up(parsed))
    except RuntimeError as error:  # the thread limit is temporary
        raise OSError(f"cannot start a DNS lookup for {parsed.host}: {error}") from error
    last = _last_results.get(parsed)
    try:
        return future.result(_time_left(deadline) if last is None else _SLOW_LOOKUP_SECONDS)
    except TimeoutError as error:
        if last is None:
            raise TimeoutError(f"DNS lookup for {parsed.host} timed out") from error
        return last


def _look_up(parsed: Address) -> Sequence[tuple[Any, ...]]:
    found = socket.getaddrinfo(parsed.host, parsed.port, type=socket.SOCK_STREAM)
    if not is_ip_address(parsed.host):
        _last_results[parsed] = found
    return found


def look_up_early(address: str) -> None:
    """Start to resolve the name of a peer that has connected to this node, so that there is a last result for it."""
    with contextlib.suppress(ValueError, RuntimeError):  # an invalid address, or the thread limit
        parsed = Address.parse(address)
        if not is_ip_address(parsed.host):
            in_thread("raft-name", lambda: _look_up(parsed))


def tune(connection: socket.socket, timeout: float) -> None:
    """Disable Nagle's algorithm, and have the kernel drop the connection if the host is gone for `timeout` seconds."""
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, KEEPALIVE_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, KEEPALIVE_SECONDS)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_USER_TIMEOUT, int(timeout * 1000))


def start_tls(
    connection: socket.socket, tls: PeerTls, deadline: float, opened: Callable[[socket.socket], None], *, server: bool
) -> ssl.SSLSocket:
    """Run the TLS handshake and return the socket that replaces `connection`. `opened`: see ``connect``."""
    clear_tls_errors()  # left by an earlier connection in this thread
    context = tls.server() if server else tls.client()
    connection.settimeout(_time_left(deadline))
    secured = context.wrap_socket(connection, server_side=server, do_handshake_on_connect=False)
    opened(secured)
    secured.do_handshake()
    return secured


def receive(connection: socket.socket, deadline: float) -> Hello | Refusal:
    """Read the peer's greeting. Raises OSError, ProtocolError or EmptyConnectionError."""
    preamble = _read_exactly(connection, hello.PREAMBLE_SIZE, deadline)
    if not preamble:
        raise EmptyConnectionError("the peer closed the connection without sending anything")
    return hello.decode(preamble, _read_exactly(connection, hello.body_length(preamble), deadline))


def receive_hello(connection: socket.socket, deadline: float) -> Hello:
    """Like ``receive``, but raise RefusedError for a refusal."""
    greeting = receive(connection, deadline)
    if isinstance(greeting, Refusal):
        raise RefusedError(read_message(greeting.reason))
    return greeting


def send(connection: socket.socket, greeting: Hello | Refusal, deadline: float) -> None:
    connection.settimeout(_time_left(deadline))
    connection.sendall(hello.encode(greeting))


def check(local: Hello, remote: Hello) -> None:
    """Raise ProtocolError, whose message both sides log, unless the two greetings are compatible."""
    hello.negotiate_version(local, remote)
    if remote.receiver != local.sender:
        raise ProtocolError(f"this node is {local.sender}, not {remote.receiver}: check DNS and raft.advertise")
    if remote.sender == local.sender:
        raise ProtocolError(f"two nodes advertise the address {remote.sender}: check raft.advertise")
    if local.cluster and remote.cluster and local.cluster != remote.cluster:
        raise ProtocolError(
            f"{local.sender} belongs to cluster {local.cluster}, {remote.sender} to cluster {remote.cluster}"
        )


def _read_exactly(connection: socket.socket, size: int, deadline: float) -> bytes:
    """Read `size` bytes, or fewer if the peer closes the connection."""
    data = b""
    while len(data) < size:
        connection.settimeout(_time_left(deadline))
        more = connection.recv(size - len(data))
        if not more:
            break
        data += more
    return data


def _time_left(deadline: float) -> float:
    left = deadline - time.monotonic()
    if left <= 0:
        raise TimeoutError("timed out")
    return left
