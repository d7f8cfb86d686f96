"""A client of the admin API for the command line: the standard library only, so that the CLI needs no extra.

The request goes straight to the addresses given: no proxy, no redirect, so a token goes nowhere else.
"""

from __future__ import annotations

import contextlib
import functools
import http.client
import json
import os
import ssl
from collections.abc import Callable, Iterator, Mapping, Sequence
from http import HTTPStatus
from pathlib import Path
from typing import Final, ParamSpec, TypeVar

import click
from click.core import ParameterSource

from kingbus_node.cli.spinner import waiting
from kingbus_node.util.addresses import ADMIN_PORT, with_port
from kingbus_node.util.pem import client_context
from kingbus_node.util.tls_errors import forget_tls_errors
from kingbus_node.util.tokens import authorization, clean_token, read_token

DEFAULT_URL = "http://127.0.0.1:8080"

ORDER_SECONDS = 200.0
"""How long an order may take: a member that is added has to hear of it, a new source to be asked."""

_CONNECT_SECONDS = 3.0
"""How long it may take to connect to a node while there is another one to ask."""

_TYPED = ParameterSource.COMMANDLINE

_P = ParamSpec("_P")
_R = TypeVar("_R")


_STALE: Final = "Kingbus-Stale"
"""See `admin.http.STALE`."""


class NoAnswerError(click.ClickException):
    """Nobody answers, or only that it can't: this tells of the cluster, all other failures of who asks."""


