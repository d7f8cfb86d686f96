"""The option with which commands choose tables."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TypeVar

import click

from kingbus_node.binlog.table_names import split_pattern

_Command = TypeVar("_Command", bound=Callable[..., object])


def table_option(purpose: str) -> Callable[[_Command], _Command]:
    """Return a decorator that passes valid patterns to the command as ``tables``. `purpose` begins the help."""
    forms = "shop.orders, 'shop.*', or orders in any database. * is the only wildcard. Repeatable."
    return click.option(
        "--table", "tables", metavar="PATTERN", multiple=True, callback=_check, help=f"{purpose}: {forms}"
    )


def _check(_context: click.Context, _option: click.Parameter, patterns: Sequence[str]) -> Sequence[str]:
    try:
        for pattern in patterns:
            split_pattern(pattern)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error
    return patterns
