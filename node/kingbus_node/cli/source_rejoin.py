"""``kingbus source rejoin``: its options, and the plain form, which only asks the leader."""

from __future__ import annotations

from pathlib import Path

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.fill_options import fill_options
from kingbus_node.cli.options import FILE, ServerAddress, defaults_file_option
from kingbus_node.cli.output import Format, Report, output_option, show
from kingbus_node.jobs.copies.fill_options import FillOptions


@click.command("rejoin")
@click.argument("server", metavar="HOST:PORT")
@click.option("--rewind", is_flag=True, help="First undo its errant transactions, and then compare their tables.")
@click.option("--rebuild", is_flag=True, help="First delete all its data, and fill it as `replicas add` does.")
@click.option("--yes", is_flag=True, help="Rebuild it without asking.")
@click.option("--dry-run", is_flag=True, help="Run the checks and print the SQL, but change nothing.")
@defaults_file_option
@click.option(
    "--save-dir",
    metavar="DIR",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    help="Where to save the errant transactions. By default, the current directory.",
)
@click.option("--user", metavar="NAME", help="An account in serve.users_file. By default, the leader chooses one.")
@click.option("--password-file", metavar="FILE", type=FILE, help="A file with the password of --user.")
@fill_options
@output_option
@with_client
def rejoin_source(
    client: AdminClient,
    form: Format,
    server: str,
    rewind: bool,
    rebuild: bool,
    yes: bool,
    dry_run: bool,
    defaults_file: Path | None,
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
    shared = FillOptions(
        source_defaults_file=fill.source_defaults_file, accept_differences=fill.accept_differences, nodes=fill.nodes
    )
    if not rebuild and fill != shared:
        raise click.UsageError("the options that choose a copy, such as --from and --backup, need --rebuild")
    if (user is None) != (password_file is None):
        raise click.UsageError("--user and --password-file need each other")
    if dry_run and form != "table":
        raise click.UsageError("--dry-run prints SQL, so it excludes --output")
    if rewind or rebuild:
        with needs_node_extra():
            from kingbus_node.cli import rewind as steps
            from kingbus_node.dbserver.dba.errors import OperationError
            from kingbus_node.jobs.copies.inputs import read_account

        try:
            account = None if user is None or password_file is None else read_account(user, password_file)
        except OperationError as error:
            raise click.ClickException(str(error)) from error
        address = ServerAddress().convert(server, None, None)
        options = steps.RejoinOptions(address, defaults_file, account, save_dir or Path(), fill, rebuild, yes, dry_run)
        steps.run(client, options, form)
        return
    if dry_run or defaults_file or save_dir or user or shared != FillOptions():
        raise click.UsageError(
            "--dry-run, --defaults-file, --source-defaults-file, --accept-differences, --save-dir, --user and --node "
            "need --rewind or --rebuild"
        )
    client.send("POST", "/v1/source/readmit", {"server": server}, COMMAND_TIMEOUT)
    if form != "table":
        show({"server": server, "action": "rejoined"}, form, lambda _: Report())
    click.echo(f"{server} is now a replica of the cluster.", err=True)
