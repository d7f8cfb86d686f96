"""Writes the audit lines of HTTP requests: see `util.audit`."""

import asyncio
from collections import Counter
from typing import Final
from urllib.parse import unquote

from aiohttp import web

from kingbus_node.admin.openapi import Route
from kingbus_node.admin.peers import HOP
from kingbus_node.admin.problems import Handler, error_middleware
from kingbus_node.api.connection import COMMAND_HEADER, USER_HEADER
from kingbus_node.util import audit
from kingbus_node.util.audit import AuditEntry, client_text

WINDOW_SECONDS: Final = 60.0
LINES_PER_CLIENT: Final = 10
LINES_IN_ALL: Final = 100


async def run_audited(request: web.Request, route: Route, handler: Handler) -> web.StreamResponse:
    """Run an authorized request, and write its audit line."""
    entry = _entry(request, route)
    entry.add_arguments(request.match_info)
    parameters = [*(route.query or ()), *(route.former_query or ())]
    entry.add_arguments({name: request.query.get(name) for name in parameters})
    with audit.audited(entry):
        response = await error_middleware(request, handler)
        is_disconnected = request.transport is None or request.transport.is_closing()
        is_cut_short = route.is_streamed and is_disconnected and not response.body_length  # which is set at the end
        if not is_cut_short:
            entry.set_status(response.status)
        return response


class RefusalLog:
    """Writes the audit lines of refused requests. Anyone can cause those, so each minute has a limited number of lines,
    and one more that counts the rest. It runs in the server's event loop.
    """

    def __init__(self) -> None:
        self._written: Counter[str | None] = Counter()  # by the client's address
        self._suppressed = 0

    def add(self, request: web.Request, route: Route | None, status: int) -> None:
        if not self._written:
            asyncio.get_running_loop().call_later(WINDOW_SECONDS, self.end_window)
        if self._written[request.remote] >= LINES_PER_CLIENT or self._written.total() >= LINES_IN_ALL:
            self._suppressed += 1
            return
        self._written[request.remote] += 1
        entry = _entry(request, route)
        entry.set_status(status)
        entry.write()

    def end_window(self) -> None:
        if self._suppressed:
            fields = {"result": audit.Result.DENIED.value, "suppressed": self._suppressed}
            audit.logger.info("further requests were denied", extra=fields)
        self._suppressed = 0
        self._written.clear()


def _entry(request: web.Request, route: Route | None) -> AuditEntry:
    path = "(unknown path)" if route is None else route.path
    return AuditEntry(
        action=client_text(f"{request.method} {path}"),
        client=(request.remote or "unknown").removeprefix("::ffff:"),  # an IPv4 client of an IPv6 socket
        user=client_text(unquote(request.headers.get(USER_HEADER, ""))),
        via=client_text(request.headers.get(HOP, "")),
        command=client_text(unquote(request.headers.get(COMMAND_HEADER, ""))),
    )
