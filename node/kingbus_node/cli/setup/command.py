"""``kingbus setup``: writes the files for each host, and prints the commands that start the cluster."""

from __future__ import annotations

import shlex
import tempfile
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.output import printable
from kingbus_node.util.addresses import MYSQL_PORT

if TYPE_CHECKING:
    from kingbus_node.cli.setup.hosts import SharedSettings

_INSTALL = """\
id kingbus >/dev/null 2>&1 || useradd --system --home-dir /var/lib/kingbus --shell /usr/sbin/nologin kingbus
chown -R root:kingbus /etc/kingbus
chmod -R u=rwX,g=rX,o= /etc/kingbus
mv /etc/kingbus/kingbus.service /etc/systemd/system
systemctl daemon-reload
systemctl enable --now kingbus"""
_INSTALL_LOCAL = """\
sudo mkdir -p /etc/kingbus
sudo cp -r {directory}/{first}/. /etc/kingbus
sudo sh -c '
{install}'
"""
_INSTALL_REMOTE = """\
for host in {hosts}; do
ssh -n root@$host mkdir -p /etc/kingbus
scp -r {directory}/$host/* root@$host:/etc/kingbus
ssh -n root@$host '
{install}'
done
"""
_CLIENT_ENV = """\
export KINGBUS_ADMIN={nodes}
export KINGBUS_ADMIN_CA_FILE={directory}/{first}/peer/ca.crt
export KINGBUS_ADMIN_TOKEN_FILE={directory}/{first}/token
"""
# Unlike systemctl, `&` returns before the node listens.
_WAIT_STARTED = """\
for node in {started}; do
for try in $(seq 60); do kingbus status --admin $node >/dev/null 2>&1 && break; sleep 1; done
done
"""
# A cluster is degraded until its new nodes have caught up. The wait is bounded, because it may have other problems.
_STATUS = """\
for try in $(seq 30); do kingbus status --check >/dev/null && break; sleep 1; done
kingbus status"""


@click.command()
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@click.option("--source", metavar="HOST:PORT", help="The MySQL or MariaDB server to replicate from.")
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
    default="cluster",
    show_default=True,
    metavar="DIR",
    type=click.Path(file_okay=False, path_type=Path),
    help="The directory to write the files to.",
)
def setup(
    hosts: tuple[str, ...], source: str | None, user: str | None, password_file: Path | None, port: int, directory: Path
) -> None:
    """Write the configuration for a cluster on one or three hosts, and print the commands that start it.

    The command prompts for missing options, and checks that it can replicate from the source. If --to names the
    directory of an earlier setup, the hosts are added to that cluster without prompts. If a HOST already has files
    there, nothing is written: the printed commands install the same node on a replacement machine.
    """
    with needs_node_extra():
        from kingbus_node.cli.setup import hosts as parts
        from kingbus_node.cluster.transport.certificates import CertificatesError
        from kingbus_node.config.loader import ConfigError
        from kingbus_node.source.errors import SourceError
        from kingbus_node.util.addresses import Address
    known = parts.known_hosts(directory)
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
            shared, local = parts.read_shared(directory / known[0]), []
        elif known:
            shared = parts.read_shared(directory / known[0])
            local = parts.resolve_hosts(hosts, shared.port, known)
            if shared.source_is_loopback and set(hosts) - set(local):
                raise click.ClickException(
                    "the source has a loopback address, which nodes on other machines cannot reach. Switch to an "
                    "address that all can reach with `kingbus source switch HOST:PORT`, and put it into "
                    f"{directory / known[0]}/kingbus.yaml"
                )
            parts.check_reachable([*known, *hosts])
        else:
            local = parts.resolve_hosts(hosts, port)
            parts.check_reachable(hosts)
            shared = _prompt_for_source(source, user, password_file, port, has_remote=bool(set(hosts) - set(local)))
        if not reinstall:
            parts.write(directory, hosts, shared)
    except (parts.SetupError, SourceError, CertificatesError, ConfigError, ValueError, OSError) as error:
        raise click.ClickException(str(error)) from error

    first = (known or hosts)[0]
    if reinstall:
        click.echo(f"{directory} already has files for {', '.join(hosts)}: they set up the same node on a new machine.")
    click.echo(f"Keep {directory} private: it contains passwords, and the cluster's CA in {directory}/certs.")
    click.echo(f"Replicas log in as {parts.REPLICAS_USER}; the password is in {directory}/{first}/repl.password.")
    urls = {
        host: f"https://{Address(host, parts.read_shared(directory / host).admin_port)}" for host in (*known, *hosts)
    }
    joining = [str(Address(host, shared.raft_port)) for host in (hosts if known else hosts[1:]) if not reinstall]
    join = "" if known else f"kingbus init --voters {len(hosts)}\n"
    join += f"kingbus members add {' '.join(joining)}\n" if joining else ""
    values = {
        "hosts": " ".join(hosts),
        "first": first,
        "directory": shlex.quote(str(directory.absolute())),
        "install": _INSTALL,
        "nodes": ",".join(urls.values()),
        "started": " ".join(urls[host] for host in hosts),
    }
    if len(local) > 1 and len(local) == len(hosts):
        click.echo(f"{', '.join(local)} are all this machine. To try the cluster here, run:\n")
        for host in hosts:
            # A node would resolve a relative path against its configuration file.
            home = shlex.quote(str(directory.absolute() / host))
            click.echo(f"KINGBUS_NODE__DATA_DIR={home}/{parts.TRIAL_DATA} kingbus node --config {home}/kingbus.yaml &")
        click.echo((_CLIENT_ENV + _WAIT_STARTED + join + _STATUS).format(**values))
        click.echo("\nThe commands below are for one machine each.")
    click.echo("Install Kingbus in /opt/kingbus on each host, then start the nodes:\n")
    single_host = not known and local == list(hosts) and len(hosts) == 1
    click.echo(((_INSTALL_LOCAL if single_host else _INSTALL_REMOTE) + _CLIENT_ENV + join + _STATUS).format(**values))


def _prompt_for_source(
    source: str | None, user: str | None, password_file: Path | None, port: int, *, has_remote: bool
) -> SharedSettings:
    """Prompt for the missing source settings until they work. `has_remote`: some nodes are on other machines."""
    from kingbus_node.cli.setup import hosts as parts
    from kingbus_node.source.errors import SourceError
    from kingbus_node.util.addresses import Address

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
                version, shared = parts.probe_source(endpoint, account, file, port)
            click.echo(printable(f"Kingbus can replicate from {endpoint}. It is {version}."))
            return shared
        except (parts.SetupError, SourceError, ValueError) as error:
            if not retries or (source and user and password_file):
                raise
            click.echo(printable(f"{error}\nTry again; Enter keeps the previous answer.", lines=True), err=True)
    raise AssertionError
