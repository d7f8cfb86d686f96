"""``kingbus setup``: writes the files for each host, and the script that installs them."""

from __future__ import annotations

import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import DIR
from kingbus_node.cli.output import printable
from kingbus_node.cli.prepare import DIRECTORY
from kingbus_node.util.addresses import MYSQL_PORT, Address

if TYPE_CHECKING:
    from kingbus_node.jobs.cluster_files.setup.hosts import SharedSettings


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
    "--to",
    "directory",
    default=DIRECTORY,
    show_default=True,
    metavar="DIR",
    type=DIR,
    help="The directory to write the files to, and in which `kingbus source prepare` has left its own.",
)
@click.option(
    "--copies",
    is_flag=True,
    envvar="KINGBUS_SETUP_COPIES",
    help="Give each host's directory a whole copy of the settings and files, without links, for tools that edit or "
    "copy those directories (env KINGBUS_SETUP_COPIES).",
)
def setup(
    hosts: tuple[str, ...],
    source: str | None,
    user: str | None,
    password_file: Path | None,
    port: int,
    directory: Path,
    *,
    copies: bool,
) -> None:
    """Write the configuration for a cluster on one or three hosts, and a script that installs and starts it.

    The command takes the result of `kingbus source prepare` from --to, or else prompts for the source and its account.
    It checks that it can replicate from the source. If --to names the directory of an earlier setup, the hosts are
    added to that cluster. If the HOSTs already have files there, the script only runs `kingbus config apply --start`.
    """
    with needs_node_extra():
        from kingbus_node.cluster.transport.certificates import CertificatesError
        from kingbus_node.config.loader import ConfigError
        from kingbus_node.dbserver.dba.errors import OperationError
        from kingbus_node.dbserver.errors import ServerError
        from kingbus_node.jobs.cluster_files.conversion import consolidate, separate
        from kingbus_node.jobs.cluster_files.files import (
            CONFIGURATION,
            REPLICAS_PASSWORD,
            REPLICAS_USER,
            ClusterFiles,
            known_hosts,
            locked,
        )
        from kingbus_node.jobs.cluster_files.setup import haproxy
        from kingbus_node.jobs.cluster_files.setup import hosts as parts
        from kingbus_node.jobs.cluster_files.setup.scripts import INSTALL_SCRIPT, Scripts
    known = known_hosts(directory)
    is_prepared = not known and (directory / CONFIGURATION).exists()
    if is_prepared and (source or user or password_file):
        raise click.UsageError(
            f"{directory / CONFIGURATION} already names the source and its account. Leave out --source, --user and "
            "--password-file, or choose another directory with --to"
        )
    if not hosts:
        answer = click.prompt("Hosts of the nodes (one or three), by names or addresses that all of them can reach")
        hosts = tuple(answer.replace(",", " ").split())
    reinstall = set(hosts) <= set(known)
    if len(set(hosts)) < len(hosts) or (set(hosts) & set(known) and not reinstall):
        more = f"; {directory} has files for {', '.join(known)}" if known else ""
        raise click.ClickException(f"expected each host once{more}")
    if not known and len(hosts) in (0, 2):
        raise click.ClickException("expected one host or three: with two, the loss of either would stop the cluster")
    try:
        if reinstall:
            shared, local = parts.read_shared(ClusterFiles(directory)), []
        elif known:
            shared = parts.read_shared(files := ClusterFiles(directory))
            local = parts.resolve_hosts(hosts, shared.port, known)
            if shared.source_is_loopback and set(hosts) - set(local):
                raise click.ClickException(
                    "the source has a loopback address, which nodes on other machines cannot reach. Switch to an "
                    "address that all can reach with `kingbus source switch HOST:PORT`, and put it into "
                    f"{files.home / CONFIGURATION}"
                )
            parts.check_reachable([*known, *hosts])
        else:
            local = parts.resolve_hosts(hosts, port)
            parts.check_reachable(hosts)
            has_remote = bool(set(hosts) - set(local))
            if is_prepared:
                shared = _take_prepared(directory, port, has_remote=has_remote)
            else:
                shared = _prompt_for_source(source, user, password_file, port, has_remote=has_remote)
        with locked(directory):
            if not reinstall:
                parts.write(directory, hosts, shared)
            if copies:
                separate(directory)
            # A directory with whole copies keeps its layout, because scripts may edit each host's file.
            elif not reinstall and (not known or ClusterFiles(directory).is_shared):
                for note in consolidate(directory):
                    click.echo(printable(note))
            files = ClusterFiles(directory)
            scripts = Scripts(files, known, hosts, shared)
            commands = scripts.write()
            if written := haproxy.write_configuration(files):
                click.echo(printable(written))
    except (
        parts.SetupError,
        OperationError,
        ServerError,
        CertificatesError,
        ConfigError,
        ValueError,
        OSError,
    ) as error:
        raise click.ClickException(str(error)) from error

    if reinstall:
        shortcut = " After a change, `kingbus config apply` is enough." if files.is_shared else ""
        click.echo(f"{directory} already has files for {', '.join(hosts)}.{shortcut}")
        if (directory / INSTALL_SCRIPT).exists():
            click.echo(f"If the cluster has never been started, run {directory / INSTALL_SCRIPT} instead.")
    click.echo(f"Keep {directory} private: it contains passwords, and the cluster's CA in {directory}/certs.")
    password = files.home / REPLICAS_PASSWORD
    click.echo(f"Replicas log in as {REPLICAS_USER}; the password is in {password}.")
    if len(local) > 1 and len(local) == len(hosts):
        click.echo(f"{', '.join(local)} are all this machine. To try the cluster here, run:\n\n{scripts.trial()}")
        click.echo("The commands below are for one machine each.")
    click.echo(f"Install Kingbus in /opt/kingbus on each host, then start the nodes:\n\n{commands}")


