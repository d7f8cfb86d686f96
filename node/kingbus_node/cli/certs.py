"""``kingbus certs``: creates the certificates with which nodes authenticate to each other and to clients."""

from pathlib import Path

import click

from kingbus_node.cli.options import DIR
from kingbus_node.cli.output import Format, output_option, print_result
lazy from kingbus_node.cluster.transport.certificates import CertificatesError, create_certificates


@click.command()
@click.argument("hosts", metavar="HOST...", nargs=-1, required=True)
@click.option(
    "--to",
    "directory",
    default="certs",
    show_default=True,
    metavar="DIR",
    type=DIR,
    help="The directory for the certificates and their CA.",
)
@output_option
def certs(hosts: tuple[str, ...], directory: Path, form: Format) -> None:
    """Create TLS certificates for the Kingbus nodes. Each HOST is the host in one node's raft.advertise setting.

    Use tls.crt and tls.key for raft.tls. Use server.crt and server.key for admin.tls and serve.tls, because Go programs
    such as Prometheus cannot parse tls.crt.

    The first run also creates a CA, which later runs reuse. Nothing is overwritten. Copy to each node the directory
    named after its host. Keep ca.key private: it can issue certificates that the cluster trusts.
    """
    try:
        expiry = create_certificates(directory, hosts)
    except (CertificatesError, OSError) as error:
        raise click.ClickException(str(error)) from error
    paths = {host: f"{directory / host}/" for host in hosts}
    lines = [f"{path}  for {host}: ca.crt, tls.crt, tls.key, server.crt, server.key" for host, path in paths.items()]
    message = "\n".join([*lines, f"They are valid until {expiry:%Y-%m-%d}."])
    print_result({"folders": paths, "good_until": f"{expiry:%Y-%m-%d}"}, form, message)
