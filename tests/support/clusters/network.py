"""An in-process network: each node is behind a TCP proxy that can block or throttle any direction between two nodes.

For delays, packet loss, or nodes in other processes, use the network namespaces of `support.sites`.

A proxy identifies the sender by the connection's hello message. With TLS it cannot, and treats all senders alike.
Blocking works like a real partition: bytes are held back, and neither side gets an error.
"""

import contextlib
import queue
import socket
import threading

from kingbus_node.cluster.transport import hello

UNKNOWN_SENDER = "anybody"
_CHUNK_BYTES = 64 << 10
_MAX_CHUNKS = 64


class Network:
    """The proxies of all nodes. The caller closes it."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._blocked: set[tuple[str, str]] = set()
        self._rates: dict[tuple[str, str], float] = {}
        self._sockets: set[socket.socket] = set()
        self._listeners: list[socket.socket] = []
        self._threads: list[threading.Thread] = []
        self._targets: dict[str, tuple[str, int]] = {}
        self._closing = False

    def add_proxy(self, host: str = "127.0.0.1", port: int = 0) -> str:
        """Open a proxy, and return its address. `set_target` sets its target."""
        listener = socket.create_server((host, port), backlog=64)
        address = f"{host}:{listener.getsockname()[1]}"
        self._listeners.append(listener)
        self._start(self._accept, listener, address)
        return address

    def set_target(self, address: str, host: str, port: int) -> None:
        """Forward the proxy at `address` to this host and port."""
        self._targets[address] = (host, port)

    # Faults

    def block(self, source: str, target: str) -> None:
        """Block all bytes from `source` to `target`."""
        with self._changed:
            self._blocked.add((source, target))

    def partition(self, *groups: list[str]) -> None:
        """Block all traffic between the groups."""
        for group in groups:
            for other in groups:
                if group is not other:
                    for source in group:
                        for target in other:
                            self.block(source, target)

    def heal(self) -> None:
        """Remove all blocks and rate limits."""
        with self._changed:
            self._blocked.clear()
            self._rates.clear()
            self._changed.notify_all()

    def throttle(self, source: str, target: str, bytes_per_second: float) -> None:
        """Limit the rate of each connection from `source` to `target`."""
        self._rates[source, target] = bytes_per_second

    def cut(self, address: str) -> None:
        """Break every connection through the proxy at `address`, like a TCP reset."""
        port = int(address.rpartition(":")[2])
        with self._changed:
            sockets = [s for s in self._sockets if s.fileno() >= 0 and s.getsockname()[1] == port]
        for sock in sockets:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close all connections and join the threads."""
        with self._changed:
            self._closing = True
            self._changed.notify_all()
            sockets = [*self._listeners, *self._sockets]
        for sock in sockets:
            with contextlib.suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)
        for thread in self._threads:
            thread.join(30)
        for sock in sockets:
            sock.close()

    # Forwarding

    def _start(self, target: object, *arguments: object) -> None:
        assert callable(target)
        thread = threading.Thread(target=target, args=arguments, daemon=True)
        self._threads.append(thread)
        thread.start()

    def _accept(self, listener: socket.socket, address: str) -> None:
        while not self._closing:
            try:
                connection, _ = listener.accept()
            except OSError:
                return
            with self._changed:
                self._sockets.add(connection)
            self._start(self._serve, connection, address)

    def _serve(self, inner: socket.socket, address: str) -> None:
        outer = socket.socket()
        with self._changed:
            self._sockets.add(outer)
        try:
            first, source = self._read_hello(inner)
            self._wait(source, address)
            self._wait(address, source)
            outer.connect(self._targets[address])
            outer.sendall(first)
            for sock in (inner, outer):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            back = threading.Thread(target=self._pump, args=(outer, inner, address, source), daemon=True)
            back.start()
            self._pump(inner, outer, source, address)
            back.join()
        except OSError, KeyError:
            pass
        finally:
            with self._changed:
                self._sockets -= {inner, outer}
            inner.close()
            outer.close()

    def _read_hello(self, connection: socket.socket) -> tuple[bytes, str]:
        first = b""
        wanted = hello.PREAMBLE_SIZE
        while len(first) < wanted:
            data = connection.recv(wanted - len(first))
            if not data:
                raise ConnectionError
            first += data
            if not hello.MAGIC.startswith(first[: len(hello.MAGIC)]):
                return first, UNKNOWN_SENDER
            if len(first) == hello.PREAMBLE_SIZE:
                wanted += hello.body_length(first)
        greeting = hello.decode(first[: hello.PREAMBLE_SIZE], first[hello.PREAMBLE_SIZE :])
        return first, greeting.sender if isinstance(greeting, hello.Hello) else UNKNOWN_SENDER

    def _wait(self, source: str, target: str) -> None:
        with self._changed:
            self._changed.wait_for(lambda: self._closing or (source, target) not in self._blocked)
            if self._closing:
                raise ConnectionError

    def _pump(self, reader: socket.socket, writer: socket.socket, source: str, target: str) -> None:
        """Forward bytes in one direction until either end closes."""
        in_flight: queue.Queue[bytes] = queue.Queue(_MAX_CHUNKS)
        sender = threading.Thread(target=self._deliver, args=(in_flight, reader, writer, source, target), daemon=True)
        sender.start()
        data = b"-"
        while data:
            try:
                data = reader.recv(_CHUNK_BYTES)
            except OSError:
                data = b""
            if rate := self._rates.get((source, target)):
                self._sleep(len(data) / rate)
            in_flight.put(data)
        sender.join()

    def _deliver(
        self,
        in_flight: queue.Queue[bytes],
        reader: socket.socket,
        writer: socket.socket,
        source: str,
        target: str,
    ) -> None:
        data, broken = b"-", False
        while data:
            data = in_flight.get()
            if broken:
                continue
            try:
                self._wait(source, target)
                if data:
                    writer.sendall(data)
                else:
                    writer.shutdown(socket.SHUT_WR)
            except OSError:
                broken = True
                with contextlib.suppress(OSError):
                    reader.shutdown(socket.SHUT_RDWR)

    def _sleep(self, seconds: float) -> None:
        """Sleep, unless the network is closed meanwhile."""
        if seconds > 0:
            with self._changed:
                self._changed.wait_for(lambda: self._closing, seconds)
