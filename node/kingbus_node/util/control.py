"""The control channel between the core process and a child: JSON messages over a packet-oriented Unix socket.

A message of any size is split into packets, each prefixed with a byte that says whether more follow. The channel
carries no secrets and is not reachable from the network. `archive.worker` defines its own messages.

Core to a serve process: ``accept`` (with a connected socket), ``evict`` (a replica has reconnected elsewhere),
``kill``, ``serving`` (``reason``: why not, or null), ``answer`` (to an ``ask``), ``stop``.
Serve process to core: ``ready``, ``alive`` (every second, from its main thread), ``login``, ``closed``, ``dump``,
``progress``, ``dump_ended``, ``latency``, ``query_closed`` (a pass-through connection has ended), ``ask`` (replicas,
processes, kill, query, purge, source, level, untold, repair, fetch).
"""

from __future__ import annotations

import array
import contextlib
import itertools
import json
import socket
import threading
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

Json: TypeAlias = "str | int | float | bool | list[Json] | dict[str, Json] | None"
Message: TypeAlias = "dict[str, Json]"

_MAX_PACKET: Final = 128 * 1024  # fits in a socket's default buffer
_LAST: Final = b"\0"
_MORE: Final = b"\1"
_FD_SIZE: Final = array.array("i").itemsize


class ControlClosedError(Exception):
    """The other process has exited or closed the channel."""


class ControlSocket:
    """One end of the channel. Only one thread may send at a time. A non-blocking end queues what does not fit."""

    def __init__(self, sock: socket.socket) -> None:
        self._socket = sock
        self._queue: deque[tuple[bytes, socket.socket | None]] = deque()
        self._parts: list[bytes] = []

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def queued(self) -> int:
        """The number of packets that wait for buffer space."""
        return len(self._queue)

    def send(self, message: Message, passed: socket.socket | None = None) -> None:
        """Send a message. `passed` is handed over with it, and then closed here. Raises `ControlClosedError`."""
        data = json.dumps(message, separators=(",", ":")).encode()
        *begin, end = range(0, len(data), _MAX_PACKET - 1)
        self._queue.extend((_MORE + data[at : at + _MAX_PACKET - 1], None) for at in begin)
        self._queue.append((_LAST + data[end:], passed))
        self.flush()

    def flush(self) -> None:
        """Send queued packets until the socket's buffer is full."""
        while self._queue:
            data, passed = self._queue[0]
            ancillary = []
            if passed is not None:
                ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [passed.fileno()]))]
            try:
                self._socket.sendmsg([data], ancillary)
            except BlockingIOError:
                return
            except OSError as error:
                raise ControlClosedError(str(error)) from error
            self._queue.popleft()
            if passed is not None:
                passed.close()

    def receive(self) -> tuple[Message, socket.socket | None] | None:
        """Read one packet. If it completes a message, return the message and the socket that was passed with it.

        Return None otherwise, or if a non-blocking end has nothing to read. Raises `ControlClosedError` at EOF.
        """
        try:
            data, ancillary, _, _ = self._socket.recvmsg(
                _MAX_PACKET, socket.CMSG_SPACE(_FD_SIZE), socket.MSG_CMSG_CLOEXEC
            )
        except BlockingIOError:
            return None
        except OSError as error:
            raise ControlClosedError(str(error)) from error
        if not data:
            raise ControlClosedError("the other process has closed the connection")
        passed: socket.socket | None = None
        for level, kind, content in ancillary:
            if level == socket.SOL_SOCKET and kind == socket.SCM_RIGHTS:
                (fd,) = array.array("i", content[:_FD_SIZE])
                passed = socket.socket(fileno=fd)
        self._parts.append(data[1:])
        if data[:1] == _MORE:
            return None
        whole = b"".join(self._parts)
        self._parts.clear()
        return json.loads(whole), passed

    def shutdown(self) -> None:
        """Shut the socket down, so that receivers at both ends see EOF. Thread-safe."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close this end, and the sockets that were not sent."""
        for _, passed in self._queue:
            if passed is not None:
                passed.close()
        self._queue.clear()
        with contextlib.suppress(OSError):
            self._socket.close()


class PendingRequests:
    """Requests to the other process that are waiting for a response. Thread-safe."""

    def __init__(self, send: Callable[[Message], None]) -> None:
        self._send = send
        self._numbers = itertools.count(1)
        self._waiting: dict[int, tuple[threading.Event, list[Message]]] = {}

    def request(self, what: str, timeout: float, **more: Json) -> Message | None:
        """Send a request and return the response, or None after `timeout`."""
        number, event, responses = next(self._numbers), threading.Event(), list[Message]()
        self._waiting[number] = event, responses
        try:
            self._send({"op": "ask", "n": number, "what": what, **more})
            event.wait(timeout)
        finally:
            del self._waiting[number]
        return responses[0] if responses else None

    def deliver(self, response: Message) -> None:
        """Deliver a response to the thread that is waiting for it."""
        waiting = self._waiting.get(int_field(response, "n"))
        if waiting is not None:
            waiting[1].append(response)
            waiting[0].set()


def str_field(message: Message, key: str) -> str:
    """Return a string field of a message, or '' if it is missing."""
    value = message.get(key)
    return value if isinstance(value, str) else ""


def int_field(message: Message, key: str) -> int:
    """Return an integer field of a message, or 0 if it is missing."""
    value = message.get(key)
    return value if isinstance(value, int) else 0


def owner_in(message: Message) -> str | None:
    """Return the user whose connections a ``kill`` message is limited to, or None if it may kill any user's."""
    return None if message["owner"] is None else str_field(message, "owner")
