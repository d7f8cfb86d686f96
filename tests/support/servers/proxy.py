"""A TCP proxy before a port of loopback that counts what the server sends and cuts the connection after a chosen byte.

After a cut the client has received exactly the bytes before it, and neither side hears of the other again.
"""

from __future__ import annotations

import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable

_BLOCK = 1 << 16


class CuttingProxy:
    """Forwards connections on `port` to `target_port`, which may change while it runs."""

    def __init__(self, target_port: int, host: str = "127.0.0.1") -> None:
        """It listens on `host`."""
        self.target_port = target_port
        self.admits = b""
        """What the first bytes of a client hold that gets through from now on; nobody else does."""
        self.connections = 0
        """How many were accepted so far."""
        self.cut_count = 0
        """How many were cut after their number of bytes so far."""
        self._lock = threading.Lock()
        self._cuts: deque[int] = deque()
        self._wanted = b""
        self._further = 0
        self._open: set[socket.socket] = set()
        self._listener = socket.create_server((host, 0))
        self.port: int = self._listener.getsockname()[1]
        threading.Thread(target=self._accept, name=f"proxy-{self.port}", daemon=True).start()

    def cut_after(self, cuts: Iterable[int]) -> None:
        """For each connection from now on, after how many bytes from the server it is cut.

        One that ends before leaves its number to the next. When `cuts` is used up, connections live as long as their
        ends want.
        """
        with self._lock:
            self._cuts = deque(cuts)

    def cut_behind(self, data: bytes, further: int = 0) -> None:
        """Cut the connection on which the server is the first to send `data`, so many bytes further on."""
        self._wanted, self._further = data, further

    def cut_now(self) -> None:
        """Cut every connection that is open."""
        with self._lock:
            for connection in self._open:
                _shut(connection)

    def close(self) -> None:
        """Stop listening and cut what is open."""
        _shut(self._listener)  # ends the blocked accept(), which close() alone would not
        self._listener.close()
        self.cut_now()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self._listener.accept()
            except OSError:
                return
            with self._lock:
                self.connections += 1
                cuts = self._cuts
            threading.Thread(target=self._serve, args=(client, cuts), daemon=True).start()

    def _serve(self, client: socket.socket, cuts: deque[int]) -> None:
        with client:
            try:
                server = socket.create_connection(("127.0.0.1", self.target_port), timeout=10)
            except OSError:
                return  # the target is down: the client sees its connection closed
            with server:
                server.settimeout(None)
                with self._lock:
                    self._open |= {client, server}
                    limit = cuts.popleft() if cuts else None
                upward = threading.Thread(target=_copy, args=(client, server, None, self._doorkeeper()), daemon=True)
                upward.start()
                reached = _copy(server, client, limit, self._left_behind)
                with self._lock:
                    self.cut_count += reached
                    if limit is not None and not reached:
                        cuts.appendleft(limit)
                    self._open -= {client, server}
                _shut(server)
                _shut(client)
                upward.join()

    def _doorkeeper(self) -> Callable[[bytes], int | None]:
        """Looks at what one client sends."""
        passed = False

        def look(seen: bytes) -> int | None:
            nonlocal passed
            passed = passed or self.admits in seen
            return None if passed else -len(seen)

        return look

    def _left_behind(self, seen: bytes) -> int | None:
        """How many bytes may still pass behind `seen`, the last that the server has sent: None for all."""
        with self._lock:
            found = seen.find(self._wanted) if self._wanted else -1
            if found < 0:
                return None
            left = found + len(self._wanted) + self._further - len(seen)
            self._wanted = b""
            return left


def _copy(
    reader: socket.socket, writer: socket.socket, limit: int | None, look: Callable[[bytes], int | None] | None = None
) -> bool:
    """Copy until either side ends (False) or `limit` bytes have passed (True). `look`: gives a limit by what comes."""
    buffer = memoryview(bytearray(_BLOCK))
    left = limit
    try:
        while left is None or left > 0:
            count = reader.recv_into(buffer, _BLOCK if left is None else min(_BLOCK, left))
            if count == 0:
                break
            found = None if look is None else look(bytes(buffer[:count]))
            if found is not None:
                writer.sendall(buffer[: count + min(found, 0)])
                left = max(found, 0)
                continue
            writer.sendall(buffer[:count])
            left = None if left is None else left - count
    except OSError:
        return False
    finally:
        _shut(writer)
    return left == 0


def _shut(connection: socket.socket) -> None:
    """End both directions; a connection that has ended already stays so."""
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        return
