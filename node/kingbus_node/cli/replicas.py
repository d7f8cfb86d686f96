"""``kingbus replicas``: adds, verifies, lists, disconnects and forgets replicas."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeVar
from urllib.parse import quote

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.binlog.table_names import split_pattern
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.fill_options import fill_options
from kingbus_node.cli.options import FILE, ServerAddress, defaults_file_option, directory_option
from kingbus_node.cli.output import Format, Report, field, items, output_option, seconds, show, size, text
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address
from kingbus_node.util.units import parse_duration

_Command = TypeVar("_Command", bound=Callable[..., object])

REPLICA_COLUMNS = ("replica", "server id", "host", "user", "version", "sent up to", "not sent", "send lag", "node")
_ALL_COLUMNS = ("replica", "server id", "host", "user", "sent up to", "not sent", "last seen", "node")


def replica_row(replica: object) -> list[str]:
    """Format a replica of ``GET /v1/status`` as a row of ``REPLICA_COLUMNS``."""
    return [
        *_identity_cells(replica),
        text(field(replica, "version")),
        *_position_cells(replica),
        seconds(field(replica, "lag_seconds")),
        text(field(replica, "node")),
    ]


def _identity_cells(replica: object) -> list[str]:
    host = text(field(replica, "host")).rpartition(":")[0].strip("[]")  # drop the client's ephemeral port
    return [text(field(replica, "id")), text(field(replica, "server_id")), host, text(field(replica, "user"))]


def _position_cells(replica: object) -> list[str]:
    file, lag = field(replica, "file"), field(replica, "lag_bytes")
    if file is None:
        return ["-", "-"]
    return [f"{text(file)}:{text(field(replica, 'position'))}", "purged" if lag is None else size(lag)]


def account_options(command: _Command) -> _Command:
    """Add the options for the account with which a server replicates."""
    for option in (
        click.option("--node-ca", metavar="FILE", default="",
                     help="The CA file, on the server's host, with which it verifies the nodes."),
        click.option("--password-file", metavar="FILE", type=FILE,
                     help="A file with that account's password. By default, it is taken from the cluster's directory."),
        click.option("--user", metavar="NAME",
                     help="The cluster's account with which the server replicates. By default, repl."),
    ):  # fmt: skip
        command = option(command)
    return command


@click.group()
def replicas() -> None:
    """Add, verify, list, disconnect and forget the cluster's replicas."""


@replicas.command("add")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@account_options
@directory_option
@defaults_file_option
@fill_options
@click.option("--dry-run", is_flag=True, help="Check everything and print the SQL, but change nothing.")
@output_option
@with_client
def add_replica(
    client: AdminClient,
    form: Format,
    server: Address,
    user: str | None,
    password_file: Path | None,
    node_ca: str,
    directory: Path,
    defaults_file: Path | None,
    fill: FillOptions,
    dry_run: bool,
) -> None:
    """Fill an empty server, and make it a read-only replica of the cluster.

    The data comes from the newest backup, or with --from from a running server. It includes the accounts, which
    replace the server's own. The copy is compared with its original, and a difference is a failure. The command ends
    when the server has caught up. After an interruption, run it again.
    """
    if dry_run and form != "table":
        raise click.UsageError("--dry-run prints SQL, so it excludes --output")
    with needs_node_extra():
        from kingbus_node.cli import replicas_add
    account, fill = replicas_add.with_defaults(directory, user, password_file, node_ca, fill)
    replicas_add.add(client, server, account, fill, defaults_file, form, dry_run=dry_run)


def _check_patterns(_context: click.Context, _option: click.Parameter, patterns: Sequence[str]) -> Sequence[str]:
    try:
        for pattern in patterns:
            split_pattern(pattern)
    except ValueError as error:
        raise click.BadParameter(str(error)) from error
    return patterns


@replicas.command("verify")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@click.option("--against", type=ServerAddress(), help="Compare with this server instead of the source.")
@click.option(
    "--table", "tables", metavar="PATTERN", multiple=True, callback=_check_patterns,
    help="Only this table: shop.orders, 'shop.*', or orders in any database. * is the only wildcard. Repeatable.",
)  # fmt: skip
@defaults_file_option
@click.option(
    "--source-defaults-file", metavar="FILE", type=FILE,
    help="An option file with a login on the source and on --against, if that differs from --defaults-file.",
)  # fmt: skip
@click.option(
    "--timeout", type=parse_duration, metavar="DURATION", default="60s", show_default=True,
    help="How long to wait for a server to catch up, and for each table that is too busy.",
)  # fmt: skip
@click.option(
    "--clear-mark", is_flag=True,
    help="If the server is equal, remove the mark that keeps it from being a candidate or a donor.",
)  # fmt: skip
@output_option
@with_client
def verify_replica(
    client: AdminClient,
    server: Address,
    against: Address | None,
    tables: Sequence[str],
    defaults_file: Path | None,
    source_defaults_file: Path | None,
    timeout: float,
    clear_mark: bool,
    form: Format,
) -> None:
    """Compare a running replica with the source: its rows, definitions and accounts.

    The command writes nothing, and holds up the source's writes to a table for at most a second at a time. It exits
    with 0 if the servers are equal, with 1 if they differ, and with 3 if it could not compare everything.
    """
    if clear_mark and against is not None:
        raise click.UsageError("--clear-mark needs a comparison with the source, so it excludes --against")
    with needs_node_extra():
        from kingbus_node.cli import replicas_verify
        from kingbus_node.jobs.copies.verify.replica import Request
    request = Request(against, tables, timeout, clear_mark)
    outcome = replicas_verify.verify(client, server, request, (defaults_file, source_defaults_file), form)
    sys.exit(replicas_verify.EXIT_CODES[outcome])


