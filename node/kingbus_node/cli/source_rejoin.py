"""``kingbus source rejoin``: makes a former source a replica, if need be after a rewind or a rebuild."""

import time
from pathlib import Path
from typing import Final

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import discard_unlogged_option, fill_options
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import FILE, ServerAddress, defaults_file_option
from kingbus_node.cli.output import Format, output_option, print_data, printable
from kingbus_node.jobs.copies.fill_options import FillOptions
from kingbus_node.util.addresses import Address
lazy from kingbus_node.jobs.copies.inputs import read_account
lazy from kingbus_node.jobs.recovery.rewind.rejoin import RejoinOutcome, RejoinRequest, rejoin_server

EXIT_CANNOT_REWIND: Final = 3


@click.command("rejoin")
@click.argument("server", metavar="HOST:PORT")
@click.option(
    "--rewind",
    is_flag=True,
    help="First undo the server's errant transactions (those that the current source lacks). The tables that they "
    "changed are then compared with the source's.",
)
@click.option(
    "--rebuild",
    is_flag=True,
    help="First delete all data on the server, and load a new copy from a backup or from the --from server, as "
    "`kingbus replicas add` does.",
)
@click.option(
    "--against",
    type=ServerAddress(),
    help="With --rewind in a standby of another Kingbus cluster, that cluster's source, with which the server is "
    "compared. Give its login with --source-defaults-file.",
)
@click.option("--yes", is_flag=True, help="With --rebuild, delete the server's data without asking for confirmation.")
@discard_unlogged_option
@click.option(
    "--dry-run", is_flag=True, help="With --rewind or --rebuild, run the checks and print the SQL, but change nothing."
)
@defaults_file_option
@click.option(
    "--save-dir",
    metavar="DIR",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="The directory in which --rewind and --rebuild save the server's errant transactions before removing them. By "
    "default, the current directory.",
)
@click.option(
    "--user",
    metavar="NAME",
    help="The replication user with which the server logs in to Kingbus (see `kingbus users list`). By default, "
    "Kingbus chooses one.",
)
@click.option("--password-file", metavar="FILE", type=FILE, help="A file with the password of --user.")
@fill_options
@output_option
@with_client
@with_job
def rejoin_source(
    job: JobOptions,
    form: Format,
    server: str,
    rewind: bool,
    rebuild: bool,
    against: Address | None,
    save_dir: Path | None,
    user: str | None,
    password_file: Path | None,
    fill: FillOptions,
) -> None:
    """Make a former source, or another candidate, a replica of the cluster.

    A server with errant transactions needs --rewind or --rebuild. Both log in to it with --defaults-file, save those
    transactions to a file, wait until it has caught up, and compare its data. After an interruption, run the same
    command again. The exit code is 3 if the server cannot be rewound, or differs from the source after the undo.
    """
    if rewind and rebuild:
        raise click.UsageError("give --rewind or --rebuild, not both")
    if against is not None and not rewind:
        raise click.UsageError("--against needs --rewind")
    if not rebuild:
        _refuse_options_of_rebuild(fill)
    if (user is None) != (password_file is None):
        raise click.UsageError("--user and --password-file need each other: give both, or neither")
    if job.dry_run and form != "table":
        raise click.UsageError("--dry-run prints SQL, so it excludes --output")
    if rewind or rebuild:
        _rewind_or_rebuild(job, form, server, save_dir or Path(), user, password_file, fill, against, rebuild=rebuild)
        return
    if job.dry_run or job.defaults_file or save_dir or user or fill != FillOptions():
        raise click.UsageError(
            "--dry-run, --defaults-file, --source-defaults-file, --accept-differences, --save-dir, --user and --node "
            "need --rewind or --rebuild"
        )
    job.client.rejoin(server)
    print_data({"server": server, "action": "rejoined"}, form)
    click.echo(f"{server} is now a replica of the cluster.", err=True)


def _refuse_options_of_rebuild(fill: FillOptions) -> None:
    """Raise UsageError for any of the `fill` options that only --rebuild takes."""
    if fill.discard_unlogged:
        raise click.UsageError("--discard-unlogged needs --rebuild")
    also_for_rewind = FillOptions(
        source_defaults_file=fill.source_defaults_file, accept_differences=fill.accept_differences, nodes=fill.nodes
    )
    if fill != also_for_rewind:
        raise click.UsageError("the options that choose a copy, such as --from and --backup, need --rebuild")


def _rewind_or_rebuild(
    job: JobOptions,
    form: Format,
    server: str,
    save_dir: Path,
    user: str | None,
    password_file: Path | None,
    fill: FillOptions,
    against: Address | None,
    *,
    rebuild: bool,
) -> None:
    """Run the job that logs in to the server, and print its outcome."""
    address = ServerAddress().convert(server, None, None)
    started = time.monotonic()
    with job.running(address) as context:
        account = None if user is None or password_file is None else read_account(user, password_file)
        outcome = rejoin_server(context, RejoinRequest(address, fill, account, save_dir, rebuild, against))
    print_data(_as_json(address, outcome, time.monotonic() - started), form)
    exit_if_refused(outcome)
    if form == "table" and not job.dry_run:
        click.echo(printable(outcome.describe(address)))


def exit_if_refused(outcome: RejoinOutcome) -> None:
    """If the server could not be rewound, print why as an error, and exit with `EXIT_CANNOT_REWIND`."""
    if outcome.refusal is not None:
        click.ClickException(printable(outcome.refusal)).show()
        raise click.exceptions.Exit(EXIT_CANNOT_REWIND)


def _as_json(server: Address, outcome: RejoinOutcome, seconds: float) -> dict[str, object]:
    return {
        "server": str(server),
        **outcome.result.to_json(),
        **outcome.report.to_json(),
        "reason": None if outcome.refusal is None else str(outcome.refusal.code),
        "seconds": round(seconds, 3),
    }
