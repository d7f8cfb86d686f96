"""The error for commands that need the ``node`` extra of the distribution. They import those modules lazily."""

import contextlib
from collections.abc import Iterator

import click


@contextlib.contextmanager
def needs_node_extra() -> Iterator[None]:
    """Turn a failed import of a dependency into an error that says how to install the ``node`` extra."""
    try:
        yield
    except ModuleNotFoundError as error:
        if (error.name or "").startswith("kingbus_node"):
            raise  # a bug in Kingbus, not a missing extra
        raise click.ClickException(
            f"{error.name} is missing, and this command needs it: install kingbus-….whl[node] instead of kingbus-….whl"
        ) from error
