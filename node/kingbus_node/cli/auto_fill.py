"""The program of the operator's Job for ``failover.autoFill``. Operators of other releases rely on its arguments."""

from pathlib import Path

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import FILE, ServerAddress
from kingbus_node.cli.output import printable
from kingbus_node.config.loader import configured_source
from kingbus_node.jobs.changes.candidates.fill import FillRequest, fill_empty_server
from kingbus_node.jobs.copies.attach import describe_lag
from kingbus_node.jobs.copies.inputs import read_account
from kingbus_node.jobs.copies.report import CopyDiffersError, summarize
from kingbus_node.util.addresses import Address
from kingbus_node.util.server_text import without_keys


@click.command()
@click.argument("server", type=ServerAddress())
@click.option("--config", type=FILE, required=True, help="The nodes' configuration file.")
@click.option("--login", type=Path, required=True, help="A directory with an administrator's username and password.")
@click.option("--user", required=True, help="The user with which the server replicates from the cluster.")
@click.option("--password-file", type=FILE, required=True, help="That user's password.")
@click.option("--node", type=ServerAddress(), envvar="REPLICAS_SERVICE", help="Where the server is to connect.")
@click.option("--from", "donor", type=ServerAddress(), help="In a standby, the server to copy in place of the source.")
@click.option("--from-login", "donor_login", type=Path, help="A directory with the username and password for --from.")
@with_client
@with_job
def main(
    job: JobOptions,
    server: Address,
    login: Path,
    user: str,
    password_file: Path,
    node: Address | None,
    donor: Address | None,
    donor_login: Path | None,
) -> None:
    """Fill a listed server if it is empty."""
    if donor_login is not None and donor is None:
        raise click.UsageError("--from-login needs --from")
    with job.running(server, again="The next attempt continues") as context:
        if job.config is None or (settings := configured_source(job.config)) is None:
            raise click.ClickException(
                f"{job.config} has no valid `source` section: expected the nodes' configuration file"
            )
        account = read_account(user, password_file, "")
        request = FillRequest(server, settings, login, account, node, donor, donor_login)
        try:
            added = fill_empty_server(context, request)
        except CopyDiffersError as error:  # it quotes rows, and the operator puts this error into a condition
            tables = summarize([without_keys(one) for one in error.differences])
            raise click.ClickException(printable(f"{server} differs from its original: {tables}")) from None
    if added.report is not None:
        for line in added.report.lines():
            click.echo(printable(line))
    click.echo(f"{server} is a replica of the cluster, {describe_lag(added.lag)}.")


if __name__ == "__main__":
    main()
