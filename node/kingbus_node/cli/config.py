"""``kingbus config``: checks a node's configuration without starting the node."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import click

from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import config_option
from kingbus_node.cli.output import Format, Report, field, items, output_option, printable, show, text


@click.group()
def config() -> None:
    """Check a node's configuration."""


@config.command()
@config_option()
@output_option
def check(path: Path, form: Format) -> None:
    """Check the configuration and every file that it names, and print the effective settings without secrets.

    It starts nothing, writes nothing and connects to nothing. Run it as the node's user and with the node's KINGBUS_
    variables. Warnings go to standard error and leave the exit code at 0; after an error it is 1.
    """
    with needs_node_extra():
        from kingbus_node.cli.config_files import check_files
        from kingbus_node.config.loader import ConfigError, effective_settings, load
    warnings: list[str] = []
    try:
        loaded = load(path, warn=warnings.append)
        files = check_files(loaded)
        warnings += files.warnings
        if files.problems:
            raise ConfigError(str(path), files.problems)
    except ConfigError as error:
        raise click.ClickException(str(error)) from error
    finally:
        for warning in warnings:
            click.echo(f"Warning: {printable(warning)}", err=True)
    show({"settings": effective_settings(loaded), "users": files.users, "warnings": warnings}, form, _report)


def _report(response: object) -> Report:
    report = Report()
    report.pairs(dict(_flatten(field(response, "settings"))))
    report.table(
        ("user", "has password", "require tls", "privileges", "query as"),
        [
            [
                _format_value(field(user, key))
                for key in ("user", "has_password", "require_tls", "privileges", "query_as")
            ]
            for user in items(field(response, "users"))
        ],
    )
    return report


def _flatten(value: object, name: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _flatten(inner, f"{name}.{key}" if name else key)
    else:
        yield name, _format_value(value)


def _format_value(value: object) -> str:
    return text(", ".join(value) or None if isinstance(value, list) else value)
