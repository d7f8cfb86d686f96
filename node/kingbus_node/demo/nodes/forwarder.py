"""A local port that forwards to a changing target, as the leader's Service does on Kubernetes.

A connection stays with the target that it was opened to until either end closes it. A former leader still serves the
same bytes, and a node that dies closes its connections.
"""

import contextlib
import socket
import threading
import time
from collections.abc import Callable

from kingbus_node.demo.waiting import Timeout, wait_until

_BLOCK = 1 << 16
_TIMEOUT = 15.0
_RETRY = 0.05


class Forwarder:
    """A TCP proxy on ``port``. ``target`` returns the host and port to forward to, or None while there is none."""

    def __init__(self, target: Callable[[], tuple[str, int] | None]) -> None:
        self._target = target
        self._closing = threading.Event()
        self._lock = threading.Lock()
        self._poll_lock = threading.Lock()
        self._polled_at = 0.0  # when the last call of `target` began
        self._address: tuple[str, int] | None = None  # its result
        self._open: set[socket.socket] = set()
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, name="forwarder", daemon=True).start()

    def close(self) -> None:
        """Stop listening and close all connections."""
        self._closing.set()
        _shutdown(self._listener)  # ends the blocked accept(), which close() alone would not
        self._listener.close()
        self.cut()

    def cut(self) -> None:
        with self._lock:
            for connection in self._open:
                _shutdown(connection)

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            threading.Thread(target=self._serve, args=(client,), name="forwarded", daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        with client:
            try:
                server = wait_until(self._connect, _TIMEOUT, "a reachable target", interval=_RETRY)
            except Timeout:
                return  # the client sees its connection close, and reconnects
            with server:
                with self._lock:
                    self._open |= {client, server}
                upward = threading.Thread(target=_copy, args=(client, server), name="forwarded-up", daemon=True)
                upward.start()
                _copy(server, client)
                upward.join()
                with self._lock:
                    self._open -= {client, server}

    def _connect(self) -> socket.socket | None:
        if self._closing.is_set():
            raise Timeout("the forwarder was closed")
        asked_at = time.monotonic()
        with self._poll_lock:  # one client polls on behalf of all that are waiting, or their queue would only grow
            if self._polled_at < asked_at - (_RETRY if self._address is None else 0.0):
                self._polled_at = time.monotonic()
                self._address = self._target()
            address = self._address
        if address is None:
            return None
        try:
            return socket.create_connection(address, timeout=5)
        except OSError:
            return None


def _copy(reader: socket.socket, writer: socket.socket) -> None:
    """Copy until either side closes, then shut both down."""
    buffer = memoryview(bytearray(_BLOCK))
    with contextlib.suppress(OSError):  # either end may close at any time
        reader.settimeout(None)
        while count := reader.recv_into(buffer):
            writer.sendall(buffer[:count])
    _shutdown(writer)
    _shutdown(reader)


def _shutdown(connection: socket.socket) -> None:
    with contextlib.suppress(OSError):  # already closed
        connection.shutdown(socket.SHUT_RDWR)
