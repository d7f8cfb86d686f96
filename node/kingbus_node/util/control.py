"""The channel between the core process and a child. A message is a call of a method in the other process.

The sender names the method by its class or protocol, as in ``notify(ConnectionTable.close, conn_id)``, so the type
checker sees the arguments and the result. Each packet starts with a byte that says whether more of its message follow.

Messages are pickled. The channel is no security boundary: both ends are of one release and run as one user, with the
same files. Nothing else can reach the socket pair, and a client's input crosses it only as strings and numbers.
"""

import array
import contextlib
import itertools
import logging
import pickle
import queue
import socket
import threading
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Concatenate, Final, NamedTuple, cast

logger = logging.getLogger(__name__)

_MAX_PACKET: Final = 128 * 1024  # fits in a socket's default buffer
_LAST: Final = b"\0"
_MORE: Final = b"\1"
_FD_SIZE: Final = array.array("i").itemsize


class ControlClosedError(Exception):
    """The other process has exited or closed the channel."""


class CallError(Exception):
    """A call failed. A method may raise it to give the caller a `code` of their own choice."""

    def __init__(self, message: str, code: int = 0) -> None:
        super().__init__(message)
        self.code = code


class NoReplyError(CallError):
    """The other process did not reply in time. The method may still run."""


class _Call(NamedTuple):
    number: int  # 0 if the caller wants no reply
    service: str
    method: str
    args: tuple[object, ...]
    kwargs: dict[str, object]


class _Reply(NamedTuple):
    number: int
    result: object = None
    error: tuple[str, int] | None = None  # the arguments of a `CallError`


