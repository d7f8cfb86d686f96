"""``kingbus source install-hook``."""

import sys

import click

from kingbus_node.cli.drain.command import render_hook
from kingbus_node.cli.options import ServerAddress
from kingbus_node.cli.output import printable
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.cluster_files.apply.machine import Machine, MachineError
lazy from kingbus_node.jobs.cluster_files.setup.hosts import is_this_machine


@click.command("install-hook")
@click.argument("servers", nargs=-1, required=True, metavar="HOST:PORT...", type=ServerAddress())
def install_hook(servers: tuple[Address, ...]) -> None:
    """Let systemd drain these database servers whenever it stops them.

    This logs in to each host as root by SSH, or uses sudo on this machine. It restarts nothing, and is safe to run
    again. It exits with 1 if a host is left without the hook.
    """
    is_complete = True
    for server in servers:
        machine = Machine(server.host, is_local=is_this_machine(server.host))
        try:
            machine.run_script(render_hook("install"), str(server.port))
        except MachineError as error:
            is_complete = False
            click.echo(printable(Message(f"{server} has no shutdown hook: ", error)), err=True)
        else:
            click.echo(f"{server} has the shutdown hook.")
    if not is_complete:
        script = suggest("source drain --print install")
        advice = Message("Without it, a shutdown stops writes until the server is back. Run the script of ", script)
        click.echo(printable(Message(advice, " there as root.")), err=True)
        sys.exit(1)
