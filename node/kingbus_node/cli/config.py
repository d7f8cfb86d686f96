"""``kingbus config``: checks a node's configuration, and brings a cluster's files to its nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

import click

from kingbus_node.cli.config_apply import apply_config
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import config_option
from kingbus_node.cli.output import Format, Report, field, items, output_option, printable, show, text


@click.group()
def config() -> None:
    """Check a node's configuration, or apply a cluster's."""


config.add_command(apply_config)


@config.command()
@config_option()
@click.option(
    "--table",
    "tables",
    multiple=True,
    metavar="DATABASE.TABLE",
    help="Instead of the settings, show which users receive this table, and which patterns match it. Repeatable.",
)
@output_option
def check(path: Path, tables: Sequence[str], form: Format) -> None:
    """Check the configuration and every file that it names, and print the effective settings without secrets.

    It starts nothing, writes nothing and connects to nothing. Run it as the node's user and with the node's KINGBUS_
    variables. Warnings go to standard error and leave the exit code at 0; after an error it is 1.
    """
    with needs_node_extra():
        from kingbus_node.cli.config_tables import parse_table, table_access
        from kingbus_node.config.loader import ConfigError, effective_settings, load
        from kingbus_node.jobs.cluster_files.check import check_files
    try:
        names = [parse_table(table) for table in tables]
    except ValueError as error:
        raise click.BadParameter(printable(str(error)), param_hint="--table") from None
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
    access = [table_access(name, user, tables) for name in names for user, tables in files.filters.items()]
    response = {"settings": effective_settings(loaded), "users": files.users, "tables": access, "warnings": warnings}
    show(response, form, _access_report if names else _report)


def _report(response: object) -> Report:
    report, users = Report(), items(field(response, "users"))
    report.pairs(dict(_flatten(field(response, "settings"))))
    report.table(
        ("user", "has password", "require tls", "privileges", "query as"),
        [
            [
                _format_value(field(user, key))
                for key in ("user", "has_password", "require_tls", "privileges", "query_as")
            ]
            for user in users
        ],
    )
    of_filter = [("tables", key) for key in ("include", "exclude", "skip_gtids")]
    switches = [("tables", key) for key in ("views_and_triggers", "trust_statements")]
    keys = [("user",), *of_filter, ("uncompress_events",), *switches]
    if changed := [user for user in users if field(user, "tables") or field(user, "uncompress_events")]:
        columns = [key[-1].replace("_", " ") for key in keys]
        report.table(columns, [[_format_value(field(user, *key)) for key in keys] for user in changed])
    return _add_query_note(report, users)


def _access_report(response: object) -> Report:
    rows = []
    for access in items(field(response, "tables")):
        exact, folded = (field(access, key) for key in ("case_sensitive", "case_insensitive"))
        cases = {"": exact}
        if field(exact, "allowed") != field(folded, "allowed"):
            cases = {" if lower_case_table_names is 0": exact, " if it is 1 or 2": folded}
        for condition, found in cases.items():
            allowed = text(field(found, "allowed")) + (condition if field(access, "filtered") else " (no filter)")
            patterns = [_format_value(field(found, key)) for key in ("include", "exclude")]
            rows.append([text(field(access, "table")), text(field(access, "user")), allowed, *patterns])
    report = Report().table(("table", "user", "allowed", "included by", "excluded by"), rows)
    return _add_query_note(report, items(field(response, "users")))


def _add_query_note(report: Report, users: Sequence[object]) -> Report:
    if names := [text(field(user, "user")) for user in users if field(user, "tables") and field(user, "query_as")]:
        report.pairs({"Note:": f"queries of {', '.join(names)} are not filtered: only the source's grants limit them"})
    return report


def _flatten(value: object, name: str = "") -> Iterator[tuple[str, str]]:
    if isinstance(value, dict):
        for key, inner in value.items():
            yield from _flatten(inner, f"{name}.{key}" if name else key)
    else:
        yield name, _format_value(value)


def _format_value(value: object) -> str:
    return text(", ".join(value) or None if isinstance(value, list) else value)