class ControlSocket:
    """One end of the channel. Thread-safe. A non-blocking end queues what does not fit, until `flush`."""

    def __init__(self, sock: socket.socket, peer: str) -> None:
        """`peer` names the kind of process at the other end, for messages."""
        self._socket = sock
        self._peer = f"The node's {peer} process"
        self._services: dict[str, object] = {}
        self._errors: tuple[type[Exception], ...] = ()
        self._instant: set[str] = set()
        self._send_lock = threading.Lock()
        self._queue: deque[tuple[bytes, socket.socket | None]] = deque()
        self._receive_lock = threading.Lock()
        self._parts: list[bytes] = []
        self._numbers = itertools.count(1)
        self._waiting: dict[int, queue.SimpleQueue[_Reply]] = {}

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def queued(self) -> int:
        """The number of packets that wait for buffer space."""
        return len(self._queue)

    def serve(
        self, services: Mapping[type, object], errors: tuple[type[Exception], ...] = (), instant: Iterable[type] = ()
    ) -> None:
        """Add objects that the other end may call, by their class or protocol. Their methods may raise `CallError`
        or `errors`; any other exception is logged as a bug.

        The `instant` services never block, so a `call` of them needs no thread, and works at the thread limit.
        """
        self._instant = {kind.__name__ for kind in instant}
        self._services |= {kind.__name__: service for kind, service in services.items()}
        self._errors = errors

    # -- sending

    def notify[**P](self, method: Callable[Concatenate[Any, P], object], /, *args: P.args, **kwargs: P.kwargs) -> None:
        """Have the other process run `method` in its receiving thread, in order; nothing happens if it has exited.

        A socket as the last argument is handed over, and closed here. It arrives as None if no descriptor is free.
        """
        passed = args[-1] if args and isinstance(args[-1], socket.socket) else None
        service, name = method.__qualname__.split(".")
        self._send(_Call(0, service, name, args if passed is None else (*args[:-1], None), kwargs), passed)

    def call[**P, R](
        self, seconds: float, method: Callable[Concatenate[Any, P], R], /, *args: P.args, **kwargs: P.kwargs
    ) -> R:
        """Have the other process run `method`, and return its result. Raises `CallError`."""
        number = next(self._numbers)
        (service, name) = method.__qualname__.split(".")
        replies = self._waiting[number] = queue.SimpleQueue()
        try:
            self._send(_Call(number, service, name, args, kwargs))
            reply = replies.get(timeout=max(seconds, 0))
        except queue.Empty:
            raise NoReplyError(f"{self._peer} did not answer within {seconds:g} s") from None
        finally:
            del self._waiting[number]
        if reply.error is not None:
            raise CallError(*reply.error)
        return cast("R", reply.result)

    def heartbeat(self) -> None:
        """Send a message that means nothing, except that this process is alive."""
        self._send(None)

    def _send(self, message: _Call | _Reply | None, passed: socket.socket | None = None) -> None:
        data = pickle.dumps(message)
        *begin, end = range(0, len(data), _MAX_PACKET - 1)
        with self._send_lock:
            self._queue.extend((_MORE + data[at : at + _MAX_PACKET - 1], None) for at in begin)
            self._queue.append((_LAST + data[end:], passed))
        self.flush()

    def flush(self) -> None:
        """Send queued packets until the socket's buffer is full. After an error, drop them and end the channel."""
        with self._send_lock:
            while self._queue:
                data, passed = self._queue[0]
                ancillary = []
                if passed is not None:
                    ancillary = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", [passed.fileno()]))]
                try:
                    self._socket.sendmsg([data], ancillary)
                except BlockingIOError:
                    return
                except OSError:
                    self.shutdown()
                self._queue.popleft()
                if passed is not None:
                    passed.close()

    # -- receiving

    def receive(self) -> bool:
        """Read one packet, and handle the message that it completes. Return False if a non-blocking end has nothing
        to read. Raises `ControlClosedError` at EOF.
        """
        with self._receive_lock:
            try:
                data, ancillary, _, _ = self._socket.recvmsg(
                    _MAX_PACKET, socket.CMSG_SPACE(_FD_SIZE), socket.MSG_CMSG_CLOEXEC
                )
            except BlockingIOError:
                return False
            except OSError as error:
                raise ControlClosedError(str(error)) from error
            if not data:
                raise ControlClosedError("the other process has closed the connection")
            self._parts.append(data[1:])
            if data[:1] == _LAST:
                whole = b"".join(self._parts)
                self._parts = []
                passed = [socket.socket(fileno=fd) for _, _, content in ancillary for fd in array.array("i", content)]
                self._handle(pickle.loads(whole), passed)  # noqa: S301 - see the module's docstring
            return True

    def _handle(self, message: _Call | _Reply | None, passed: list[socket.socket]) -> None:
        match message:
            case _Reply(number) if (replies := self._waiting.get(number)) is not None:
                replies.put(message)
            case _Call(number, service) if not number or service in self._instant:
                self._run(message._replace(args=(*message.args[:-1], *passed)) if passed else message)
            case _Call(number, _, method):
                try:
                    threading.Thread(target=self._run, args=(message,), name=method, daemon=True).start()
                except RuntimeError as error:  # thread limit: fail the call, not the process
                    logger.warning("cannot run %s for another process: %s", method, error)
                    self._send(_Reply(number, error=(str(error), 0)))

    def _run(self, call: _Call) -> None:
        try:
            reply = _Reply(call.number, getattr(self._services[call.service], call.method)(*call.args, **call.kwargs))
        except CallError as error:
            reply = _Reply(call.number, error=(str(error), error.code))
        except self._errors as error:
            reply = _Reply(call.number, error=(str(error), 0))
        except Exception as error:  # the receiving thread must survive: it also watches the other process
            logger.exception("unexpected error in %s.%s", call.service, call.method)
            reply = _Reply(call.number, error=(repr(error), 0))
        if call.number:
            self._send(reply)

    def shutdown(self) -> None:
        """Shut the socket down, so that receivers at both ends see EOF."""
        with contextlib.suppress(OSError):
            self._socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """Close this end and the sockets that were not sent, and fail the calls that wait for a reply."""
        with self._receive_lock, self._send_lock:
            self._socket.close()
        self.flush()
        for number, replies in self._waiting.copy().items():
            replies.put(_Reply(number, error=(f"{self._peer} has exited", 0)))
