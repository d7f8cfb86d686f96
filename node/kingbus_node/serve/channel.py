"""A client connection's socket, plain or TLS: receives packets and sends buffers.

One thread at a time uses a channel. Any thread may call `abort` to make the current or next call fail. A read never
takes more bytes than the next packet needs, because the bytes after an SSLRequest belong to TLS.
"""

import contextlib
import math
import select
import socket
import ssl
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final

from kingbus_node.serve.nowait_send import send_holding_gil
from kingbus_node.util.tls_errors import clear_tls_errors
from kingbus_node.wire.compression import Buffer, Compression
from kingbus_node.wire.packet import PacketAssembler, frame

_IOV_MAX: Final = 1024
_CHUNK: Final = 64 * 1024
_TLS_RECORD: Final = 16 * 1024
_MAX_POLL_MS: Final = 2**31 - 1
_KEEPALIVE_IDLE: Final = 60  # seconds
_KEEPALIVE_INTERVAL: Final = 10
_KEEPALIVE_PROBES: Final = 6
_LINGER_SECONDS: Final = 1.0
_LINGER_BYTES: Final = 1 << 20


class DisconnectedError(Exception):
    """The peer disconnected or `abort` was called, so no error can be sent."""


class PeerTimeoutError(Exception):
    """The peer neither sent nor read any data within the channel's timeout."""


