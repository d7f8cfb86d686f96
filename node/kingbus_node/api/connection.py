"""HTTP requests to the admin API of a cluster's nodes. `client` has the routes and their types.

It uses no proxy and follows no redirect, so the token is sent only to the given addresses.
"""

import contextlib
import functools
import getpass
import http.client
import json
import os
import socket
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextvars import ContextVar
from http import HTTPStatus
from pathlib import Path
from typing import Final, Self
from urllib.parse import quote

from kingbus_node.api.problem_parts import decode_problem
from kingbus_node.api.typed_messages import ACCEPT, decode_messages
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.pem import client_context
from kingbus_node.util.problems import AnyCause, Message, Problem, ProblemError, Text
from kingbus_node.util.tls_errors import clear_tls_errors
from kingbus_node.util.tokens import authorization, clean_token, read_token

DEFAULT_URL: Final = "http://127.0.0.1:8080"
USER_HEADER: Final = "X-Kingbus-User"
"""Names the client's user for the audit lines, in percent-encoded UTF-8. A node cannot verify it."""
COMMAND_HEADER: Final = "X-Kingbus-Command"
"""Names the command that the client is running, without its arguments, in the same way."""
COMMAND_NAME: Final[ContextVar[str]] = ContextVar("command_name", default="")
"""The value of that header for new connections, such as ``users add``. The CLI sets it."""

_CONNECT_TIMEOUT: Final = 3.0  # while there is another node left to try
_MAX_USER: Final = 200  # characters; a node refuses a long header
_STALE: Final = "Kingbus-Stale"  # see `admin.server.STALE_HEADER`


class AdminError(ProblemError):
    """A request has failed. The message is for users.

    If a node has responded with an error, the problem's summary is that node's URL, and its cause is the node's own
    problem. For a rejected command, both have the code that the node has sent.
    """


class NoResponseError(AdminError):
    """No node responded, or one sent a 5xx status. No other client error says anything about the cluster's health."""


class RefusedError(AdminError):
    """A node responded with the HTTP status `status`, which is below 500."""

    def __init__(self, summary: Text, status: int, *, code: str = "", cause: AnyCause = "", advice: Text = "") -> None:
        super().__init__(summary, code=code, cause=cause, advice=advice)
        self.status = status


class AccessDeniedError(RefusedError):
    """The token is wrong, or does not allow the request. This says nothing about the subject of the request."""


def reported_user() -> str:
    """Return the name that the nodes' audit lines give this process's user."""
    if name := os.environ.get("KINGBUS_USER"):
        return name
    try:
        login = getpass.getuser()
    except KeyError, OSError:  # a container may run under an id without a name
        login = str(os.getuid())
    return f"{login}@{socket.gethostname()}"


class Display:
    """The user's view of requests. This one shows nothing."""

    def waiting(self, url: str) -> contextlib.AbstractContextManager[object]:  # noqa: ARG002
        """Show that a slow request is running."""
        return contextlib.nullcontext()

    def warn(self, text: Text) -> None:
        """Show a warning about a response."""