class AdminClient:
    """Asks one node, the first that can be connected to and is in touch with its cluster, and stays with it. An order
    that may have arrived is not given to another. Every failure is a ``click.ClickException`` with a sentence for
    people (exit code 1).
    """

    def __init__(
        self, urls: Sequence[str], token_file: Path | None = None, ca_file: Path | None = None, timeout: float = 10.0
    ) -> None:
        self._urls = [url.rstrip("/") for url in urls]
        self._token_file, self._ca_file = token_file, ca_file
        self._timeout = timeout
        self._silent: dict[str, Exception] = {}
        self._cut_off: dict[str, str] = {}
        self.stale = ""

    @property
    def url(self) -> str:
        """The node that is asked."""
        return self._urls[0]

    @property
    def silent(self) -> str:
        """Who did not answer when something was asked last, and why; empty if the first did."""
        told = ", ".join(f"{url} ({error})" for url, error in self._silent.items())
        others = (f"{url} is cut off ({why})" for url, why in self._cut_off.items())
        return "; ".join([*([f"no answer from {told}"] if told else []), *others])

    def refuse_if_others_lead(self) -> None:
        """Before a cluster begins on the first node: the others that are named may have one that works."""
        if len(self._urls) > 1 and self._works(self.url) is not None:
            return  # it is in touch with its own cluster, and knows what to say
        for url in self._urls[1:]:
            if leader := self._works(url):
                raise click.ClickException(
                    f"{url} belongs to a cluster that works, led by {leader}: expected {self.url} to join it (kingbus "
                    "members add), or to be asked alone if it is to have a cluster of its own (--admin)"
                )

    def _works(self, url: str) -> str | None:
        """Who leads the cluster of a node that is in touch with it; None: nobody, or it does not answer."""
        node, status = AdminClient([url], self._token_file, self._ca_file, _CONNECT_SECONDS), None
        with contextlib.suppress(click.ClickException):
            status = node.get("/v1/status?local=true")
        leader = status.get("leader") if isinstance(status, dict) and not node.stale else None
        return str(leader) if leader else None

    def ask_only_the_first(self) -> None:
        """For what is about a node, and not about its cluster."""
        del self._urls[1:]

    def get(self, path: str, seconds: float | None = None) -> object:
        """The parsed JSON that ``GET path`` answers. ``seconds``: how long it may take."""
        body = self._request("GET", path, seconds=seconds)
        try:
            value: object = json.loads(body)
        except ValueError as error:
            raise click.ClickException(f"{self.url}{path} did not answer JSON: is this a Kingbus node?") from error
        if self.stale and not path.startswith("/v1/status"):  # which says it itself
            click.echo(self.stale, err=True)
        return value

    def send(
        self, method: str, path: str, body: Mapping[str, object] | None = None, seconds: float | None = None
    ) -> object:
        """An order: the parsed JSON of the answer, None when there is none. ``seconds``: how long it may take."""
        answer = self._request(method, path, body, seconds)
        return json.loads(answer) if answer else None

    @contextlib.contextmanager
    def stream(self, path: str) -> Iterator[Callable[[int], bytes]]:
        """``GET path`` as a function that reads up to so many bytes of the answer; b"" is its end."""
        with self._open("GET", path, None, None) as response:

            def read(count: int) -> bytes:
                try:
                    piece: bytes = response.read(count)
                except (OSError, http.client.HTTPException) as error:
                    raise click.ClickException(f"{self.url}{path} broke off: {error}") from error
                return piece

            yield read

    def lines(self, method: str, path: str, seconds: float) -> Iterator[object]:
        """An answer of one JSON value in a line, each as it comes; ``seconds``: how long one may take."""
        with self._open(method, path, None, seconds) as response:
            try:
                for line in response:
                    yield json.loads(line)
            except (OSError, http.client.HTTPException) as error:
                raise click.ClickException(f"{self.url}{path} broke off: {error}") from error

    def _request(
        self, method: str, path: str, body: Mapping[str, object] | None = None, seconds: float | None = None
    ) -> bytes:
        looks = contextlib.nullcontext() if seconds is None else waiting(f"waiting for {self.url}")
        with looks, self._open(method, path, body, seconds) as response:
            try:
                answer: bytes = response.read()
            except (OSError, http.client.HTTPException) as error:
                raise NoAnswerError(f"{self.url}{path} broke off: {error}") from error
            return answer

    @contextlib.contextmanager
    def _open(
        self, method: str, path: str, body: Mapping[str, object] | None, seconds: float | None
    ) -> Iterator[http.client.HTTPResponse]:
        data = None if body is None else json.dumps(body).encode()
        headers = {"Accept": "application/json", "Connection": "close"}
        if data is not None:
            headers["Content-Type"] = "application/json"
        if self._token:
            headers["Authorization"] = authorization(self._token)
        self._silent, self._cut_off, self.stale = {}, {}, ""
        patience = self._timeout if seconds is None else seconds
        nodes = len(self._urls)
        for attempt in range(nodes + 1):  # after all of them one that is cut off, if nobody has a better answer
            connected, last = False, attempt == nodes
            if last:
                self._cut_off.pop(self._begin_with(next(iter(self._cut_off))))
            with contextlib.ExitStack() as opened:
                try:
                    connection, base = self._connection(_CONNECT_SECONDS if attempt < nodes - 1 else self._timeout)
                    opened.enter_context(contextlib.closing(connection))
                    connection.connect()
                    connected = True
                    connection.sock.settimeout(patience)
                    connection.request(method, base + path, data, headers)
                    response = opened.enter_context(connection.getresponse())
                except (OSError, http.client.HTTPException) as error:
                    self._silent[self.url] = error
                    nobody = last or (attempt == nodes - 1 and not self._cut_off)
                    if nobody or (connected and method != "GET"):
                        raise self._no_answer() from error
                    self._urls.append(self._urls.pop(0))
                    continue
                stale = response.headers.get(_STALE, "")
                refused = method == "GET" or response.status == HTTPStatus.SERVICE_UNAVAILABLE
                if stale and refused and nodes > 1 and not last:
                    self._cut_off[self.url] = stale
                    self._urls.append(self._urls.pop(0))
                    continue
                self.stale = stale and f"{self.url} may lack what its cluster has: {stale}"
                if response.status >= 300:
                    failure = NoAnswerError if response.status >= 500 else click.ClickException
                    why = self._unauthorized() if response.status == HTTPStatus.UNAUTHORIZED else _refusal(response)
                    raise failure(f"{self.url}: {why}")
                yield response
                return

    def _begin_with(self, url: str) -> str:
        self._urls.remove(url)
        self._urls.insert(0, url)
        return url

    def _connection(self, seconds: float) -> tuple[http.client.HTTPConnection, str]:
        """To the first node, not connected yet; and what paths begin with there."""
        scheme, _, rest = self.url.partition("://")
        address, slash, base = rest.partition("/")
        if scheme == "https":
            forget_tls_errors()  # of the last connection
            return http.client.HTTPSConnection(address, timeout=seconds, context=self._tls), slash + base
        return http.client.HTTPConnection(address, timeout=seconds), slash + base

    @functools.cached_property
    def _tls(self) -> ssl.SSLContext:
        try:
            return client_context(self._ca_file)
        except (OSError, ssl.SSLError) as error:
            raise click.ClickException(
                f"--ca-file {self._ca_file}: expected a file with certificates: {error}"
            ) from error

    @functools.cached_property
    def _token(self) -> str | None:
        try:
            if self._token_file is None:
                return clean_token(os.environ.get("KINGBUS_ADMIN_TOKEN", "")) or None
            return read_token(self._token_file)
        except (OSError, ValueError) as error:
            wanted = "the token" if self._token_file is None else "a text file with the token"
            raise click.ClickException(f"{self._token_origin}: expected {wanted}: {error}") from error

    @property
    def _token_origin(self) -> str:
        return "KINGBUS_ADMIN_TOKEN" if self._token_file is None else f"--token-file {self._token_file}"

    def _unauthorized(self) -> str:
        if self._token:
            return f"the node refused the token from {self._token_origin}: expected the one in its admin.token_file"
        if self._token_file is not None:
            return f"the node wants a token, and {self._token_origin} is empty"
        return "the node wants a token: set KINGBUS_ADMIN_TOKEN or give --token-file"

    def _no_answer(self) -> click.ClickException:
        if any(isinstance(error, ssl.SSLCertVerificationError) for error in self._silent.values()):
            return click.ClickException(
                f"{self.silent}: expected the cluster's ca.crt as --ca-file or KINGBUS_ADMIN_CA_FILE, and an address "
                "that the node's certificate names"
            )
        more = "" if len(self._urls) > 1 else " Another node of the cluster can be asked as well: --admin URL"
        return NoAnswerError(f"{self.silent}: is the node running, and is --admin its address?{more}")


