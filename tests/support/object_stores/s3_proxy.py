"""An HTTP proxy in front of an object store, which records requests and injects faults."""

import contextlib
import http.client
import threading
from collections.abc import Callable
from enum import StrEnum
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

_DELAY = 1.5
_HOP = ("connection", "content-length", "transfer-encoding")


class Fault(StrEnum):
    """The fault to inject into a request."""

    NONE = "passes"
    REQUEST_LOST = "request lost"
    RESPONSE_LOST = "answer lost"
    RESPONSE_CUT = "answer cut"
    DELAYED = "late"
    HANGS = "hangs"
    CONFLICT = "409"
    THROTTLED = "503"
    FULL = "507"
    OVERWRITES = "condition ignored"
    COLD = "403"


_REFUSALS = {
    Fault.CONFLICT: "ConditionalRequestConflict",
    Fault.THROTTLED: "SlowDown",
    Fault.FULL: "StorageFull",
    Fault.COLD: "InvalidObjectState",
}


class Request(NamedTuple):
    """A request that the store has answered. `size` is the length of the response body."""

    method: str
    path: str
    status: int
    size: int


class S3Proxy:
    """A proxy on `port`.

    `choose_fault` chooses the fault for each request from its HTTP method. `on_response` is called for each response of
    the store, before the client gets it.
    """

    def __init__(self, target: int) -> None:
        self.choose_fault: Callable[[str], Fault] = lambda _: Fault.NONE
        self.on_response: Callable[[Request], object] = lambda _: None
        self.requests: list[Request] = []
        self.cold: set[str] = set()
        """Paths of objects that are listed but cannot be read, as in S3 Glacier."""
        self._target = target
        self._healed = threading.Event()
        # SeaweedFS 4.09 may accept both of two simultaneous conditional PUTs; S3 does not
        self._uploading = threading.Lock()
        proxy = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                with contextlib.suppress(OSError, http.client.HTTPException):  # the client was killed
                    proxy._handle(self)

            do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815

            def log_message(self, *_: object, **__: object) -> None:
                """Log nothing."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def heal(self) -> None:
        """Stop injecting faults, and release the requests that hang."""
        self.choose_fault = lambda _: Fault.NONE
        healed, self._healed = self._healed, threading.Event()
        healed.set()

    def close(self) -> None:
        self.heal()
        self._server.shutdown()
        self._server.server_close()

    def _handle(self, handler: BaseHTTPRequestHandler) -> None:
        length, healed = int(handler.headers.get("Content-Length", 0)), self._healed
        body, fault = handler.rfile.read(length), self.choose_fault(handler.command)
        if handler.command == "GET" and handler.path in self.cold:
            fault = Fault.COLD
        if fault is Fault.REQUEST_LOST or len(body) < length:
            return
        if fault in (Fault.DELAYED, Fault.HANGS):
            healed.wait(_DELAY if fault is Fault.DELAYED else None)
        headers: list[tuple[str, str]] = []
        if fault in _REFUSALS:
            status, data = int(fault), f"<Error><Code>{_REFUSALS[fault]}</Code></Error>".encode()
        else:
            lock = self._uploading if handler.command == "PUT" else contextlib.nullcontext()
            with lock, contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._target, timeout=120)) as store:
                store.request(handler.command, handler.path, body, dict(handler.headers))
                response = store.getresponse()
                status, headers, data = response.status, response.getheaders(), response.read()
            self.requests.append(request := Request(handler.command, handler.path, status, len(data)))
            self.on_response(request)
        if fault is Fault.RESPONSE_LOST:
            return
        if fault is Fault.OVERWRITES and status == HTTPStatus.PRECONDITION_FAILED:
            status, headers, data = HTTPStatus.OK, [("ETag", '"0"')], b""
        handler.send_response_only(status)
        for name, value in [
            *(header for header in headers if header[0].lower() not in _HOP),
            ("Content-Length", len(data)),
        ]:
            handler.send_header(name, str(value))
        handler.end_headers()
        handler.wfile.write(data[: len(data) // 2] if fault is Fault.RESPONSE_CUT else data)
