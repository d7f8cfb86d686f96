"""``kingbus config``: checks a node's configuration, and brings a cluster's files to its nodes."""

import sys
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import WORK_LEFT, JobOptions, with_job
from kingbus_node.cli.options import FILE, default_directory, directory_option
from kingbus_node.cli.output import Format, Report, output_option, print_data, printable, show, text
from kingbus_node.util.files import is_dir
from kingbus_node.util.problems import Text
lazy from kingbus_node.cli.config_tables import parse_table, table_access
lazy from kingbus_node.config.loader import ConfigError
lazy from kingbus_node.dbserver.dba.errors import OperationError
lazy from kingbus_node.jobs.changes.apply import apply_files
lazy from kingbus_node.jobs.cluster_files.apply.rollout import RolloutOptions
lazy from kingbus_node.jobs.cluster_files.check import Findings, check_directory, check_node_file
lazy from kingbus_node.jobs.cluster_files.files import ClusterFiles, Document
lazy from kingbus_node.jobs.cluster_files.host_copy import missing_edits
lazy from kingbus_node.jobs.cluster_files.layout import flatten


@click.group()
def config() -> None:
    """Check configuration files, or deploy them to the nodes."""


@config.command("apply")
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@directory_option
@click.option("--start", is_flag=True, help="Also install and start nodes that are not running, as on a new machine.")
@click.option(
    "--overwrite",
    is_flag=True,
    help="Also replace configuration files that were edited directly on a host, which the command otherwise refuses. "
    "The host keeps a copy in /etc/kingbus.replaced.",
)
@click.option("--keep-layout", is_flag=True, hidden=True)  # marks a call from a script of `kingbus setup`
@click.option("--dry-run", is_flag=True, help="Check the files, print what would change, and change nothing.")
@output_option
@with_client
@with_job
def apply_config(
    job: JobOptions, hosts: tuple[str, ...], form: Format, *, start: bool, overwrite: bool, keep_layout: bool
) -> None:
    """Copy the cluster's configuration files to all nodes, or only to the HOSTs, and make them take effect.

    Each host checks the new files with its installed Kingbus before any file is replaced. Nodes reload the settings if
    they can. Otherwise they restart one at a time, the leader last, and only while the other nodes keep the quorum. It
    is safe to run the command again.

    The command uses SSH as root, or sudo for a single node on this machine. It needs neither for nodes that read their
    files directly from the --to directory. If such a node must be restarted, the command says so and exits with 3.
    """
    request = RolloutOptions(hosts, start=start, overwrite=overwrite, from_script=keep_layout, edited=True)
    with job.running(job.directory, script=form == "table") as context:
        result = apply_files(context, request)
    print_data(asdict(result), form)
    if result.work_left:
        sys.exit(WORK_LEFT)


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
    help="Test the users' table filters instead of printing the settings: show which replication users receive this "
    "table's changes, and which patterns match it. Repeatable.",
)
@output_option
def check(path: Path | None, tables: Sequence[str], form: Format) -> None:
    """Check the configuration and every file that it names, and print the effective settings without secrets.

    It starts nothing, changes nothing and connects to nothing. With --config, run it as the node's user and with the
    node's KINGBUS_ variables. Warnings go to standard error and leave the exit code at 0; after an error it is 1.
    """
    if path is None and not is_dir(default_directory()):
        raise click.UsageError("Missing option '--config'. Or run `. cluster/env`, which names the cluster's directory")
    try:
        names = [parse_table(table) for table in tables]
    except ValueError as error:
        raise click.BadParameter(printable(str(error)), param_hint="--table") from None
    warnings: list[Text] = []
    try:
        if path is None:
            files = check_directory(ClusterFiles(default_directory()), warnings.append)
        else:
            if missing := missing_edits(path):
                warnings.append(missing)
            files = check_node_file(path, warnings.append)
    except (ConfigError, OperationError, OSError) as error:
        raise click.ClickException(printable(error, lines=True)) from error
    finally:
        warnings = list(dict.fromkeys(warnings))  # hosts have most of them in common
        for warning in warnings:
            click.echo(f"Warning: {printable(warning)}", err=True)
    access = [table_access(name, user, tables) for name in names for user, tables in files.filters.items()]
    response = {
        "settings": files.settings,
        "users": files.users,
        "tables": access,
        "warnings": [str(warning) for warning in warnings],
    }
    show(response, form, _add_query_note(_access_report(access) if names else _report(files), files.users))


def _report(found: Findings) -> Report:
    report = Report()
    keys = ["user", "has_password", "require_tls", "privileges", "query_as"]
    if any(user["keep_table_ids"] for user in found.users):
        keys.append("keep_table_ids")
    report.pairs({key: _format_value(value) for key, value in flatten(found.settings).items()})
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
        exact = access["case_sensitive"]
        folded = access["case_insensitive"]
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


def _format_value(value: object) -> str:
    if isinstance(value, dict):
        return text("; ".join(f"{name}: {_format_value(inner)}" for name, inner in value.items()) or None)
    if isinstance(value, list):
        return text(", ".join(value) or None)
    if isinstance(value, dict):
        return text("; ".join(f"{name}: {_format_value(item)}" for name, item in value.items()) or None)
    return text(value)
