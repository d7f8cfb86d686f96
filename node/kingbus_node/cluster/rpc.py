"""Occasional RPCs between nodes, which may get no response: one line of JSON each way, on a stream outside Raft."""

from __future__ import annotations

import json
import logging
import socket
import time
from collections.abc import Callable
from typing import Final

from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.cluster.transport.handshake import RefusedError
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.cluster.transport.transport import UNSERVED
from kingbus_node.raft.errors import ConsensusError, RaftError

logger = logging.getLogger(__name__)

_GREETING_SECONDS: Final = 5.0
_POLL_INTERVAL: Final = 0.2
_MAX_REQUEST: Final = 128 << 10
_MAX_RESPONSE: Final = 4 << 20
"""Bytes. Lists of GTID sets, and errors that quote them, can be far larger than a few kilobytes."""


class UnansweredError(ConsensusError):
    """The RPC got no response. The message gives the reason."""


class UnsupportedRequestError(UnansweredError):
    """The request is too large, or the peer does not support its kind."""


class UnfinishedError(UnansweredError):
    """The request may have arrived, but the response timed out, was truncated or is invalid."""


def call(
    cluster: Cluster,
    member: MemberStatus,
    kind: str,
    request: object,
    seconds: float,
    is_moot: Callable[[], bool] = lambda: False,
) -> object:
    """Return the response of `member`. Raises UnansweredError on failure, after `seconds`, or once `is_moot` holds."""
    line = _line(request)
    if len(line) > _MAX_REQUEST:
        raise UnsupportedRequestError(f"the request is too large: {len(line)} bytes")
    try:
        with cluster.open_stream(
            member.address, kind, time.monotonic() + min(seconds, _GREETING_SECONDS)
        ) as connection:
            connection.settimeout(seconds)
            connection.sendall(line)
            try:
                line = _receive(connection, time.monotonic() + seconds, is_moot)
            except TimeoutError as error:
                raise UnfinishedError(f"{member.name} did not respond in time") from error
            except OSError as error:
                raise UnfinishedError(f"lost the connection to {member.name}: {error}") from error
    except RefusedError as error:  # other refusals are temporary: the peer is busy, or does not know this node yet
        refusal = UnsupportedRequestError if UNSERVED in str(error) else UnansweredError
        raise refusal(f"{member.name} refused the request: {error}") from error
    except (OSError, RaftError) as error:
        raise UnansweredError(f"cannot reach {member.name}: {error}") from error
    if not line.endswith(b"\n"):
        raise UnfinishedError(f"the response from {member.name} is truncated after {len(line)} bytes")
    try:
        response: object = json.loads(line)
    except (ValueError, RecursionError) as error:
        raise UnfinishedError(f"cannot decode the response from {member.name}: {error}") from error
    return response


def _receive(connection: socket.socket, deadline: float, is_moot: Callable[[], bool]) -> bytes:
    """Read one line, which is incomplete if the peer closes early or it is too long. Raises TimeoutError, OSError."""
    line = bytearray()
    while not line.endswith(b"\n") and len(line) < _MAX_RESPONSE:
        connection.settimeout(max(0.001, min(_POLL_INTERVAL, deadline - time.monotonic())))
        try:
            piece = connection.recv(64 << 10)
        except TimeoutError:
            if time.monotonic() >= deadline or is_moot():
                raise
            continue
        if not piece:
            break
        line += piece
    return bytes(line)


def call_leader(
    cluster: Cluster, kind: str, request: object, seconds: float, is_moot: Callable[[], bool] = lambda: False
) -> object:
    """Like `call`, to the leader, which must be another node. Also raises UnansweredError if there is no leader."""
    name = cluster.leader
    leader = next((member for member in cluster.members() if member.name == name), None)
    if leader is None:
        raise UnansweredError("there is no leader now")
    return call(cluster, leader, kind, request, seconds, is_moot)


def register(cluster: Cluster, kind: str, answerer: Callable[[object], object]) -> None:
    """Register `answerer` as the handler for requests of this kind. Each request runs in its own thread."""

    def serve(connection: socket.socket, peer: Hello) -> None:
        try:
            connection.settimeout(_GREETING_SECONDS)
            with connection.makefile("rb") as lines:
                line = lines.readline(_MAX_REQUEST)
            if line.endswith(b"\n"):  # otherwise the caller was cut off, and assumes that nothing arrived
                connection.sendall(_line(answerer(json.loads(line))))
        except (OSError, ValueError, RecursionError) as error:  # RecursionError: deeply nested JSON
            logger.debug("cannot respond to the %s request from %s: %s", kind, peer.name, error)

    cluster.serve_streams(kind, serve)


def _line(value: object) -> bytes:
    return json.dumps(value).encode() + b"\n"