def _take_prepared(directory: Path, port: int, *, has_remote: bool) -> SharedSettings:
    """Return the settings from ``source prepare``, if they work. `has_remote`: some nodes are on other machines."""
    from kingbus_node.jobs.changes.setup import take_prepared
    from kingbus_node.jobs.cluster_files.setup import hosts as parts

    version, shared = take_prepared(directory, port)
    if shared.source_is_loopback and has_remote:
        raise parts.SetupError(
            f"{directory}/kingbus.yaml names a server by a loopback address, which other hosts cannot reach"
        )
    click.echo(printable(f"Kingbus can replicate from {shared.source.endpoints[0]}. It is {version}."))
    return shared


def _prompt_for_source(
    source: str | None, user: str | None, password_file: Path | None, port: int, *, has_remote: bool
) -> SharedSettings:
    """Prompt for the missing source settings until they work. `has_remote`: some nodes are on other machines."""
    from kingbus_node.dbserver.errors import ServerError
    from kingbus_node.jobs.changes.setup import probe_source
    from kingbus_node.jobs.cluster_files.setup import hosts as parts

    address, account = source, user
    for retries in (2, 1, 0):
        try:
            address = source or click.prompt("Source, as HOST:PORT", default=address)
            endpoint = Address.parse(address, MYSQL_PORT)
            if endpoint.is_loopback and has_remote:
                raise parts.SetupError(
                    f"{endpoint} is a loopback address: expected an address that all nodes can reach"
                )
            account = user or click.prompt("Replication user", default=account)
            with tempfile.TemporaryDirectory() as private:
                file = password_file or Path(private) / "password"
                if password_file is None:
                    file.write_text(click.prompt("Password", hide_input=True), encoding="utf-8")
                version, shared = probe_source(endpoint, account, file, port)
            click.echo(printable(f"Kingbus can replicate from {endpoint}. It is {version}."))
            return shared
        except (parts.SetupError, ServerError, ValueError) as error:
            if not retries or (source and user and password_file):
                raise
            click.echo(printable(f"{error}\nTry again; Enter keeps the previous answer.", lines=True), err=True)
    raise AssertionError
