"""``kingbus config``: checks a node's configuration, and brings a cluster's files to its nodes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kingbus_node.cli.config_apply import apply_config
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import FILE, default_directory
from kingbus_node.cli.output import Format, Report, output_option, printable, show, text

if TYPE_CHECKING:
    from kingbus_node.jobs.cluster_files.check import Findings
    from kingbus_node.jobs.cluster_files.files import Document


@click.group()
def config() -> None:
    """Check a node's configuration, or apply a cluster's."""


config.add_command(apply_config)


@config.command()
@click.option(
    "--config",
    "path",
    metavar="FILE",
    type=FILE,
    help="A node's YAML configuration file. By default, the files of every host in the cluster's directory.",
)
@click.option(
    "--table",
    "tables",
    multiple=True,
    metavar="DATABASE.TABLE",
    help="Instead of the settings, show which users receive this table, and which patterns match it. Repeatable.",
)
@output_option
def check(path: Path | None, tables: Sequence[str], form: Format) -> None:
    """Check the configuration and every file that it names, and print the effective settings without secrets.

    It starts nothing, changes nothing and connects to nothing. With --config, run it as the node's user and with the
    node's KINGBUS_ variables. Warnings go to standard error and leave the exit code at 0; after an error it is 1.
    """
    if path is None and not default_directory().is_dir():
        raise click.UsageError("Missing option '--config'. Or run `. cluster/env`, which names the cluster's directory")
    with needs_node_extra():
        from kingbus_node.cli.config_tables import parse_table, table_access
        from kingbus_node.config.loader import ConfigError
        from kingbus_node.dbserver.dba.errors import OperationError
        from kingbus_node.jobs.cluster_files.check import check_directory, check_node_file, warn_if_outdated
        from kingbus_node.jobs.cluster_files.files import ClusterFiles
    try:
        names = [parse_table(table) for table in tables]
    except ValueError as error:
        raise click.BadParameter(printable(str(error)), param_hint="--table") from None
    warnings: list[str] = []
    try:
        if path is None:
            files = check_directory(ClusterFiles(default_directory()), warnings.append)
        else:
            warn_if_outdated(path, warnings.append)
            files = check_node_file(path, warnings.append)
    except (ConfigError, OperationError, OSError) as error:
        raise click.ClickException(str(error)) from error
    finally:
        warnings = list(dict.fromkeys(warnings))  # hosts have most of them in common
        for warning in warnings:
            click.echo(f"Warning: {printable(warning)}", err=True)
    access = [table_access(name, user, tables) for name in names for user, tables in files.filters.items()]
    response = {"settings": files.settings, "users": files.users, "tables": access, "warnings": warnings}
    show(response, form, _add_query_note(_access_report(access) if names else _report(files), files.users))


def _report(found: Findings) -> Report:
    report, keys = Report(), ["user", "has_password", "require_tls", "privileges", "query_as"]
    report.pairs(dict(_flatten(found.settings)))
    _add_table(report, keys, found.users)
    if changed := [
        user | (user["tables"] or {}) for user in found.users if user["tables"] or user["uncompress_events"]
    ]:
        keys = [
            "user",
            "include",
            "exclude",
            "skip_gtids",
            "uncompress_events",
            "views_and_triggers",
            "trust_statements",
        ]
        _add_table(report, keys, changed)
    return report


def _add_table(report: Report, keys: Sequence[str], users: Sequence[Document]) -> None:
    columns = [key.replace("_", " ") for key in keys]
    report.table(columns, [[_format_value(user.get(key)) for key in keys] for user in users])


def _access_report(tables: Sequence[Document]) -> Report:
    rows = []
    for access in tables:
        exact, folded = access["case_sensitive"], access["case_insensitive"]
        cases = {"": exact}
        if exact["allowed"] != folded["allowed"]:
            cases = {" if lower_case_table_names is 0": exact, " if it is 1 or 2": folded}
        for condition, found in cases.items():
            allowed = text(found["allowed"]) + (condition if access["filtered"] else " (no filter)")
            patterns = [_format_value(found[key]) for key in ("include", "exclude")]
            rows.append([text(access["table"]), text(access["user"]), allowed, *patterns])
    return Report().table(("table", "user", "allowed", "included by", "excluded by"), rows)


def _add_query_note(report: Report, users: Sequence[Document]) -> Report:
    if names := [text(user["user"]) for user in users if user["tables"] and user["query_as"]]:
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
