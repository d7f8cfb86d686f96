"""An HTTP proxy in front of an object store, which records requests and injects faults."""

from __future__ import annotations

import contextlib
import http.client
import threading
from collections.abc import Callable
from enum import StrEnum
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import NamedTuple

_LATE = 1.5
_HOP = ("connection", "content-length", "transfer-encoding")


class Fate(StrEnum):
    """The fault to inject into a request."""

    PASSES = "passes"
    LOST = "request lost"
    UNANSWERED = "answer lost"
    CUT = "answer cut"
    LATE = "late"
    HANGS = "hangs"
    CONFLICT = "409"
    THROTTLED = "503"
    FULL = "507"
    OVERWRITES = "condition ignored"
    COLD = "403"


_REFUSALS = {
    Fate.CONFLICT: "ConditionalRequestConflict",
    Fate.THROTTLED: "SlowDown",
    Fate.FULL: "StorageFull",
    Fate.COLD: "InvalidObjectState",
}


class Request(NamedTuple):
    """A request that the store has answered. `size` is the length of the response body."""

    method: str
    path: str
    status: int
    size: int


class Gate:
    """A proxy on `port`.

    `fate` chooses the fault for each request from its HTTP method. `on_response` is called for each response of the store,
    before the client gets it.
    """

    def __init__(self, target: int) -> None:
        self.fate: Callable[[str], Fate] = lambda _: Fate.PASSES
        self.on_response: Callable[[Request], object] = lambda _: None
        self.requests: list[Request] = []
        self.cold: set[str] = set()
        """Paths of objects that are listed but cannot be read, as in S3 Glacier."""
        self._target = target
        self._healed = threading.Event()
        # SeaweedFS 4.09 may accept both of two simultaneous conditional PUTs; S3 does not
        self._uploading = threading.Lock()
        gate = self

        class Handler(BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                with contextlib.suppress(OSError, http.client.HTTPException):  # the client was killed
                    gate._handle(self)

            do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815

            def log_message(self, *_: object, **__: object) -> None:
                """Log nothing."""

        self._server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self.port = self._server.server_port
        threading.Thread(target=self._server.serve_forever, daemon=True).start()

    def heal(self) -> None:
        """Stop injecting faults, and release the requests that hang."""
        self.fate = lambda _: Fate.PASSES
        healed, self._healed = self._healed, threading.Event()
        healed.set()

    def close(self) -> None:
        self.heal()
        self._server.shutdown()
        self._server.server_close()

    def _handle(self, handler: BaseHTTPRequestHandler) -> None:
        length, healed = int(handler.headers.get("Content-Length", 0)), self._healed
        body, fate = handler.rfile.read(length), self.fate(handler.command)
        if handler.command == "GET" and handler.path in self.cold:
            fate = Fate.COLD
        if fate is Fate.LOST or len(body) < length:
            return
        if fate in (Fate.LATE, Fate.HANGS):
            healed.wait(_LATE if fate is Fate.LATE else None)
        headers: list[tuple[str, str]] = []
        if fate in _REFUSALS:
            status, data = int(fate), f"<Error><Code>{_REFUSALS[fate]}</Code></Error>".encode()
        else:
            lock = self._uploading if handler.command == "PUT" else contextlib.nullcontext()
            with lock, contextlib.closing(http.client.HTTPConnection("127.0.0.1", self._target, timeout=120)) as store:
                store.request(handler.command, handler.path, body, dict(handler.headers))
                response = store.getresponse()
                status, headers, data = response.status, response.getheaders(), response.read()
            self.requests.append(request := Request(handler.command, handler.path, status, len(data)))
            self.on_response(request)
        if fate is Fate.UNANSWERED:
            return
        if fate is Fate.OVERWRITES and status == HTTPStatus.PRECONDITION_FAILED:
            status, headers, data = HTTPStatus.OK, [("ETag", '"0"')], b""
        handler.send_response_only(status)
        for name, value in [
            *(header for header in headers if header[0].lower() not in _HOP),
            ("Content-Length", len(data)),
        ]:
            handler.send_header(name, str(value))
        handler.end_headers()
        handler.wfile.write(data[: len(data) // 2] if fate is Fate.CUT else data)
