"""``kingbus replicas``: adds, verifies, lists, disconnects and forgets replicas."""

import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.connection import AdminError
from kingbus_node.api.replicas import Replica
from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import fill_options, gtid_position_option
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import (
    FILE,
    Duration,
    ServerAddress,
    all_of,
    defaults_file_option,
    directory_option,
    table_option,
)
from kingbus_node.cli.output import (
    Format,
    Report,
    ago,
    output_option,
    print_result,
    printable,
    seconds,
    show,
    size,
    text,
)
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text
lazy from kingbus_node.cli.replicas_verify import EXIT_CODES, print_failure, print_verdict
lazy from kingbus_node.jobs.changes.node_accounts import set_up_listed_replica
lazy from kingbus_node.jobs.copies.add import AddReplicaRequest, add_replica
lazy from kingbus_node.jobs.copies.attach import describe_lag
lazy from kingbus_node.jobs.copies.report import FillReport
lazy from kingbus_node.jobs.copies.verify.replica import VerifyReplicaRequest, verify_replica
lazy from kingbus_node.jobs.copies.verify.verdict import Outcome

_COLUMNS = ("replica", "server id", "host", "user", "version", "sent up to", "not sent", "send lag", "node")
_ALL_COLUMNS = ("replica", "server id", "host", "user", "sent up to", "not sent", "last seen", "node")


account_options = all_of(
    click.option("--user", metavar="NAME",
                 help="The replication user with which the server logs in to Kingbus (see `kingbus users list`). By "
                 "default, repl."),
    click.option("--password-file", metavar="FILE", type=FILE,
                 help="A file with the password of the replication user (--user). By default, the password is read "
                 "from the cluster's directory."),
    click.option("--node-ca", metavar="FILE", default="",
                 help="The path, on the database server's host, of the CA file with which that server verifies the "
                 "TLS certificates of the Kingbus nodes."),
)  # fmt: skip
"""The options for the account with which a server replicates."""


@click.group()
def replicas() -> None:
    """Add, verify, list, disconnect and forget the cluster's replicas."""


@replicas.command("add")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@account_options
@directory_option
@defaults_file_option
@gtid_position_option
@fill_options
@click.option("--dry-run", is_flag=True, help="Check everything and print the SQL, but change nothing.")
@click.option("--only-check", is_flag=True, hidden=True)  # for `kubectl kingbus candidates add`, with --dry-run
@output_option
@with_client
@with_job
def add(
    job: JobOptions,
    form: Format,
    server: Address,
    user: str | None,
    password_file: Path | None,
    node_ca: str,
    fill: FillOptions,
    only_check: bool,
) -> None:
    """Copy the source's data to an empty server, and make it a read-only replica of the cluster.

    The data comes from the newest backup, or with --from from a running server. It includes the accounts, which replace
    the server's own. The copy is compared with its original, and a difference is a failure. The command ends when the
    server has caught up. After an interruption, run it again.

    A server that was started on a volume snapshot or a physical backup keeps its data, and is compared with the source.
    """
    if job.dry_run and form != "table":
        raise click.UsageError("--dry-run prints SQL, so it excludes --output")
    with job.running(server) as context:
        if password_file is None and not context.cluster.files().exists:
            raise click.UsageError(
                f"{job.directory} has no cluster's files. Name their directory with --to, or give --user and "
                "--password-file"
            )
        request = AddReplicaRequest(server, fill, user, password_file, node_ca, only_check)
        added = add_replica(context, request, lambda session: set_up_listed_replica(context, fill.config, session))
    if job.dry_run or only_check:
        return
    report = added.report
    lines: list[Text]
    if report is None:
        result = {"server": str(server), "action": "unchanged", **FillReport().to_json()}
        lines = [f"{server} already is a replica of the cluster, {describe_lag(added.lag)}."]
    else:
        result = {"server": str(server), "action": "added", **report.to_json()}
        lines = [*report.lines(), f"{server} is a replica of the cluster, {describe_lag(added.lag)}."]
    print_result(result, form, "\n".join(map(printable, lines)))


@replicas.command("verify")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@click.option("--against", type=ServerAddress(), help="Compare with this server instead of the source.")
@table_option("Only this table")
@defaults_file_option
@click.option(
    "--source-defaults-file", metavar="FILE", type=FILE,
    help="A MySQL option file with the user and password for the source and the --against server, if they differ from "
    "those in --defaults-file.",
)  # fmt: skip
@click.option(
    "--timeout", type=Duration(), metavar="DURATION", default="60s", show_default=True,
    help="How long to wait for a server to catch up, and how long to retry each table that is too busy with writes to "
    "be compared.",
)  # fmt: skip
@click.option(
    "--clear-mark", "clears_mark", is_flag=True,
    help="If the data matches, allow the server to be promoted, copied and backed up again. This removes the mark that "
    "Kingbus puts on a server whose data differed or could not be compared.",
)  # fmt: skip
@output_option
@with_client
@with_job
def verify(job: JobOptions, form: Format, server: Address, tables: Sequence[str], **options: Any) -> None:  # noqa: ANN401
    """Compare a running replica with the source: its rows, definitions and accounts.

    The command changes no data, and holds up the source's writes to a table for at most a second at a time. It exits
    with 0 if the servers are equal, with 1 if they differ, and with 3 if it could not compare everything. A failover
    candidate that differs is marked, so that it is not promoted.

    To compare all failover candidates, use `kingbus candidates verify`. Neither command checks stored binlogs or
    backups. For those, use `kingbus verify` (a node's disk), `kingbus archive verify` (object storage) or `kingbus
    backup verify` (a test restore).
    """
    # A standby of another cluster can be compared only with a server of that cluster.
    if options["clears_mark"] and options["against"] is not None and not _is_standby(job.client):
        raise click.UsageError("--clear-mark needs a comparison with the source, so it excludes --against")
    request = VerifyReplicaRequest(server, patterns=tables, **options)
    try:
        with job.running(f"cannot compare {server}", again="Run the same command again") as context:
            result = verify_replica(context, request)
    except click.ClickException as error:
        print_failure(server, error.message, form)
        sys.exit(EXIT_CODES[Outcome.INCOMPLETE])
    print_verdict(server, result.against, result.verdict, form)
    sys.exit(EXIT_CODES[result.verdict.outcome])


