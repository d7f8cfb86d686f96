"""``kingbus source install-plugin``."""

from typing import Literal

import click

from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import ServerAddress, defaults_file_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.util.addresses import Address
lazy from kingbus_node.jobs.changes.install_plugin import InstallPluginRequest, install_server_plugin


@click.command("install-plugin")
@click.argument("server", metavar="HOST:PORT", type=ServerAddress())
@click.argument("plugin", type=click.Choice(["semi-sync", "clone"]))
@click.option(
    "--accept-hang-risk",
    is_flag=True,
    help="Install the plugin even if there is no safe way. If a client connects at that moment, the server can hang "
    "until it is killed.",
)
@defaults_file_option
@click.option("--dry-run", is_flag=True, help="Print the SQL, but change nothing.")
@output_option
@with_job
def install_plugin(
    job: JobOptions, form: Format, server: Address, plugin: Literal["semi-sync", "clone"], accept_hang_risk: bool
) -> None:
    """Install the semi-sync or clone plugin on a running MySQL server.

    A plain INSTALL PLUGIN can hang a busy server that has settings from SET PERSIST. This command avoids that, and also
    works on a read-only replica. If there is no safe way, it changes nothing, prints the line for my.cnf, and exits
    with 3.
    """
    with job.running(server) as context:
        if install_server_plugin(context, InstallPluginRequest(server, plugin, accept_hang_risk)):
            action = "installed"
            line = f"Installed the {plugin} plugin on {server}."
        else:
            action = "unchanged"
            line = f"{server} already has the {plugin} plugin."
        fields = {"server": str(server), "plugin": plugin, "action": action}
        print_outcome(fields, [] if job.dry_run else [line], form, dry_run=job.dry_run)
