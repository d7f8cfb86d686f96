"""The options with which ``kingbus binlogs search`` and ``kingbus binlogs undo`` select changes."""

from collections.abc import Callable, Sequence
from typing import Any, Final

import click

from kingbus_node.binlog.table_names import ChangeKind, ColumnPattern, TablePattern
from kingbus_node.cli.options import ServerAddress
from kingbus_node.cli.times import parse_range
lazy from kingbus_node.jobs.recovery.search.model import Criteria

_SECOND: Final = 1_000_000

type_option = click.option(
    "--type", "kinds", type=click.Choice([kind.value for kind in ChangeKind], case_sensitive=False), multiple=True,
    help="Select only this kind of change. TRUNCATE and DROP count as ddl. Repeatable.",
)  # fmt: skip
time_option = click.option(
    "--time", "when", metavar="TIME",
    help="Select only transactions committed at or after TIME: 2026-12-22T14:03, 14:03, 'yesterday 14:03', or an age "
    "such as 2h.",
)  # fmt: skip
until_option = click.option(
    "--until",
    metavar="TIME",
    help="Select only transactions committed before TIME, as in --time 'Tuesday 14:00' --until 14:05.",
)
source_option = click.option(
    "--source",
    type=ServerAddress(),
    help="The address at which this command connects to the source, for example through a tunnel. By default, the "
    "address that the Kingbus nodes use.",
)


def column_option(flag: str, name: str, purpose: str) -> Callable[[Callable[..., Any]], Callable[..., Any]]:
    """Return a decorator that passes valid patterns to the command. `purpose` begins the help."""
    forms = "shop.users.phone, or phone in any table. Repeatable."
    return click.option(flag, name, metavar="COLUMN", multiple=True, callback=_check, help=f"{purpose}: {forms}")


def _check(_context: click.Context, _option: click.Parameter, patterns: Sequence[str]) -> Sequence[str]:
    try:
        for pattern in patterns:
            ColumnPattern.parse(pattern)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error
    return patterns


def parse_criteria(
    tables: Sequence[str], kinds: Sequence[str], columns: Sequence[str], when: str | None, until: str | None
) -> Criteria:
    """Return what the options select. Raises UsageError."""
    if columns and set(kinds) - {ChangeKind.UPDATE}:
        raise click.UsageError("--column selects only updates. Leave out --type")
    since, end = (None if at is None else round(at * _SECOND) for at in parse_range(when, until))
    patterns = [TablePattern.parse(table, ignore_case=True) for table in tables]  # binlogs lack lower_case_table_names
    named = [ColumnPattern.parse(column) for column in columns]
    chosen = frozenset([ChangeKind.UPDATE] if named else map(ChangeKind, kinds or ChangeKind))
    return Criteria(patterns or [column.table for column in named], chosen, since, end, columns=named)
