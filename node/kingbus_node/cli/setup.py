"""``kingbus setup``: writes the files for each host, and the script that installs them."""

import functools
import tempfile
from collections.abc import Callable, Iterator, Sequence
from dataclasses import asdict
from pathlib import Path

import click

from kingbus_node.cli.options import new_directory_option
from kingbus_node.cli.output import Format, output_option, print_result, printable
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest
lazy from kingbus_node.cluster.transport.certificates import CertificatesError
lazy from kingbus_node.config.loader import ConfigError
lazy from kingbus_node.config.values import parse_groups
lazy from kingbus_node.dbserver.dba.errors import OperationError
lazy from kingbus_node.dbserver.errors import ServerError
lazy from kingbus_node.jobs.changes.setup import SetupRequest, SetupResult, is_prepared, probe_source, set_up_cluster
lazy from kingbus_node.jobs.cluster_files.files import CONFIGURATION, REPLICAS_USER
lazy from kingbus_node.jobs.cluster_files.setup.hosts import SetupError, SharedSettings


@click.command()
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@click.option(
    "--source", metavar="HOST:PORT", help="The server to replicate from, if `kingbus source prepare` was not used."
)
@click.option("--user", help="The replication user on the source.")
@click.option(
    "--password-file",
    metavar="FILE",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    help="A file with the replication user's password. Without it, the command prompts for the password.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65535),
    default=MYSQL_PORT,
    show_default=True,
    help="The port on which the nodes serve replicas.",
)
@click.option(
    "--zone",
    "zones",
    metavar="ZONE=HOST[,HOST...]",
    multiple=True,
    help="A zone, such as a site, with its nodes and database servers, by the hosts in their addresses. Repeat it for "
    "each zone. The status then says whether the cluster survives the loss of a zone.",
)
@new_directory_option(
    "The directory to write the files to. If you ran `kingbus source prepare`, use the same directory."
)
@output_option
def setup(
    hosts: tuple[str, ...],
    source: str | None,
    user: str | None,
    password_file: Path | None,
    port: int,
    zones: tuple[str, ...],
    directory: Path,
    form: Format,
) -> None:
    """Write the configuration for a cluster on one or three hosts, and a script that installs and starts it.

    The command takes the result of `kingbus source prepare` from --to, or else prompts for the source and its account.
    It checks that it can replicate from the source. If --to names the directory of an earlier setup, the hosts are
    added to that cluster. If the HOSTs already have files there, the script only runs `kingbus config apply --start`.
    """
    if is_prepared(directory) and (source or user or password_file):
        raise click.UsageError(
            f"{directory / CONFIGURATION} already names the source and its account. Leave out --source, --user and "
            "--password-file, or choose another directory with --to"
        )
    members_by_zone = _parse_zones(zones)
    ask = functools.partial(click.prompt, err=form != "table")
    if not hosts:
        answer = ask("Hosts of the nodes (one or three), by names or addresses that all of them can reach")
        hosts = tuple(answer.replace(",", " ").split())
    ask_source = functools.partial(_prompt_for_source, ask, source, user, password_file, port)
    try:
        result = set_up_cluster(SetupRequest(directory, hosts, port, ask_source, members_by_zone))
    except (SetupError, OperationError, ServerError, CertificatesError, ConfigError, ValueError, OSError) as error:
        raise click.ClickException(printable(error, lines=True)) from error
    print_result(asdict(result), form, "\n".join(_describe(result)))


def _parse_zones(options: Sequence[str]) -> dict[str, tuple[str, ...]]:
    """Return the members of each zone in the values of --zone."""
    zones: dict[str, str] = {}
    for option in options:
        zone, _, members = option.partition("=")
        if not members.strip(", "):
            raise click.BadParameter(f"{option}: expected ZONE=HOST[,HOST...]", param_hint="--zone")
        zones[zone] = f"{zones.get(zone, '')},{members}"
    try:
        return parse_groups(zones)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--zone") from error


def _describe(result: SetupResult) -> Iterator[str]:
    directory = result.directory
    hosts = ", ".join(result.hosts)
    yield from map(printable, result.notes)
    if not result.added:
        advice = Message("After a change, ", suggest("config apply"), " is enough.")
        yield f"{directory} already has files for {hosts}. {printable(advice)}"
        if result.first_script:
            yield f"If the cluster has never been started, run {result.first_script} instead."
    yield f"Keep {directory} private: it contains passwords, and the cluster's CA in {directory}/certs."
    yield f"Replicas log in as {REPLICAS_USER}; the password is in {result.replicas_password_file}."
    if result.trial:
        yield f"{hosts} are all this machine. To try the cluster here, run:\n\n{result.trial}"
        yield "The commands below are for one machine each."
    yield "Install Kingbus in /opt/kingbus on each host, then start the nodes:\n"
    yield f"{shell_words(result.script)}\n. {shell_words(result.environment)}"


def _prompt_for_source(
    ask: Callable[..., str],
    source: str | None,
    user: str | None,
    password_file: Path | None,
    port: int,
    has_remote: bool,
) -> tuple[str, SharedSettings]:
    """Prompt for the missing source settings until they work. `has_remote`: some nodes are on other machines."""
    address = source
    account = user
    for retries in (2, 1, 0):
        try:
            address = source or ask("Source, as HOST:PORT", default=address)
            endpoint = Address.parse(address, MYSQL_PORT)
            if endpoint.is_loopback and has_remote:
                raise SetupError(f"{endpoint} is a loopback address: expected an address that all nodes can reach")
            account = user or ask("Replication user", default=account)
            with tempfile.TemporaryDirectory() as private:
                file = password_file or Path(private) / "password"
                if password_file is None:
                    file.write_text(ask("Password", hide_input=True), encoding="utf-8")
                return probe_source(endpoint, account, file, port)
        except (SetupError, ServerError, ValueError) as error:
            if not retries or (source and user and password_file):
                raise
            message = Message(error, "\nTry again; Enter keeps the previous answer.")
            click.echo(printable(message, lines=True), err=True)
    raise AssertionError
