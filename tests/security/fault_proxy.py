"""A proxy in front of a real source that replaces its responses with faulty ones."""

import contextlib
import select
import socket
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import Enum

from kingbus_node.binlog.constants import MAX_PACKET, EventFlag, EventType

_SET_SEMI_SYNC = b"SET @rpl_semi_sync"


class Phase(Enum):
    """The protocol phase at which a fault starts. From then on the node receives only forged data."""

    GREETING = "greeting"
    RESULT = "answer to a SELECT"
    DUMP = "dump"


_QUERY = 0x03
_HEADER_EVENTS = EventType.ROTATE, EventType.FORMAT_DESCRIPTION, EventType.HEARTBEAT, EventType.HEARTBEAT_V2
_PHASES = {_QUERY: Phase.RESULT, 0x12: Phase.DUMP, 0x1E: Phase.DUMP}


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault. `inject` injects it, and the connection closes when that returns.

    `error`: a regular expression for the error in the node's status ('' for any error), or None if the behavior is
    valid and harmless.
    """

    name: str
    inject: Callable[[FaultyStream], None]
    error: str | None
    phase: Phase = Phase.DUMP


class FaultyStream:
    """One connection on which a fault is injected."""

    def __init__(
        self, node: socket.socket, server: socket.socket, *, sequence: int, semi_sync: bool, position: int
    ) -> None:
        self.position = position
        self.semi_sync = semi_sync
        self.format_event = b""
        """The latest FORMAT_DESCRIPTION event."""
        self.wants_ack = False
        """Whether the source requested an acknowledgement for the latest event."""
        self._node = node
        self._server = server
        self._sequence = sequence

    def events(self) -> Iterator[bytes]:
        """Yield the events of the server's real dump. Raises EOFError at its end."""
        while True:
            payload = b""
            while True:
                _, part = read_packet(self._server)
                payload += part
                if len(part) < MAX_PACKET:
                    break
            if payload[:1] != b"\0":
                raise EOFError
            self.wants_ack = self.semi_sync and bool(payload[2])
            event = payload[3 if self.semi_sync else 1 :]
            if event[4] == EventType.FORMAT_DESCRIPTION:
                self.format_event = event
            yield event

    def new_events(self) -> Iterator[bytes]:
        """Yield the events that the node does not have yet, and forward the others unchanged."""
        for event in self.events():
            flags, log_pos = int.from_bytes(event[17:19], "little"), int.from_bytes(event[13:17], "little")
            if event[4] in _HEADER_EVENTS or flags & EventFlag.ARTIFICIAL or log_pos <= self.position:
                self.send_event(event)
            else:
                yield event

    def send_event(self, event: bytes, *, wants_ack: bool | None = None) -> None:
        """Send an event as the server would. `wants_ack` overrides the server's request for an acknowledgement."""
        self.raw(self.framed(event, wants_ack=wants_ack))

    def framed(self, event: bytes, *, wants_ack: bool | None = None) -> bytes:
        """Return the packets of an event."""
        wants = self.wants_ack if wants_ack is None else wants_ack
        payload = b"\0" + (bytes((0xEF, wants)) if self.semi_sync else b"") + event
        parts = range(0, len(payload) + 1, MAX_PACKET)
        return b"".join(self._packet(payload[at : at + MAX_PACKET]) for at in parts)

    def packet(self, payload: bytes) -> None:
        """Send a packet with any payload."""
        self.raw(self._packet(payload))

    def _packet(self, payload: bytes) -> bytes:
        head = len(payload).to_bytes(3, "little") + bytes((self._sequence,))
        self._sequence = (self._sequence + 1) % 256
        return head + payload

    def wait(self) -> None:
        """Wait until the node disconnects."""
        while self._node.recv(4096):
            pass

    def raw(self, data: bytes) -> None:
        """Send raw bytes."""
        self._node.sendall(data)


class FaultProxy:
    """The proxy, as a context manager. It listens on the loopback `port` and forwards to the port `target`.

    `injections`: how many times the current fault was started.
    """

    def __init__(self, target: int) -> None:
        self.injections = 0
        self._fault: Fault | None = None
        self._position = 0
        self._target = target
        self._open: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self._thread = threading.Thread(target=self._accept, daemon=True)

    def __enter__(self) -> FaultProxy:
        if not self._thread.is_alive():
            self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        _shutdown(self._listener)
        self._thread.join(30)
        self._listener.close()
        self.disconnect()

    def disconnect(self) -> None:
        """Close all connections."""
        for connection in tuple(self._open):
            _shutdown(connection)

    def set_fault(self, fault: Fault | None, position: int = 0) -> None:
        """Inject this fault from now on, or none. `position`: the node's position in the source's last file."""
        self._fault, self._position, self.injections = fault, position, 0
        self.disconnect()

    def _accept(self) -> None:
        while True:
            try:
                node, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(node, self._fault), daemon=True).start()

    def _serve(self, node: socket.socket, fault: Fault | None) -> None:
        server = socket.create_connection(("127.0.0.1", self._target))
        self._open |= {node, server}
        with contextlib.suppress(OSError, EOFError), node, server:
            try:
                if fault is self._fault:  # otherwise the fault changed just after this connection was accepted
                    self._forward(node, server, fault)
            finally:
                self._open -= {node, server}

    def _forward(self, node: socket.socket, server: socket.socket, fault: Fault | None) -> None:
        """Forward packets in both directions until the fault's phase begins."""
        if fault is not None and fault.phase is Phase.GREETING:
            self._inject(fault, FaultyStream(node, server, sequence=0, semi_sync=False, position=self._position))
        semi_sync = False
        while True:
            for ready in select.select((node, server), (), ())[0]:
                head, payload = read_packet(ready)
                command = payload[0] if ready is node and head[3] == 0 else None
                semi_sync |= command == _QUERY and payload[1:].startswith(_SET_SEMI_SYNC)
                phase = None if command is None else _PHASES.get(command)
                if phase is Phase.RESULT and not payload[1:].startswith(b"SELECT"):
                    phase = None
                if fault is None or phase is not fault.phase:
                    (server if ready is node else node).sendall(head + payload)
                    continue
                if phase is Phase.DUMP:
                    server.sendall(head + payload)
                self._inject(
                    fault, FaultyStream(node, server, sequence=1, semi_sync=semi_sync, position=self._position)
                )

    def _inject(self, fault: Fault, stream: FaultyStream) -> None:
        self.injections += 1
        fault.inject(stream)
        raise EOFError


def read_packet(connection: socket.socket) -> tuple[bytes, bytes]:
    """Return a packet's header and payload. Raises EOFError."""
    head = _exactly(connection, 4)
    return head, _exactly(connection, int.from_bytes(head[:3], "little"))


def _exactly(connection: socket.socket, size: int) -> bytes:
    data = bytearray()
    while len(data) < size:
        piece = connection.recv(size - len(data))
        if not piece:
            raise EOFError
        data += piece
    return bytes(data)


def _shutdown(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):
        connection.shutdown(socket.SHUT_RDWR)