def _refusal(response: http.client.HTTPResponse) -> str:
    """What the node's problem details say, or the bare status."""
    try:
        problem: object = json.loads(response.read())
    except (ValueError, OSError, http.client.HTTPException):
        problem = None
    detail = problem.get("detail") if isinstance(problem, dict) else None
    return str(detail or f"HTTP {response.status} {response.reason}")


def says_which_node(command: Callable[_P, _R]) -> Callable[_P, _R]:
    """Give a command the options that say which node to ask."""
    for option in (
        click.option("--ca-file", envvar="KINGBUS_ADMIN_CA_FILE", type=click.Path(dir_okay=False, path_type=Path),
                     metavar="FILE",
                     help="Verifies an https address, instead of the system's (env KINGBUS_ADMIN_CA_FILE)."),
        click.option("--token-file", envvar="KINGBUS_ADMIN_TOKEN_FILE", metavar="FILE",
                     type=click.Path(dir_okay=False, path_type=Path),
                     help="File with the token (env KINGBUS_ADMIN_TOKEN_FILE; itself: KINGBUS_ADMIN_TOKEN)."),
        click.option("--admin", "url", envvar="KINGBUS_ADMIN", default=DEFAULT_URL, show_default=True,
                     metavar="URL[,URL]...",
                     help="The node's admin address. Of several the first that answers is asked (env KINGBUS_ADMIN)."),
    ):  # fmt: skip
        command = option(command)
    return command


def asks_a_node(command: Callable[_P, _R]) -> Callable[..., _R]:
    """Give a command these options, which may stand before it, too; it gets an ``AdminClient`` as ``client``."""

    @says_which_node
    @click.pass_context
    @functools.wraps(command)
    def wrapped(context: click.Context, /, **options: object) -> _R:
        root = context.find_root()
        given: dict[str, object] = {}
        for name in ("url", "token_file", "ca_file"):
            value = options.pop(name)
            here, before = context.get_parameter_source(name), root.get_parameter_source(name)
            given[name] = root.params[name] if before is _TYPED and here is not _TYPED else value
        token_file, ca_file = given["token_file"], given["ca_file"]
        client = AdminClient(
            _urls(str(given["url"])),
            token_file if isinstance(token_file, Path) else None,
            ca_file if isinstance(ca_file, Path) else None,
        )
        return context.invoke(command, client=client, **options)

    return wrapped


def _urls(addresses: str) -> list[str]:
    """Split a list at its commas. An address that is not a URL gets http://, and the default port if it has none."""
    given = filter(None, map(str.strip, addresses.split(",")))
    urls = [one if "://" in one else f"http://{with_port(one, ADMIN_PORT)}" for one in given]
    if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
        raise click.BadParameter(
            "expected an address such as http://127.0.0.1:8080, or several with commas", param_hint="--admin"
        )
    return urls
