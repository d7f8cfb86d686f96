"""Occasional RPCs between nodes, which may get no response: one line of JSON each way, on a stream outside Raft."""

import contextlib
import json
import logging
import socket
import time
from collections.abc import Callable, Iterator
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.cluster.transport.handshake import RefusedError
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.raft.errors import ConsensusError, RaftError
from kingbus_node.util import older_texts
from kingbus_node.util.problems import Message

logger = logging.getLogger(__name__)

_GREETING_SECONDS: Final = 5.0
_POLL_INTERVAL: Final = 0.2
_MAX_REQUEST: Final = 128 << 10
_MAX_RESPONSE: Final = 4 << 20
"""Bytes. Lists of GTID sets, and errors that quote them, can be far larger than a few kilobytes."""


class RpcError(ConsensusError):
    """The RPC got no response. The message gives the reason."""


class UnsupportedRequestError(RpcError):
    """The request is too large, or the peer does not support its kind."""


class NoResponseError(RpcError):
    """The request may have arrived, but the response timed out, was truncated or is invalid."""


def call(
    cluster: Cluster,
    member: MemberStatus,
    kind: str,
    request: object,
    timeout: float,
    is_cancelled: Callable[[], bool] = lambda: False,
) -> object:
    """Send `request` to `member`, and return the response. Raises RpcError, also on `timeout` or `is_cancelled`."""
    line = _json_line(request)
    if len(line) > _MAX_REQUEST:
        raise UnsupportedRequestError(f"the request is too large: {len(line)} bytes")
    try:
        with cluster.open_stream(
            member.address, kind, time.monotonic() + min(timeout, _GREETING_SECONDS)
        ) as connection:
            connection.settimeout(timeout)
            connection.sendall(line)
            try:
                line = _receive(connection, time.monotonic() + timeout, is_cancelled)
            except TimeoutError as error:
                raise NoResponseError(f"{member.name} did not respond in time") from error
            except OSError as error:
                raise NoResponseError(f"lost the connection to {member.name}: {error}") from error
    except RefusedError as error:  # other refusals are temporary: the peer is busy, or does not know this node yet
        refusal = UnsupportedRequestError if older_texts.refuses_stream_kind(str(error)) else RpcError
        raise refusal(Message(f"{member.name} refused the request: ", error)) from error
    except (OSError, RaftError) as error:
        raise RpcError(f"cannot reach {member.name}", cause=error) from error
    if not line.endswith(b"\n"):
        raise NoResponseError(f"the response from {member.name} is truncated after {len(line)} bytes")
    try:
        response: object = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise NoResponseError(f"cannot decode the response from {member.name}: {error}") from error
    return response


def _receive(connection: socket.socket, deadline: float, is_cancelled: Callable[[], bool]) -> bytes:
    """Read one line, which is incomplete if the peer closes early or it is too long. Raises TimeoutError, OSError."""
    line = bytearray()
    while not line.endswith(b"\n") and len(line) < _MAX_RESPONSE:
        connection.settimeout(max(0.001, min(_POLL_INTERVAL, deadline - time.monotonic())))
        try:
            piece = connection.recv(64 << 10)
        except TimeoutError:
            if time.monotonic() >= deadline or is_cancelled():
                raise
            continue
        if not piece:
            break
        line += piece
    return bytes(line)


def call_leader(
    cluster: Cluster, kind: str, request: object, timeout: float, is_cancelled: Callable[[], bool] = lambda: False
) -> object:
    """Like `call`, to the leader. Also raises RpcError if there is no leader, or if it is this node."""
    name = cluster.leader
    leader = next((member for member in cluster.members() if member.name == name), None)
    if leader is None:
        raise RpcError("there is no leader now")
    if leader.address == cluster.address:  # connecting would log that two nodes have this address
        raise RpcError("this node has just become the leader")
    return call(cluster, leader, kind, request, timeout, is_cancelled)


def call_others(cluster: Cluster, kind: str, request: object, timeout: float) -> Iterator[object]:
    """Like `call`, to each other member that is reachable. Yield the responses of those that respond."""
    for member in cluster.members():
        if member.reachable and member.address != cluster.address:
            with contextlib.suppress(RpcError):
                yield call(cluster, member, kind, request, timeout)


def register(cluster: Cluster, kind: str, handler: Callable[[object], object]) -> None:
    """Register `handler` as the handler for requests of this kind. Each request runs in its own thread."""
    register_with_sender(cluster, kind, lambda request, _sender: handler(request))


def register_with_sender(cluster: Cluster, kind: str, handler: Callable[[object, str], object]) -> None:
    """Like `register`, for a handler that also takes the name of the calling node."""

    def serve(connection: socket.socket, peer: Hello) -> None:
        try:
            connection.settimeout(_GREETING_SECONDS)
            with connection.makefile("rb") as lines:
                line = lines.readline(_MAX_REQUEST)
            if line.endswith(b"\n"):  # otherwise the caller was cut off, and assumes that nothing arrived
                connection.sendall(_json_line(handler(json.loads(line), peer.name)))
        except (OSError, ValueError, RecursionError) as error:  # RecursionError: deeply nested JSON
            logger.debug("cannot respond to the %s request from %s: %s", kind, peer.name, error)

    cluster.serve_streams(kind, serve)


def _json_line(value: object) -> bytes:
    return json.dumps(value).encode() + b"\n"
