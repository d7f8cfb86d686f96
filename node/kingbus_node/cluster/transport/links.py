"""A link to a peer, as the loop uses it: two non-blocking connections, each with a send queue.

Memory is bounded: queued entries by Raft's window, and control messages by their own limit. A peer that stops reading
loses the link, and catches up after it reconnects.
"""

import socket
import ssl
from collections import deque
from collections.abc import Sequence
from itertools import islice
from typing import Final

from kingbus_node.cluster.transport.frames import Framed, FrameReader
from kingbus_node.cluster.transport.transport import NewLink
from kingbus_node.raft.errors import RaftError
from kingbus_node.raft.messages import Part
from kingbus_node.store.durable import FileSlice
from kingbus_node.util.tls_errors import clear_tls_errors

CONTROL_BUFFER: Final = 64 << 10
BULK_BUFFER: Final = 2 << 20
MAX_CONTROL_QUEUE: Final = 4 << 20
_MAX_BUFFERS: Final = 256  # sendmsg(2) takes at most 1024
_MAX_RECEIVE: Final = 4 << 20
_MAX_FILE_READ: Final = 1 << 20


class LinkError(RaftError):
    """The link must be closed. The message gives the reason."""


class Lane:
    """One of a link's two TCP connections, with a receive buffer of `buffer` bytes and a send queue up to `limit`."""

    def __init__(self, connection: socket.socket, *, buffer: int, limit: int) -> None:
        self.connection = connection
        self.fd = connection.fileno()
        self._tls = isinstance(connection, ssl.SSLSocket)
        self._reader = FrameReader(buffer)
        self._limit = limit
        self._queue: deque[memoryview | FileSlice] = deque()
        self.queued = 0
        self.blocked = False
        """Whether the socket's send buffer is full."""
        self.unread = False
        """Whether there may be buffered input that poll will not report."""
        self.received_bytes = 0

    def send_now(self, frame: list[Part]) -> list[Part]:
        """Send a short frame at once if nothing is queued before it. Returns the unsent parts, to pass to `queue`.

        Errors are ignored here: `flush` retries with the same bytes, as TLS requires, and raises them.
        """
        data = frame[0]
        if self._queue or len(frame) > 1 or type(data) is not bytes:
            return frame
        try:
            count = self.connection.send(data)
        except OSError:
            clear_tls_errors()
            return frame
        return [] if count == len(data) else [data[count:]]

    def queue(self, parts: Sequence[Part]) -> None:
        """Append `parts` to the send queue. Raises LinkError if the queue exceeds its limit."""
        queue = self._queue
        for part in parts:
            if not len(part):
                continue
            self.queued += len(part)
            if not isinstance(part, FileSlice):
                queue.append(memoryview(part))
            elif queue and isinstance(last := queue[-1], FileSlice) and (joined := last.try_join(part)) is not None:
                queue[-1] = joined
            else:
                queue.append(part)
        if self.queued > self._limit:
            raise LinkError(f"the peer is not reading: {self.queued} bytes are queued")

    def flush(self) -> None:
        """Send as much of the queue as the socket accepts. Raises OSError if the connection is broken."""
        self.blocked = False
        while self._queue and not self.blocked:
            try:
                count = self._send()
            except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
                self.blocked = True
            except OSError:
                clear_tls_errors()
                raise
            else:
                self._dequeue_sent(count)

    def _send(self) -> int:
        """Send the head of the queue and return the byte count. Without TLS, the kernel sends file slices directly."""
        first = self._queue[0]
        if isinstance(first, FileSlice):
            if not self._tls:
                return first.send(self.connection.fileno())
            if len(first) > _MAX_FILE_READ:
                first, rest = first.split(_MAX_FILE_READ)
                self._queue.insert(1, rest)
            first = self._queue[0] = memoryview(bytes(first))
        if self._tls or len(self._queue) == 1:
            return self.connection.send(first)
        buffers: list[memoryview] = []
        for part in islice(self._queue, _MAX_BUFFERS):
            if isinstance(part, FileSlice):
                return self.connection.sendmsg(buffers, (), socket.MSG_MORE)
            buffers.append(part)
        return self.connection.sendmsg(buffers)

    def _dequeue_sent(self, count: int) -> None:
        self.queued -= count
        queue = self._queue
        while count:
            first = queue[0]
            if count < len(first):
                queue[0] = first.split(count)[1] if isinstance(first, FileSlice) else first[count:]
                return
            count -= len(first)
            queue.popleft()

    def receive(self) -> list[Framed]:
        """Return some of the messages that have arrived: see ``unread``. They are valid until the next call.

        Raises OSError, ProtocolError, or LinkError if the peer has closed the connection.
        """
        self.unread = False
        stop = self.received_bytes + _MAX_RECEIVE
        while True:
            try:
                count = self.connection.recv_into(self._reader.space())
            except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
                return []
            except OSError:
                clear_tls_errors()
                raise
            if count == 0:
                clear_tls_errors()  # OpenSSL answers an unexpected end with an alert, which can hit a broken pipe
                raise LinkError("the peer closed the connection")
            self.received_bytes += count
            messages = self._reader.received(count)
            if not isinstance(self.connection, ssl.SSLSocket):
                return messages
            if messages or self.received_bytes >= stop:  # TLS delivers a long frame one record at a time
                self.unread = bool(self.connection.pending())
                return messages

    def close(self) -> None:
        self.connection.close()
        self._queue.clear()


class Link:
    """Both connections to one peer. `window` is the maximum bytes of entries that Raft keeps in flight."""

    def __init__(self, connected: NewLink, window: int, now: float) -> None:
        self.peer = connected.peer
        self.address = connected.peer.sender
        self.number = connected.number
        self.control = Lane(connected.control, buffer=CONTROL_BUFFER, limit=MAX_CONTROL_QUEUE)
        self.bulk = Lane(connected.bulk, buffer=BULK_BUFFER, limit=window)
        self.lanes = (self.control, self.bulk)
        """The control lane comes first."""
        self.closed = False
        self.last_received = now
        self.round_trip: float | None = None
        """The smoothed round-trip time in seconds."""

    def add_round_trip(self, round_trip: float) -> None:
        """Add a round-trip sample in seconds, smoothed as in RFC 6298."""
        before = self.round_trip
        self.round_trip = round_trip if before is None else before + (round_trip - before) / 8

    def close(self) -> None:
        self.closed = True
        self.control.close()
        self.bulk.close()