@replicas.command("list")
@click.option("--all", "show_all", is_flag=True, help="Include replicas that disconnected in the last 30 days.")
@output_option
@with_client
def list_replicas(client: AdminClient, form: Format, show_all: bool) -> None:
    """List the replicas of all nodes, with the binlog position that each has been sent, and any table filter.

    To see how much a replica has applied, run SHOW REPLICA STATUS on it. For a semi-sync replica, -o json shows the
    acknowledged position in acked_file and acked_position.
    """
    # Unlike /v1/replicas, the status names the nodes that did not respond.
    response = client.get("/v1/status?all=true" if show_all else "/v1/status")
    add_table = add_replicas if show_all else add_connected
    show(items(field(response, "replicas")), form, lambda listed: add_table(Report(), items(listed)))
    unreachable = [text(name) for name in items(field(response, "silent"))]
    if unreachable:
        click.echo(f"{', '.join(unreachable)} did not respond: replicas connected there are not shown", err=True)


def add_connected(report: Report, replicas: Sequence[object]) -> Report:
    report.table(REPLICA_COLUMNS, [replica_row(replica) for replica in replicas])
    _add_filters(report, replicas)
    if outdated := [text(field(r, "id")) for r in replicas if field(r, "old_password")]:
        report.pairs({"With an old password:": ", ".join(outdated)})
    errant = {text(field(r, "id")): text(field(r, "only_there")) for r in replicas if field(r, "only_there")}
    if errant:
        report.pairs({f"Errant transactions on {replica}:": gtids for replica, gtids in errant.items()})
    return report


def add_replicas(report: Report, replicas: Sequence[object]) -> Report:
    """Add a table of replicas that may be disconnected, and the errors of those that were refused."""
    report.table(_ALL_COLUMNS, [_history_row(replica) for replica in replicas])
    _add_filters(report, replicas)
    refused = {text(field(r, "id")): text(field(r, "error")) for r in replicas if field(r, "error")}
    if refused:
        report.pairs({f"{replica} was refused:": why for replica, why in refused.items()})
    return report


def _add_filters(report: Report, replicas: Sequence[object]) -> None:
    """Add a line for each replica with a table filter. A filter is too long for a column."""
    filters = {
        f"Filter of {text(field(r, 'id'))}:": f"{text(field(r, 'tables'))} ({size(field(r, 'saved_bytes'))} saved)"
        for r in replicas
        if field(r, "tables")
    }
    if filters:
        report.pairs(filters)


def _history_row(replica: object) -> Sequence[str]:
    last_seen = field(replica, "last_seen")
    seen = f"{seconds(max(0.0, time.time() - last_seen))} ago" if isinstance(last_seen, int) else "connected"
    return [*_identity_cells(replica), *_position_cells(replica), seen, text(field(replica, "node"))]


@replicas.command("kill")
@click.argument("replica")
@with_client
def kill_replica(client: AdminClient, replica: str) -> None:
    """Disconnect a replica. REPLICA is its ID in `kingbus replicas list`. A running replica reconnects."""
    client.send("DELETE", f"/v1/replicas/{quote(replica, safe='')}")
    click.echo(f"Disconnected {replica}.", err=True)


@replicas.command("forget")
@click.argument("replica")
@click.option(
    "--filtered",
    is_flag=True,
    help="Only forget that it was a filtered replica, because you have replaced its data with a full copy.",
)
@with_client
def forget_replica(client: AdminClient, replica: str, filtered: bool) -> None:
    """Forget a disconnected replica that will not return. REPLICA is its ID in `kingbus replicas list --all`.

    Retention no longer keeps binlogs for it, and it no longer affects the cluster's health.
    """
    path = f"/v1/replicas/{quote(replica, safe='')}"
    if filtered:
        client.send("DELETE", f"{path}/filtered", seconds=COMMAND_TIMEOUT)
        click.echo(f"{replica} no longer counts as a filtered replica.", err=True)
    else:
        client.send("DELETE", f"{path}?away=true")
        click.echo(f"Forgot {replica}. Retention no longer keeps binlogs for it.", err=True)
