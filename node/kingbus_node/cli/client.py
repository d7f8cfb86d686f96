"""The options that say which nodes a command talks to."""

import functools
import os
import re
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

import click
from click.core import ParameterSource

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import DEFAULT_URL, Display
from kingbus_node.cli.options import FILE, all_of, default_directory
from kingbus_node.cli.spinner import waiting
from kingbus_node.util.addresses import ADMIN_PORT, with_port
from kingbus_node.util.problems import Text
lazy from kingbus_node.cli.output import printable

TOKEN = "token"
_TYPED = ParameterSource.COMMANDLINE


class _Terminal(Display):
    def waiting(self, url: str) -> AbstractContextManager[object]:
        return waiting(f"waiting for {url}")

    def warn(self, text: Text) -> None:
        click.echo(printable(text), err=True)


node_options = all_of(
    click.option("--admin", "url", envvar="KINGBUS_ADMIN", default=DEFAULT_URL, show_default=True,
                 metavar="URL[,URL]...",
                 help="The admin API addresses of Kingbus nodes. The first that responds is used (env KINGBUS_ADMIN)."),
    click.option("--token-file", envvar="KINGBUS_ADMIN_TOKEN_FILE", metavar="FILE", type=FILE,
                 help="A file with the admin token or the read-only token (env KINGBUS_ADMIN_TOKEN_FILE). The token "
                      "can also be in KINGBUS_ADMIN_TOKEN. By default, a node on this machine gets cluster/token."),
    click.option("--ca-file", envvar="KINGBUS_ADMIN_CA_FILE", metavar="FILE", type=FILE,
                 help="A file with the CA certificates that verify an https admin API. By default, the system's (env "
        "KINGBUS_ADMIN_CA_FILE)."),
)  # fmt: skip
"""The options that select a node and authenticate to it."""


def with_client[**P, R](command: Callable[P, R]) -> Callable[..., R]:
    """Give a command an ``AdminClient`` as ``client``, built from `node_options` typed before or after its name."""

    @node_options
    @click.pass_context
    @functools.wraps(command)
    def wrapped(context: click.Context, /, **options: object) -> R:
        root = context.find_root()
        given: dict[str, Any] = {}
        for name in ("url", "token_file", "ca_file"):
            value = options.pop(name)
            own = context.get_parameter_source(name)
            parent = root.get_parameter_source(name)
            given[name] = root.params[name] if parent is _TYPED and own is not _TYPED else value
        urls = _urls(given["url"])
        client = AdminClient(urls, given["token_file"] or _own_token(urls), given["ca_file"], display=_Terminal())
        return context.invoke(command, client=client, **options)

    return wrapped


def _own_token(urls: Sequence[str]) -> Path | None:
    """Return the token in the cluster's directory, which a node on this machine may get if the user has given none."""
    file = default_directory() / TOKEN
    is_local = all(re.fullmatch(r"https?://(127(\.\d+){3}|localhost|\[::1\])(:\d+)?/?", url) for url in urls)
    return file if is_local and "KINGBUS_ADMIN_TOKEN" not in os.environ and os.access(file, os.R_OK) else None


def _urls(addresses: str) -> list[str]:
    """Parse the comma-separated --admin value into URLs. A bare address gets http://, and a port if it has none."""
    given = filter(None, map(str.strip, addresses.split(",")))
    urls = [address if "://" in address else f"http://{with_port(address, ADMIN_PORT)}" for address in given]
    if not urls or not all(url.startswith(("http://", "https://")) for url in urls):
        raise click.BadParameter(
            "expected an address such as http://127.0.0.1:8080, or several with commas", param_hint="--admin"
        )
    return urls