class AdminConnection:
    """Uses the first of `urls` that is reachable and has quorum contact, and stays with it. A command that may have
    arrived is never resent to another node. Methods raise AdminError.
    """

    def __init__(
        self,
        urls: Sequence[str],
        token_file: Path | None = None,
        ca_file: Path | None = None,
        timeout: float = 10.0,
        display: Display | None = None,
    ) -> None:
        self.command_name = COMMAND_NAME.get()
        self._display = display or Display()
        self._urls = [url.rstrip("/") for url in urls]
        self._token_file = token_file
        self._ca_file = ca_file
        self._timeout = timeout
        self._unreachable: dict[str, Exception] = {}
        self._stale_nodes: dict[str, Text] = {}
        self.stale: Text = ""
        """Why the last response may be out of date, or ''."""
        self.last_json: object = None
        """The last response as the node sent it, with the fields of its release."""

    @property
    def url(self) -> str:
        return self._urls[0]

    @property
    def skipped(self) -> Text:
        """The nodes that the last request skipped, with the reasons; empty if the first node responded."""
        errors = ", ".join(f"{url} ({error})" for url, error in self._unreachable.items())
        others = (Message(f"{url} may be out of date (", why, ")") for url, why in self._stale_nodes.items())
        return Message.join("; ", [*([f"no answer from {errors}"] if errors else []), *others])

    def at(
        self, url: str, token_file: Path | None = None, ca_file: Path | None = None, *, timeout: float | None = None
    ) -> Self:
        """Return a new client for one node, by default with this one's token and CA, which it reads again."""
        files = token_file or self._token_file, ca_file or self._ca_file
        other = type(self)([url], *files, timeout or self._timeout, self._display)
        other.command_name = self.command_name  # this may be another thread, which lacks `COMMAND_NAME`
        return other

    def use_first_node(self) -> None:
        """Use only the first node, for a command that concerns one node and not the cluster."""
        del self._urls[1:]

    def _get(self, path: str, seconds: float | None = None) -> object:
        """Return the parsed JSON response of ``GET path``. ``seconds`` is the timeout."""
        body = self._request("GET", path, seconds=seconds)
        try:
            self.last_json = decode_messages(json.loads(body))
        except ValueError as error:
            raise AdminError(f"{self.url}{path} did not return JSON: is this a Kingbus node?") from error
        if self.stale and not path.startswith("/v1/status"):  # the status reports this itself
            self._display.warn(self.stale)
        return self.last_json

    def _send(
        self, method: str, path: str, body: Mapping[str, object] | None = None, seconds: float | None = None
    ) -> object:
        """Send a command, and return its parsed JSON response or None. ``seconds`` is the timeout."""
        data = self._request(method, path, body, seconds)
        self.last_json = decode_messages(json.loads(data)) if data else None
        return self.last_json

    @contextlib.contextmanager
    def _stream(self, path: str, seconds: float | None = None) -> Iterator[Callable[[int], bytes]]:
        """Request ``GET path``, and yield a function that reads up to n bytes of the response, or b"" at its end."""
        with self._open("GET", path, None, seconds) as response:

            def read(count: int) -> bytes:
                with self._reading(path):
                    return response.read(count)

            yield read

    def _lines(self, method: str, path: str, seconds: float) -> Iterator[object]:
        """Yield the values of a JSON-lines response as they arrive. ``seconds`` is the timeout for each line."""
        with self._open(method, path, None, seconds) as response, self._reading(path):
            yield from map(json.loads, response)

    def _request(
        self, method: str, path: str, body: Mapping[str, object] | Path | None = None, seconds: float | None = None
    ) -> bytes:
        spinner = contextlib.nullcontext() if seconds is None else self._display.waiting(self.url)
        with spinner, self._open(method, path, body, seconds) as response, self._reading(path, NoResponseError):
            return response.read()

    @contextlib.contextmanager
    def _reading(self, path: str, failure: type[Exception] = AdminError) -> Iterator[None]:
        try:
            yield
        except (OSError, http.client.HTTPException) as error:
            raise failure(f"the response of {self.url}{path} was cut short: {error}") from error

    @contextlib.contextmanager
    def _open(
        self, method: str, path: str, body: Mapping[str, object] | Path | None, seconds: float | None
    ) -> Iterator[http.client.HTTPResponse]:
        headers = self._headers(body)
        self._unreachable = {}
        self._stale_nodes = {}
        self.stale = ""
        timeout = self._timeout if seconds is None else seconds
        nodes = len(self._urls)
        for attempt in range(nodes + 1):
            is_fallback = attempt == nodes  # no node is up to date, so use the first one that has responded
            has_untried_nodes = attempt < nodes - 1
            if is_fallback:
                self._stale_nodes.pop(self._prefer(next(iter(self._stale_nodes))))
            with contextlib.ExitStack() as opened:
                is_connected = False
                try:
                    connection, base = self._connection(_CONNECT_TIMEOUT if has_untried_nodes else self._timeout)
                    opened.enter_context(contextlib.closing(connection))
                    connection.connect()
                    is_connected = True
                    connection.sock.settimeout(timeout)
                    if isinstance(body, Path):
                        connection.request(method, base + path, opened.enter_context(body.open("rb")), headers)
                    else:
                        connection.request(method, base + path, None if body is None else json.dumps(body), headers)
                    response = opened.enter_context(connection.getresponse())
                except (OSError, http.client.HTTPException) as error:
                    self._unreachable[self.url] = error
                    has_other_nodes = not is_fallback and (has_untried_nodes or bool(self._stale_nodes))
                    command_may_have_arrived = is_connected and method != "GET"
                    if command_may_have_arrived or not has_other_nodes:
                        raise self._no_response_error() from error
                    self._turn_to_next_node()
                    continue
                if not is_fallback and self._skip_if_stale(method, response):
                    continue
                stale = _why_stale(response)
                self.stale = Message(f"{self.url} may be out of date: ", stale) if stale else ""
                if response.status >= 300:
                    raise self._error_of(response)
                yield response
                return

    def _headers(self, body: Mapping[str, object] | Path | None) -> dict[str, str]:
        headers = {"Accept": ACCEPT, "Connection": "close"}
        headers[USER_HEADER] = quote(reported_user()[:_MAX_USER], safe="@", errors="replace")
        if self.command_name:
            headers[COMMAND_HEADER] = quote(self.command_name)
        if isinstance(body, Path):
            headers |= {"Content-Type": "application/octet-stream", "Content-Length": str(body.stat().st_size)}
        elif body is not None:
            headers["Content-Type"] = "application/json"
        if self._token:
            headers["Authorization"] = authorization(self._token)
        return headers

    def _skip_if_stale(self, method: str, response: http.client.HTTPResponse) -> bool:
        """Turn to the next node if this one may be out of date and has changed nothing. Return True if so."""
        stale = _why_stale(response)
        can_resend = method == "GET" or response.status == HTTPStatus.SERVICE_UNAVAILABLE
        if not stale or not can_resend or len(self._urls) == 1:
            return False
        self._stale_nodes[self.url] = stale
        self._turn_to_next_node()
        return True

    def _turn_to_next_node(self) -> None:
        self._urls.append(self._urls.pop(0))

    def _error_of(self, response: http.client.HTTPResponse) -> AdminError:
        if response.status == HTTPStatus.UNAUTHORIZED:
            return AccessDeniedError(self.url, response.status, cause=self._unauthorized_message())
        problem = _problem_in(response)
        if response.status >= 500:
            return NoResponseError(self.url, code=problem.code, cause=problem)
        kind = AccessDeniedError if response.status == HTTPStatus.FORBIDDEN else RefusedError
        return kind(self.url, response.status, code=problem.code, cause=problem)

    def _prefer(self, url: str) -> str:
        self._urls.remove(url)
        self._urls.insert(0, url)
        return url

    def _connection(self, seconds: float) -> tuple[http.client.HTTPConnection, str]:
        """Return an unopened connection to the first node, and the path prefix of its URL."""
        scheme, _, rest = self.url.partition("://")
        address, slash, base = rest.partition("/")
        if scheme == "https":
            clear_tls_errors()  # left over from the previous connection
            return http.client.HTTPSConnection(address, timeout=seconds, context=self._tls), slash + base
        return http.client.HTTPConnection(address, timeout=seconds), slash + base

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext:
        try:
            return client_context(self._ca_file)
        except (OSError, ssl.SSLError) as error:
            raise AdminError(f"--ca-file {self._ca_file}: expected a file with certificates: {error}") from error

    @functools.cached_property
    def _token(self) -> str | None:
        try:
            if self._token_file is None:
                return clean_token(os.environ.get("KINGBUS_ADMIN_TOKEN", "")) or None
            return read_token(self._token_file)
        except (OSError, ValueError) as error:
            wanted = "the token" if self._token_file is None else "a text file with the token"
            raise AdminError(f"{self._token_origin}: expected {wanted}: {error}") from error

    @property
    def _token_origin(self) -> str:
        return "KINGBUS_ADMIN_TOKEN" if self._token_file is None else f"--token-file {self._token_file}"

    def _unauthorized_message(self) -> str:
        if self._token:
            return (
                f"the node refused the token from {self._token_origin}: expected the one in its admin.token_file or "
                "admin.read_token_file"
            )
        if self._token_file is not None:
            return f"the node requires a token, and {self._token_origin} is empty"
        return "the node requires a token: set KINGBUS_ADMIN_TOKEN or give --token-file"

    def _no_response_error(self) -> AdminError:
        if any(isinstance(error, ssl.SSLCertVerificationError) for error in self._unreachable.values()):
            return AdminError(
                self.skipped,
                advice="expected the cluster's ca.crt as --ca-file or KINGBUS_ADMIN_CA_FILE, and an address that the "
                "node's certificate names",
            )
        hint = "" if len(self._urls) > 1 else " To try another node of the cluster, use --admin URL"
        return NoResponseError(self.skipped, advice=f"is the node running, and is --admin its address?{hint}")


def _why_stale(response: http.client.HTTPResponse) -> Text:
    """Return why the node may be out of date, or ''."""
    return read_message(response.headers.get(_STALE, ""))  # a header has only text


def _problem_in(response: http.client.HTTPResponse) -> Problem:
    """Return the problem of an error response: from its ``parts``, or else its ``detail``, or else the HTTP status."""
    try:
        body: object = json.loads(response.read())
    except ValueError, OSError, http.client.HTTPException:
        body = None
    members = body if isinstance(body, dict) else {}
    detail = str(members.get("detail") or f"HTTP {response.status} {response.reason}")
    code = str(members.get("code") or "")
    return decode_problem(members.get("parts"), detail) or Problem(code, read_message(detail))