def _is_standby(client: AdminClient) -> bool:
    with suppress(AdminError):
        return client.status(local=True).is_standby
    return False


@replicas.command("list")
@click.option("--all", "show_all", is_flag=True, help="Include replicas that disconnected in the last 30 days.")
@output_option
@with_client
def list_replicas(client: AdminClient, form: Format, show_all: bool) -> None:
    """List the replicas of all nodes, with the binlog position that each has been sent, and any table filter.

    To see how much a replica has applied, run SHOW REPLICA STATUS on it. For a semi-sync replica, -o json shows the
    acknowledged position in acked_file and acked_position.
    """
    status = client.status(disconnected=show_all)  # unlike the list of replicas, it names the silent nodes
    add_table = add_replicas if show_all else add_connected
    show(cast("dict[str, object]", client.last_json)["replicas"], form, add_table(Report(), status.replicas))
    if status.silent:
        click.echo(
            f"{text(', '.join(status.silent))} did not respond: replicas connected there are not shown", err=True
        )


def add_connected(report: Report, replicas: Sequence[Replica]) -> Report:
    """Add a table of connected replicas, and a line for each that needs attention."""
    report.table(_COLUMNS, [_connected_row(replica) for replica in replicas])
    _add_filters(report, replicas)
    if outdated := [text(r.id) for r in replicas if r.old_password]:
        report.pairs({"With an old password:": ", ".join(outdated)})
    if stale := [text(f"{r.id} ({r.stale_login})") for r in replicas if r.stale_login]:
        report.pairs({"Unable to log in again:": ", ".join(stale)})
    if errant := {f"Errant transactions on {text(r.id)}:": r.only_there for r in replicas if r.only_there}:
        report.pairs(errant)
    return report


def add_replicas(report: Report, replicas: Sequence[Replica]) -> Report:
    """Add a table of replicas that may be disconnected, and the errors of those that were refused."""
    report.table(_ALL_COLUMNS, [_history_row(replica) for replica in replicas])
    _add_filters(report, replicas)
    if refused := {f"{text(r.id)} was refused:": r.error for r in replicas if r.error}:
        report.pairs(refused)
    return report


def _add_filters(report: Report, replicas: Sequence[Replica]) -> None:
    """Add a line for each replica with a table filter. A filter is too long for a column."""
    filters = {f"Filter of {text(r.id)}:": f"{r.tables} ({size(r.saved_bytes)} saved)" for r in replicas if r.tables}
    if filters:
        report.pairs(filters)


def _connected_row(replica: Replica) -> Sequence[str]:
    lag = seconds(replica.lag_seconds)
    return [*_identity_cells(replica), text(replica.version), *_position_cells(replica), lag, text(replica.node)]


def _history_row(replica: Replica) -> Sequence[str]:
    seen = "connected" if replica.last_seen is None else ago(replica.last_seen)
    return [*_identity_cells(replica), *_position_cells(replica), seen, text(replica.node)]


def _identity_cells(replica: Replica) -> Sequence[str]:
    host = replica.host.rpartition(":")[0].strip("[]")  # drop the client's ephemeral port
    return [text(replica.id), text(replica.server_id), host, text(replica.user)]


def _position_cells(replica: Replica) -> Sequence[str]:
    if replica.file is None:
        return ["-", "-"]
    not_sent = "purged" if replica.lag_bytes is None else size(replica.lag_bytes)
    return [f"{text(replica.file)}:{text(replica.position)}", not_sent]


@replicas.command("kill")
@click.argument("replica")
@with_client
def kill_replica(client: AdminClient, replica: str) -> None:
    """Disconnect a replica. REPLICA is its ID in `kingbus replicas list`. A running replica reconnects."""
    client.disconnect_replica(replica)
    click.echo(f"Disconnected {replica}.", err=True)


@replicas.command("forget")
@click.argument("replica")
@click.option(
    "--filtered",
    is_flag=True,
    help="Forget only that the replica once received just some tables (a table filter), which bars it from becoming "
    "the source. Use it after you have replaced its data with a full copy.",
)
@with_client
def forget_replica(client: AdminClient, replica: str, filtered: bool) -> None:
    """Forget a disconnected replica that will not return. REPLICA is its ID in `kingbus replicas list --all`.

    Retention no longer keeps binlogs for it, and it no longer affects the cluster's health.
    """
    if filtered:
        client.forget_filtered(replica)
        click.echo(f"{replica} no longer counts as a filtered replica.", err=True)
    else:
        client.forget_replica(replica)
        click.echo(f"Forgot {replica}. Retention no longer keeps binlogs for it.", err=True)
