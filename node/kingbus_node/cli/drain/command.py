"""``kingbus source drain``. It asks the leader, and uses the DBA's login only if the leader cannot do it."""

import textwrap
from dataclasses import asdict
from importlib import resources
from typing import Final

import click

from kingbus_node.api.connection import NoResponseError
from kingbus_node.api.failover import DrainResult
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import Duration, ServerAddress, defaults_file_option
from kingbus_node.cli.output import Format, Report, numbered, output_option, show
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.signals import interruptible
lazy from kingbus_node.jobs.changes.drain import DirectDrainRequest, DirectDrainResult, drain_directly

_LEADER_TIMEOUT: Final = 75.0  # a little longer than the leader waits for a drain
_STATES: Final = {
    "drained": "drained and fenced: stop it now",
    "stopped": "not running",
    "undone": "no longer drained",
}


_HOOK_FILES: Final = {
    "hook": "hook.sh",
    "install": "install.sh",
    "systemd": "systemd.conf",
    "kubernetes": "kubernetes.yaml",
    "upgrade": "upgrade.cnf",
}
_SCRIPT: Final = "SCRIPT\n"
_SCRIPT_INDENT: Final = " " * 20


def render_hook(name: str) -> str:
    """Return the shutdown hook, its installer, a snippet that runs it, or the options for a package upgrade."""
    text = resources.files(__package__).joinpath(_HOOK_FILES[name]).read_text(encoding="utf-8")
    if name == "kubernetes":
        return text.replace(_SCRIPT_INDENT + _SCRIPT, textwrap.indent(render_hook("hook"), _SCRIPT_INDENT))
    if name == "install":
        return text.replace("DROP_IN\n", render_hook("systemd")).replace("HOOK\n", render_hook("hook"))
    return text


@click.command("drain")
@click.argument("server", required=False, metavar="HOST:PORT", type=ServerAddress())
@click.option(
    "--undo",
    is_flag=True,
    help="Cancel the drain, and return the server to service without restarting it. A switchover that has already "
    "happened is not reversed.",
)
@click.option(
    "--print",
    "printed",
    type=click.Choice(list(_HOOK_FILES)),
    help="Drain nothing, and print a file that automates draining. `hook` is a shell script that drains the server at "
    "shutdown, and `install` is one that installs it for systemd. `systemd` and `kubernetes` are snippets that run the "
    "hook. `upgrade` is a MySQL option file for upgrades of Debian's mysql-server package.",
)
@click.option(
    "--wait",
    type=Duration(maximum=3600),
    default="20s",
    show_default=True,
    help="Applies only if the server is the source and Kingbus's admin API does not answer: how long to wait for the "
    "cluster to switch over, before this command closes the server to applications anyway (at most 1h).",
)
@defaults_file_option
@output_option
@with_client
@with_job
def drain_server(
    job: JobOptions, form: Format, server: Address | None, undo: bool, printed: str | None, wait: float
) -> None:
    """Take a database server out of service before you shut it down.

    If the server is the source and a failover candidate is ready, Kingbus first switches over to that candidate. It
    then fences the server (closes it to applications). After its restart, the server returns to service automatically.

    If the cluster cannot drain the server, this command logs in with --defaults-file and fences it directly. It is safe
    to run the command again.
    """
    if printed is not None:
        if server is not None or undo:
            raise click.UsageError("--print excludes HOST:PORT and --undo")
        click.echo(render_hook(printed), nl=False)
        return
    if server is None:
        raise click.UsageError("give the server's HOST:PORT, or --print")
    primary = None
    failure: Text = ""
    try:  # this needs neither the node extra nor a login
        primary = job.client.primary()
        if primary.managed:
            drained = job.client.drain(str(server), _LEADER_TIMEOUT, undo=undo)
            show(job.client.last_json, form, _report(drained))
            return
    except NoResponseError as error:
        if undo:  # only the leader knows whether the server may take clients
            raise
        failure = Message(error)
    with job.running(server) as context, interruptible():
        result = drain_directly(context, DirectDrainRequest(server, undo, wait, primary, failure))
    show(asdict(result), form, _report(result))


def _report(result: DrainResult | DirectDrainResult) -> Report:
    return Report().pairs(
        {
            "Server": f"{result.server}, {_STATES.get(result.state, result.state)}",
            **({"Source": result.source} if result.source else {}),
            **({} if result.closed_seconds is None else {"Writes paused": f"for {result.closed_seconds:.3f} s"}),
            **numbered("Warning", result.warnings),
        }
    )
