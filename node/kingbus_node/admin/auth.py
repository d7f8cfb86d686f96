"""Access control for the admin API: the bearer token, and protection against cross-site requests.

1. Everything under ``/v1`` shows user names or addresses, or changes state, so it needs the token if one is configured.
   Without a token, the configuration only allows listening on a loopback address. The exception is the yes or no
   for load balancers, which ignores the token: its rotation must not shut applications out.
2. The token file is reloaded when it changes, so rotating the token needs no restart. Meanwhile the old and the new
   token are valid (see `util.rotating`).
3. Any site open in a browser on this machine can reach loopback. Requests that change state are therefore refused if
   the browser marks them as cross-site (``Sec-Fetch-Site``, ``Origin``).
4. With DNS rebinding, a site's own name resolves to loopback and counts as same-site. Without a token, ``Host`` must
   therefore be an IP address, ``localhost`` or the name in ``admin.advertise``.
"""

from __future__ import annotations

import hmac
import re
from http import HTTPStatus
from urllib.parse import urlsplit

from aiohttp import web

from kingbus_node.admin.problems import problem
from kingbus_node.util.addresses import is_ip_address
from kingbus_node.util.tokens import TokenError, TokenFile

_PROTECTED = "/v1/"
_PRIMARY_CHECK = re.compile(r"/v1/source/primary/[^/]+")

_UNKNOWN_NAME = (
    "without a token this node only accepts an IP address, localhost or the name in admin.advertise as Host: use one "
    "of these, or set admin.token_file"
)


def needs_token(path: str) -> bool:
    return path.startswith(_PROTECTED) and not _PRIMARY_CHECK.fullmatch(path)


def check_access(request: web.Request, token: TokenFile | None, advertised: str = "") -> web.Response | None:
    """Return the error response for a forbidden request, or None. `advertised` is HOST:PORT of ``admin.advertise``."""
    if request.method not in ("GET", "HEAD") and _is_cross_site(request):
        return problem(HTTPStatus.FORBIDDEN, "cross-site requests may not change anything")
    if not needs_token(request.path):
        return None
    if token is None:
        return None if _is_trusted_host(request, advertised) else problem(HTTPStatus.FORBIDDEN, _UNKNOWN_NAME)
    scheme, _, given = request.headers.get("Authorization", "").partition(" ")
    sent = given.strip().encode(errors="surrogateescape")
    try:
        # compare_digest takes constant time. It refuses non-ASCII text, so compare bytes.
        is_valid = any(hmac.compare_digest(sent, expected.encode()) for expected in token.accepted())
    except TokenError as error:
        return problem(HTTPStatus.SERVICE_UNAVAILABLE, str(error))
    if scheme.lower() == "bearer" and is_valid:
        return None
    response = problem(HTTPStatus.UNAUTHORIZED, "expected the header Authorization: Bearer <token>")
    response.headers["WWW-Authenticate"] = 'Bearer realm="kingbus"'
    return response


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
    return origin is not None and urlsplit(origin).netloc != request.host
