"""A TCP proxy to a loopback port, which can cut a connection after a chosen byte from the server.

The client receives exactly the bytes before the cut, and then both sides are disconnected.
"""

import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable

_BLOCK = 1 << 16


class CuttingProxy:
    """A proxy from `port` on `host` to `target_port`, which may change while it runs."""

    def __init__(self, target_port: int, host: str = "127.0.0.1", port: int = 0) -> None:
        self.target_port = target_port
        self.admits = b""
        """Only clients whose first bytes contain this are let through."""
        self.rejects = b""
        """Clients that send this are cut."""
        self.received: list[bytearray] | None = None
        """If set to a list, it gets the bytes that each client sends."""
        self.connections = 0
        """The number of connections accepted so far."""
        self.cut_count = 0
        """The number of connections that `cut_after` has cut so far."""
        self._lock = threading.Lock()
        self._cuts: deque[int] = deque()
        self._wanted = b""
        self._further = 0
        self._open: set[socket.socket] = set()
        self._listener = socket.create_server((host, port))
        self.port: int = self._listener.getsockname()[1]
        self._begin_accepting()

    def _begin_accepting(self) -> None:
        threading.Thread(target=self._accept, name=f"proxy-{self.port}", daemon=True).start()

    def cut_after(self, cuts: Iterable[int]) -> None:
        """For each number in `cuts`, in order, cut the first new connection that gets as many bytes from the server.

        A limit belongs to no connection before that, so a node's idle connections cannot keep it from the dump.
        A connection that is already past the limit is cut before its next byte.
        """
        with self._lock:
            self._cuts = deque(cuts)

    def cut_after_match(self, data: bytes, further: int = 0) -> None:
        """Cut the first connection on which the server sends `data`, `further` bytes after it."""
        self._wanted, self._further = data, further

    def cut_now(self) -> None:
        """Cut all open connections."""
        with self._lock:
            for connection in self._open:
                _shutdown(connection)

    def close(self) -> None:
        """Stop listening and cut all open connections."""
        _shutdown(self._listener)  # ends the blocked accept(), which close() alone would not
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
                server = self._connect(client)
            except OSError:
                return  # the target is down: the client sees its connection closed
            with server:
                server.settimeout(None)
                with self._lock:
                    self._open |= {client, server}
                upward = threading.Thread(target=self._send_upward, args=(client, server), daemon=True)
                upward.start()
                was_reset = _copy(server, client, self._server_filter(cuts))
                with self._lock:
                    self._open -= {client, server}
                _shutdown(server)
                if was_reset:
                    self._pass_on_reset(client)
                else:
                    _shutdown(client)
                upward.join()

    def _connect(self, _client: socket.socket) -> socket.socket:
        """Open the connection to the server for a client."""
        return socket.create_connection(("127.0.0.1", self.target_port), timeout=10)

    def _pass_on_reset(self, client: socket.socket) -> None:
        """End a client's connection after a TCP reset from the server. Like most proxies, this one hides the reset."""
        _shutdown(client)

    def _send_upward(self, client: socket.socket, server: socket.socket) -> None:
        _copy(client, server, self._client_filter())
        _shutdown(server)

    def _client_filter(self) -> Callable[[bytes], int | None]:
        """Return a function that records the bytes of one client, and applies `admits` to them."""
        passed, received = False, bytearray()
        if self.received is not None:
            self.received.append(received)

        def inspect(seen: bytes) -> int | None:
            nonlocal passed
            if self.received is not None:
                received.extend(seen)
            passed = passed or self.admits in seen
            return None if passed and not (self.rejects and self.rejects in seen) else -len(seen)

        return inspect

    def _server_filter(self, cuts: deque[int]) -> Callable[[bytes], int | None]:
        """Return a function that counts the bytes sent to one client, and applies `cuts` and the match to them."""
        total = 0

        def inspect(seen: bytes) -> int | None:
            nonlocal total
            total += len(seen)
            with self._lock:
                if cuts and total >= cuts[0]:
                    self.cut_count += 1
                    return max(cuts.popleft() - total, -len(seen))
            return self._limit_after_match(seen)

        return inspect

    def _limit_after_match(self, seen: bytes) -> int | None:
        """Return how many more bytes may pass after `seen`, the server's latest; None for no limit."""
        with self._lock:
            found = seen.find(self._wanted) if self._wanted else -1
            if found < 0:
                return None
            left = found + len(self._wanted) + self._further - len(seen)
            self._wanted = b""
            return left


def _copy(reader: socket.socket, writer: socket.socket, inspect: Callable[[bytes], int | None]) -> bool:
    """Copy until either side closes or a limit is reached, and return whether a connection was reset.

    `inspect` sees each chunk, and may return a limit relative to its end.
    """
    buffer = memoryview(bytearray(_BLOCK))
    left: int | None = None
    try:
        while left is None or left > 0:
            count = reader.recv_into(buffer, _BLOCK if left is None else min(_BLOCK, left))
            if count == 0:
                break
            found = inspect(bytes(buffer[:count]))
            if found is not None:
                writer.sendall(buffer[: count + min(found, 0)])
                left = max(found, 0)
                continue
            writer.sendall(buffer[:count])
            left = None if left is None else left - count
    except OSError as error:
        return isinstance(error, ConnectionResetError)
    return False


def _shutdown(connection: socket.socket) -> None:
    """Shut down both directions, unless the connection is closed already."""
    try:
        connection.shutdown(socket.SHUT_RDWR)
    except OSError:
        return
