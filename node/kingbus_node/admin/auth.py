"""Access control for the admin API: the bearer tokens, and protection against cross-site requests.

1. Each route names the `Access` that it needs, by default that of the admin token. Without a token, the configuration
   only allows listening on a loopback address. Root and the node's own user are then administrators, since they can
   read its files anyway, and other users may only look. The checks for load balancers ignore the token: its rotation
   must not shut applications out.
2. The token files are reloaded when they change, so rotating a token needs no restart. Meanwhile the old and the new
   token are valid (see `util.rotating`).
3. Any site open in a browser on this machine can reach loopback. Requests that change state are therefore refused if
   the browser marks them as cross-site (``Sec-Fetch-Site``, ``Origin``).
4. With DNS rebinding, a site's own name resolves to loopback and counts as same-site. Without a token, ``Host`` must
   therefore be an IP address, ``localhost`` or the name in ``admin.advertise``.
"""

import asyncio
import hmac
import logging
import os
from collections.abc import Iterable
from enum import IntEnum
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from aiohttp import web

from kingbus_node.admin.local_user import owner_of
from kingbus_node.admin.problems import problem
from kingbus_node.config.schema import AdminSettings
from kingbus_node.util.addresses import is_ip_address
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.problems import Message
from kingbus_node.util.tokens import TokenError, TokenFile, read_only_tokens

logger = logging.getLogger(__name__)

_READ_ONLY: Final = (
    "the read-only token allows no commands, and no access to the contents of binlogs: use the admin token"
)
_OTHER_USER: Final = (
    "without a token this node takes commands, and shows the contents of binlogs, only for its own user and root: run "
    "this as one of those, or set admin.token_file"
)
_UNKNOWN_NAME = (
    "without a token this node only accepts an IP address, localhost or the name in admin.advertise as Host: use one "
    "of these, or set admin.token_file"
)


class Access(IntEnum):
    """What a route needs, or what a client is granted. Each level includes the lower ones."""

    PUBLIC = 0
    READ = 1
    ADMIN = 2


class AccessControl:
    """Decides which requests a node accepts."""

    def __init__(self, settings: AdminSettings) -> None:
        self.admin_token = None if settings.token_file is None else TokenFile(settings.token_file)
        self._read_token_file = settings.read_token_file
        self._advertised = (settings.advertise or "").partition("://")[2]
        self._logged_error = ""

    def reload(self, settings: AdminSettings) -> None:
        """Take over the settings that need no restart. Any thread may call this."""
        self._read_token_file = settings.read_token_file

    async def granted(self, request: web.Request, needed: Access) -> Access:
        """Return the access that the request's token grants. Raises CommandRejected if the admin token is unusable."""
        if self.admin_token is None:
            return Access.ADMIN if needed is Access.ADMIN and await _is_own_user(request) else Access.READ
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        if scheme.lower() != "bearer":
            return Access.PUBLIC
        return await asyncio.to_thread(self.access_of, token.strip())

    def access_of(self, token: str) -> Access:
        """Like `granted`, for a token. This reads the tokens' files, so it may block."""
        try:
            if self.admin_token is not None and _is_among(token, self.admin_token.accepted()):
                return Access.ADMIN
        except TokenError as error:
            raise CommandRejected(Message(error), Rejection.UNAVAILABLE) from error
        return Access.READ if _is_among(token, self._read_only_tokens()) else Access.PUBLIC

    def refusal(self, request: web.Request, needed: Access, granted: Access) -> web.Response | None:
        """Return the error response for a forbidden request, or None."""
        if request.method not in ("GET", "HEAD") and _is_cross_site(request):
            return problem(HTTPStatus.FORBIDDEN, "cross-site requests may not change anything")
        if needed is Access.PUBLIC:
            return None
        if self.admin_token is None and not _is_trusted_host(request, self._advertised):
            return problem(HTTPStatus.FORBIDDEN, _UNKNOWN_NAME)
        if granted >= needed:
            return None
        if granted is Access.READ:
            return problem(HTTPStatus.FORBIDDEN, _OTHER_USER if self.admin_token is None else _READ_ONLY)
        response = problem(HTTPStatus.UNAUTHORIZED, "expected the header Authorization: Bearer <token>")
        response.headers["WWW-Authenticate"] = 'Bearer realm="kingbus"'
        return response

    def _read_only_tokens(self) -> list[str]:
        path = self._read_token_file
        try:
            tokens = [] if path is None else read_only_tokens(path)
        except TokenError as error:
            if str(error) != self._logged_error:  # any client can get here, so it must not fill the log
                logger.error("no read-only token is accepted: %s", error)
            self._logged_error = str(error)
            return []
        self._logged_error = ""
        return tokens


async def _is_own_user(request: web.Request) -> bool:
    client, server = (request.get_extra_info(name) for name in ("peername", "sockname"))
    return bool(client and server) and await asyncio.to_thread(owner_of, client[:2], server[:2]) in (0, os.geteuid())


def _is_among(token: str, accepted: Iterable[str]) -> bool:
    # compare_digest takes constant time. It refuses non-ASCII text, so compare bytes.
    sent = token.encode(errors="surrogateescape")
    return any(hmac.compare_digest(sent, expected.encode()) for expected in accepted)


def _is_trusted_host(request: web.Request, advertised: str) -> bool:
    given = request.headers.get("Host")
    if given is None:
        return True  # HTTP/1.0, which browsers do not use
    if given.lower() == advertised.lower():
        return True
    try:
        host = urlsplit(f"//{given}").hostname or ""
    except ValueError:
        return False
    return host == "localhost" or host.endswith(".localhost") or is_ip_address(host)


def _is_cross_site(request: web.Request) -> bool:
    if request.headers.get("Sec-Fetch-Site", "none") not in ("none", "same-origin"):
        return True
    origin = request.headers.get("Origin")
    try:
        return origin is not None and urlsplit(origin).netloc != request.headers.get("Host")
    except ValueError:
        return True
