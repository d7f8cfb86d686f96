"""The raw socket of a dump (plain, TLS or compressed), with non-blocking reads and interruptible waits."""

import contextlib
import select
import socket
import ssl
import time
from typing import Final

from kingbus_node.dbserver.client.compression import CompressedStream
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.util.tls_errors import clear_tls_errors
from kingbus_node.util.wakeup import Wakeup

SEND_TIMEOUT: Final = 30.0


class DumpSocket:
    """The non-blocking socket of a dump, used by one thread at a time. Network errors are raised as `Disconnected`."""

    def __init__(self, sock: socket.socket, wakeup: Wakeup, stream: CompressedStream | None = None) -> None:
        """Take ownership of `sock`. `wakeup` interrupts `wait`. `stream`, if set, compresses both directions."""
        sock.setblocking(False)
        self._stream = stream
        self._sock = sock
        self._is_tls = isinstance(sock, ssl.SSLSocket)
        self._wakeup = wakeup
        self._poll = select.poll()
        self._poll.register(sock, select.POLLIN)
        self._poll.register(wakeup, select.POLLIN)
        self._arrivals = select.poll()
        self._arrivals.register(sock, select.POLLIN)
        self.backlog = b""

    def fileno(self) -> int:
        return self._sock.fileno()

    def receive_into(self, buffer: memoryview) -> int:
        """Receive into `buffer` and return the number of bytes; 0 if none are available."""
        return self._receive(buffer) if self._stream is None else self._stream.receive_into(buffer, self._receive)

    def _receive(self, buffer: memoryview) -> int:
        try:
            count = self._sock.recv_into(buffer)
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError, InterruptedError:
            return 0
        except OSError as error:
            clear_tls_errors()  # or a stale OpenSSL error fails the Raft thread's other connections
            raise Disconnected(f"lost the connection to the source: {error}") from error
        if not count:
            clear_tls_errors()
            raise Disconnected("the source closed the connection")
        return count

    def wait(self, timeout: float) -> bool:
        """Wait for data or for the wake-up, which is then cleared. Returns False after `timeout` seconds."""
        ready = self._poll.poll(max(0.0, timeout) * 1000)
        if any(fd == self._wakeup.fileno() for fd, _ in ready):
            self._wakeup.clear()
        return bool(ready)

    def has_data(self, timeout: float) -> bool:
        """Return whether data arrives within `timeout` seconds. Ignores the wake-up."""
        return bool(self._arrivals.poll(timeout * 1000))

    def has_next_record(self) -> bool:
        """Return whether more has arrived than a read that did not fill its buffer has returned.

        Only TLS stops early: it reads one record at a time, and leaves the others in the socket.
        """
        return self._is_tls and bool(self._arrivals.poll(0))

    def send(self, data: bytes) -> None:
        """Send all of `data`, which should be small enough for the socket's buffer."""
        self.send_nowait(data)
        self.drain()

    def send_nowait(self, data: bytes) -> None:
        """Send as much of `data` as the socket takes now. If `backlog` is set afterwards, call `drain` next."""
        self.backlog += data if self._stream is None else self._stream.command(data)
        self._flush()

    def drain(self) -> None:
        deadline = time.monotonic() + SEND_TIMEOUT
        while events := self._flush():
            poll = select.poll()
            poll.register(self._sock, events)
            if not poll.poll(max(0.0, deadline - time.monotonic()) * 1000):
                raise Disconnected(f"the source accepted no data for {SEND_TIMEOUT:g} s")

    def _flush(self) -> int:
        """Send the backlog without waiting. Returns the poll event to wait for, or 0 when all is sent."""
        try:
            while self.backlog:
                self.backlog = self.backlog[self._sock.send(self.backlog) :]
        except ssl.SSLWantReadError:
            return select.POLLIN
        except BlockingIOError, ssl.SSLWantWriteError, InterruptedError:
            return select.POLLOUT
        except OSError as error:
            clear_tls_errors()  # or a stale OpenSSL error fails the Raft thread's other connections
            raise Disconnected(f"lost the connection to the source: {error}") from error
        return 0

    def close(self) -> None:
        """Close the socket, as a replica ends a dump: without COM_QUIT."""
        with contextlib.suppress(OSError):
            self._sock.close()