class ClientChannel:
    """MySQL packets over a connected socket.

    `sequence` is the sequence number of the next outgoing packet (0..255). `send_packet` and `recv_packet` maintain it;
    a caller that sends framed packets (the dump) numbers them and updates it. Timeouts are seconds without progress,
    not per call; None waits forever. `on_buffered` gets the bytes buffered for an incoming packet, and may raise to
    refuse it.
    """

    def __init__(
        self, sock: socket.socket, *, timeout: float | None, on_buffered: Callable[[int], None] = lambda _: None
    ) -> None:
        self._socket = sock
        self._on_buffered = on_buffered
        self._tls: ssl.SSLSocket | None = None
        self._timeout = timeout
        self._send_attempts = 1  # how many timeouts in a row end a send
        self._send_interrupted = False
        self._deadline: float | None = None
        self.compression: Compression | None = None  # set after the OK packet that ends the login
        self._inflated = memoryview(b"")  # the unread part of the last decompressed packet
        self._partial_write = False  # a send failed midway; the peer would take any further data for its remainder
        self._unsent = b""  # left over by `send_nowait`, already compressed
        self._aborted = False
        self.sequence = 0
        self.sent_bytes = 0
        sock.settimeout(timeout)
        if sock.family != socket.AF_UNIX:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # A dump without heartbeats may be idle for days. Only keepalive detects a client lost to a power or network
            # failure, which would otherwise hold its thread and descriptors forever.
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            if hasattr(socket, "TCP_KEEPIDLE"):  # macOS lacks it, and a command that loads a clone may run there
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_IDLE)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_INTERVAL)
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _KEEPALIVE_PROBES)

    # -- state ---------------------------------------------------------------------------------------------------------

    def fileno(self) -> int:
        """Return the descriptor to poll. When it is readable, call `recv_pending` or `recv_packet`."""
        return self._socket.fileno()

    @property
    def has_buffered_input(self) -> bool:
        """Whether input has arrived that polling the descriptor does not show."""
        is_compressed = self.compression is not None and self.compression.buffered
        return bool(self._inflated or is_compressed or (self._tls is not None and self._tls.pending()))

    def set_timeout(self, timeout: float | None) -> None:
        """Set the seconds without progress after which a read or send raises `PeerTimeoutError`."""
        self._timeout = timeout
        self._send_attempts = 1
        self._socket.settimeout(timeout)

    def set_write_timeout(self, seconds: float | None) -> None:
        """Let a send stall for `seconds` before it fails, until the next `set_timeout`. None changes nothing.

        The wait is split into steps no longer than the current timeout, so that `interrupt_send` can end it early.
        """
        if seconds is not None:
            attempts = 1 if self._timeout is None else math.ceil(seconds / self._timeout)
            self.set_timeout(seconds / attempts)
            self._send_attempts = attempts

    def interrupt_send(self) -> None:
        """Make a blocked send fail when the socket next times out, instead of retrying. Thread-safe."""
        self._send_interrupted = True

    def set_blocking(self, blocking: bool) -> None:
        """Switch between the channel's timeout and the non-blocking mode that `send_nowait` needs."""
        self._socket.settimeout(self._timeout if blocking else 0)

    def set_deadline(self, seconds: float | None) -> None:
        """Limit the total time of all further calls, as for a login. None removes the limit."""
        self._deadline = None if seconds is None else time.monotonic() + seconds
        self._socket.settimeout(self._timeout)

    def _apply_deadline(self) -> None:
        if self._deadline is None:
            return
        remaining = self._deadline - time.monotonic()
        if remaining <= 0:
            raise PeerTimeoutError("timeout waiting for the client")
        self._socket.settimeout(remaining if self._timeout is None else min(remaining, self._timeout))

    @property
    def tls_version(self) -> str:
        """The protocol, as in "TLSv1.3"; '' without TLS."""
        return (self._tls.version() or "TLS") if self._tls is not None else ""

    @property
    def tls_cipher(self) -> str:
        """The cipher's name; '' without TLS."""
        cipher = self._tls.cipher() if self._tls is not None else None
        return cipher[0] if cipher else ""

    # -- sending -------------------------------------------------------------------------------------------------------

    def send(self, buffers: Sequence[Buffer]) -> None:
        """Send all `buffers` in order, blocking. Nothing is copied unless TLS or compression is on.

        Raises `DisconnectedError` or `PeerTimeoutError`. Part of the data may then have been sent, so every later send
        raises `DisconnectedError`.
        """
        if self._partial_write:
            raise DisconnectedError("an earlier write to the client was incomplete")
        self._apply_deadline()
        self._partial_write = True
        if self.compression is not None:
            buffers = self.compression.deflate(buffers)
        if self._unsent:
            buffers = [self._unsent, *buffers]
            self._unsent = b""
        try:
            if self._tls is not None:
                self._send_tls(buffers)
            else:
                self._send_plain(buffers)
        except TimeoutError:
            raise PeerTimeoutError("timeout writing to the client") from None
        except (OSError, ValueError) as exc:
            raise DisconnectedError(str(exc)) from exc
        self._partial_write = False

    def send_nowait(self, data: bytes | bytearray) -> bool:
        """Send as much as the socket takes, after ``set_blocking(False)``. Return whether all of `data` was sent.

        If not, the rest is kept, and the next call must be `flush` or `send`, which also raise any socket error.
        """
        if self.compression is not None:
            data = b"".join(self.compression.deflate((data,)))
        if self._tls is None:
            sent = send_holding_gil(self._socket.fileno(), bytes(data))
        else:
            sent = self._send_tls_nowait(data)
        self.sent_bytes += sent
        if sent == len(data):
            return True
        self._unsent = bytes(data[sent:])
        return False

    def _send_tls_nowait(self, data: Buffer) -> int:
        sent = 0
        try:
            while sent < len(data):  # one record at a time
                sent += self._socket.send(data[sent : sent + _TLS_RECORD])
        except OSError, ValueError:
            clear_tls_errors()  # this thread writes to other connections too
        return sent

    def flush(self) -> None:
        """Send what `send_nowait` left over, blocking. Raises like `send`."""
        if self._unsent:
            self.send(())

    def _retry_send[Data](self, send: Callable[[Data], int], data: Data) -> int:
        attempts = self._send_attempts
        while True:
            try:
                return send(data)
            except TimeoutError as error:
                attempts -= 1
                if not attempts or self._send_interrupted or error.errno is not None:  # with an errno, TCP has given up
                    raise

    def _send_plain(self, buffers: Sequence[Buffer]) -> None:
        pending = [view for view in (memoryview(buffer) for buffer in buffers) if view.nbytes]
        while pending:
            sent = self._retry_send(self._socket.sendmsg, pending[:_IOV_MAX])
            self.sent_bytes += sent
            done = 0
            while done < len(pending) and sent >= pending[done].nbytes:
                sent -= pending[done].nbytes
                done += 1
            del pending[:done]
            if sent:
                pending[0] = pending[0].cast("B")[sent:]

    def _send_tls(self, buffers: Sequence[Buffer]) -> None:
        joined = bytearray()
        for buffer in buffers:
            view = memoryview(buffer)
            if view.nbytes > _TLS_RECORD:
                self._send_tls_view(joined)
                joined = bytearray()
                self._send_tls_view(view)
            else:
                joined += view
                if len(joined) >= _CHUNK:
                    self._send_tls_view(joined)
                    joined = bytearray()
        self._send_tls_view(joined)

    def _send_tls_view(self, buffer: Buffer) -> None:
        view = memoryview(buffer).cast("B")
        if len(view) > _TLS_RECORD:
            self._send_tls_records(view)
            return
        while view:
            sent = self._retry_send(self._socket.send, view)
            self.sent_bytes += sent
            view = view[sent:]

    def _send_tls_records(self, view: memoryview) -> None:
        """Send many TLS records, with one turn at the GIL for all that the socket takes at once.

        The socket's own timeout would limit the whole call, and not the time without progress. Without the cork, each
        record would be sent, and wake the client, by itself.
        """
        timeout = self._socket.gettimeout()
        self._socket.settimeout(0)
        self._cork(True)
        try:
            while view:
                try:
                    sent = self._socket.send(view)
                except ssl.SSLWantWriteError:  # OpenSSL remembers how far it got, and needs the same bytes again
                    self._retry_send(partial(self._wait_for, select.POLLOUT), timeout)
                except ssl.SSLWantReadError:
                    self._retry_send(partial(self._wait_for, select.POLLIN), timeout)
                else:
                    self.sent_bytes += sent
                    view = view[sent:]
        finally:
            self._socket.settimeout(timeout)
            self._cork(False)

    def _wait_for(self, event: int, timeout: float | None) -> int:
        """Wait for a poll(2) event on the socket, and return the events that occurred. Raises TimeoutError."""
        poll = select.poll()
        poll.register(self._socket, event)
        ready = poll.poll(None if timeout is None else min(timeout * 1000, _MAX_POLL_MS))
        if not ready:
            raise TimeoutError
        return ready[0][1]

    def _cork(self, on: bool) -> None:
        if self._socket.family != socket.AF_UNIX:
            self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_CORK, on)

    def send_packet(self, payload: Buffer) -> None:
        """Frame `payload` (split at 16 MiB - 1) with the next sequence numbers, and send it."""
        self.send_packets((payload,))

    def send_packets(self, payloads: Sequence[Buffer]) -> None:
        """Frame several payloads, such as a result set, and send them together."""
        out: list[Buffer] = []
        for payload in payloads:
            buffers, self.sequence = frame(payload, self.sequence)
            out += buffers
        self.send(out if len(out) <= 2 else [b"".join(out)])

    # -- receiving -----------------------------------------------------------------------------------------------------

    def recv_packet(self, limit: int | Callable[[int], int], *, new_command: bool = False) -> bytes:
        """Return the next packet's payload, reassembled if split, of at most `limit` bytes (see `PacketAssembler`).

        With `new_command` the sequence restarts at 0; otherwise, as in the handshake, it continues. Raises
        `DisconnectedError`, `PeerTimeoutError` or `ProtocolError` (too large, or out of order).
        """
        assembler = PacketAssembler(limit, 0 if new_command else self.sequence)
        try:
            while True:
                payload = assembler.feed(self._recv(min(assembler.wanted, _CHUNK)))
                compressed = 0 if self.compression is None else self.compression.buffered
                self._on_buffered(assembler.buffered + len(self._inflated) + compressed)
                if payload is not None:
                    return payload
        finally:
            self.sequence = assembler.sequence  # also on failure: the error packet needs the next number

    def _recv(self, size: int) -> bytes:
        """Receive between 1 and `size` bytes."""
        if self.compression is None:
            return self._recv_plain(size)
        while not self._inflated:
            chunk = self.compression.inflate() or self.compression.inflate(self._recv_plain(_CHUNK))
            self._inflated = memoryview(chunk)
        data = self._inflated[:size]
        self._inflated = self._inflated[size:]
        if not self._inflated:
            self._inflated = memoryview(b"")  # an empty slice would keep the whole frame in memory
        return bytes(data)

    def _recv_plain(self, size: int) -> bytes:
        self._apply_deadline()
        try:
            data = self._socket.recv(size)
        except TimeoutError:
            raise PeerTimeoutError("timeout reading from the client") from None
        except (OSError, ValueError) as exc:
            raise DisconnectedError(str(exc)) from exc
        if not data:
            raise DisconnectedError("the peer closed the connection")
        return data

    def recv_pending(self) -> Iterator[bytes]:
        """Yield the input that has arrived during a dump, without waiting. EOF raises `DisconnectedError`."""
        try:
            self._socket.settimeout(0)
            while True:
                data = self._socket.recv(_CHUNK)
                if not data:
                    raise DisconnectedError("the client closed the connection")
                if self.compression is None:
                    yield data
                    continue
                chunk = self.compression.inflate_during_dump(data)
                while chunk:
                    yield chunk
                    chunk = self.compression.inflate_during_dump()
        except BlockingIOError, ssl.SSLWantReadError, ssl.SSLWantWriteError:
            return
        except (OSError, ValueError) as exc:
            raise DisconnectedError(str(exc)) from exc
        finally:
            if self._socket.fileno() >= 0:
                self._socket.settimeout(self._timeout)

    # -- lifecycle -----------------------------------------------------------------------------------------------------

    def pause(self, seconds: float) -> None:
        """Sleep for `seconds`. Raises `DisconnectedError` as soon as the peer leaves or `abort` is called."""
        poll = select.poll()
        poll.register(self._socket, select.POLLRDHUP)
        if poll.poll(seconds * 1000):
            raise DisconnectedError("the connection closed while the client was waiting")

    def start_tls(self, context: ssl.SSLContext) -> None:
        """Perform the server side of the TLS handshake, after an SSLRequest."""
        self._apply_deadline()
        self._partial_write = True  # nothing can be sent until the handshake completes
        clear_tls_errors()  # of an earlier connection of this thread
        try:
            # Store the wrapped socket before the handshake, which may be slow: `abort` needs the current socket.
            self._socket = self._tls = context.wrap_socket(
                self._socket, server_side=True, do_handshake_on_connect=False
            )
            if self._aborted:
                raise DisconnectedError("the connection was aborted")
            self._tls.do_handshake()
        except TimeoutError:
            raise PeerTimeoutError("timeout during the TLS handshake") from None
        except (OSError, ValueError) as exc:
            raise DisconnectedError(f"TLS handshake failed: {exc}") from exc
        self._partial_write = False

    def reset_compressed_sequence(self) -> None:
        if self.compression is not None:
            self.compression.sequence = 0

    def abort(self) -> None:
        """Abort the connection from any thread. The thread that uses the channel gets `DisconnectedError`."""
        self._aborted = True
        with contextlib.suppress(OSError):  # it is closed already
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def close(self) -> None:
        """Close the connection. May be called twice."""
        if self._tls is not None and self._tls.fileno() >= 0:
            try:
                self._tls.settimeout(0)
                self._tls.unwrap()  # sends close_notify without waiting for the reply
            except OSError, ValueError:
                pass  # the peer is gone or has not replied; close anyway
        self._socket.close()

    def close_after_error(self) -> None:
        """Drain input and close, so that the peer can read the last packet. Unread input would cause a TCP reset."""
        try:
            socket.socket.shutdown(self._socket, socket.SHUT_WR)
            socket.socket.settimeout(self._socket, _LINGER_SECONDS)
            deadline = time.monotonic() + _LINGER_SECONDS
            drained = 0
            while drained < _LINGER_BYTES and time.monotonic() < deadline:
                data = socket.socket.recv(self._socket, _CHUNK)
                if not data:
                    break
                drained += len(data)
        except OSError, ValueError:
            pass  # any error here means that the peer has left
        self._socket.close()
