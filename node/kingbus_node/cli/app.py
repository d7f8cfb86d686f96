"""The top-level ``kingbus`` command. It exits with 1 for a failure (message on stderr) and 2 for a usage error."""

import importlib
import sys
from collections.abc import Sequence
from functools import partial
from pathlib import Path
from typing import Final

import click

from kingbus_node import __version__
from kingbus_node.api.connection import COMMAND_NAME, AdminError
from kingbus_node.cli.client import node_options
from kingbus_node.cli.examples import add_examples
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import FILE
from kingbus_node.cli.typed import TYPED, remember_words
from kingbus_node.util.startup import limit_blas_threads, loading_modules
from kingbus_node.util.suggestions import Suggestion, mention
from kingbus_node.util.system import is_linux, needs_linux
lazy from kingbus_node.binlog.constants import Flavor
lazy from kingbus_node.cli.job import WorkLeftError
lazy from kingbus_node.cli.output import printable
lazy from kingbus_node.demo.failover import FailoverDemo
lazy from kingbus_node.demo.leader_loss import LeaderLossDemo
lazy from kingbus_node.demo.recovery import RecoveryDemo

_MODULES: Final = {
    "archive": "archive",
    "backup": "backup.commands",
    "binlogs": "binlogs.commands",
    "candidates": "candidates",
    "certs": "certs",
    "completion": "completion",
    "config": "config",
    "failover": "failover",
    "gtid": "gtid",
    "init": "cluster",
    "leader": "cluster",
    "members": "cluster",
    "passwords": "passwords",
    "replicas": "replicas",
    "restore": "restore",
    "setup": "setup",
    "source": "source",
    "status": "status",
    "users": "users",
    "verify": "verify",
    "wait": "wait",
}
"""For each command that is not defined here, the module of this package that defines it."""

_SECTIONS: Final = {
    "Set up a cluster": ("demo", "setup", "certs", "config", "node", "init"),
    "Monitor and maintain the nodes": ("status", "members", "leader", "verify", "wait"),
    "Replication and failover": ("source", "replicas", "candidates", "failover"),
    "Binlogs, backups and recovery": ("binlogs", "archive", "backup", "restore"),
    "Accounts": ("users", "passwords"),
    "Utilities": ("gtid", "completion"),
}
"""The headings of ``kingbus --help``, with the commands under each."""

_OPTIONS_WITH_VALUES: Final = (
    *("--admin", "--token-file", "--ca-file"),
    *("-c", "--cluster", "-n", "--namespace", "--context", "--kubeconfig", "--as", "--pod", "--tool-image"),
)
"""The options that may precede a command's name, in ``kingbus`` and in ``kubectl kingbus``."""


class _LazyGroup(click.Group):
    """A group that imports commands on demand. It escapes control characters in errors, which may quote a server."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        remember_words(ctx, args)
        return super().parse_args(ctx, args)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        # The plugin may run another command than the typed one, such as the original of an alias.
        earlier = COMMAND_NAME.set(self._command_name(ctx, TYPED.get(args)))
        ctx.call_on_close(partial(COMMAND_NAME.reset, earlier))
        return super().resolve_command(ctx, args)

    def _command_name(self, ctx: click.Context, words: Sequence[str]) -> str:
        """Return those of the words that name a group or a command. No argument is among them."""
        names = []
        command: click.Command | None = self
        for previous, word in zip(["", *words], words, strict=False):
            is_value = previous in _OPTIONS_WITH_VALUES
            if isinstance(command, click.Group) and not is_value and word in command.list_commands(ctx):
                names.append(word)
                command = command.get_command(ctx, word)
        return " ".join(names)

    def list_commands(self, ctx: click.Context) -> list[str]:
        return sorted({*super().list_commands(ctx), *_MODULES})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self.commands:
            # For a name that does not exist, click suggests similar ones among the commands that are loaded.
            for name in [cmd_name] if cmd_name in _MODULES else _MODULES:
                self.add_command(getattr(importlib.import_module(f"kingbus_node.cli.{_MODULES[name]}"), name))
        return super().get_command(ctx, cmd_name)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        commands = filter(None, (self.get_command(ctx, name) for name in self.list_commands(ctx)))
        summaries = {command.name: command.get_short_help_str() for command in commands}
        width = max(map(len, self.commands))  # aligns the summaries of all sections
        for heading, names in _SECTIONS.items():
            with formatter.section(heading):
                formatter.write_dl([(name.ljust(width), summaries[name]) for name in names])

    def add_command(self, cmd: click.Command, name: str | None = None) -> None:
        add_examples(cmd)
        _keep_whole_summaries(cmd)
        super().add_command(cmd, name)

    def invoke(self, ctx: click.Context) -> object:
        try:
            with needs_node_extra():
                return super().invoke(ctx)
        except click.UsageError:
            raise  # it quotes only the user's own input
        except (click.ClickException, AdminError) as error:
            message = printable(error, lines=True)
            if isinstance(error, WorkLeftError):
                raise WorkLeftError(message) from error
            raise click.ClickException(message) from error


def _keep_whole_summaries(command: click.Command) -> None:
    """Make the command lists of ``--help`` show each command's whole first sentence, which click would cut off."""
    command.short_help = command.get_short_help_str(limit=sys.maxsize)
    if isinstance(command, click.Group):
        for subcommand in command.commands.values():
            _keep_whole_summaries(subcommand)


def _require_linux(command: Suggestion) -> None:
    if not is_linux():
        raise click.ClickException(f"{needs_linux(str(command))}. Run it on a Linux host or in a container")


@click.group(cls=_LazyGroup, context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 120})
@click.version_option(__version__, prog_name="kingbus")
@node_options
def main(**_node: object) -> None:
    """Run and administer Kingbus, a binlog server between one MySQL or MariaDB source and many replicas.

    A cluster of Kingbus nodes replicates from the source, stores its binlogs, and serves them to replicas. One node,
    the leader, is connected to the source. For a command's options and an example, run `kingbus COMMAND --help`.
    """
    limit_blas_threads()


@main.command()
@click.option(
    "--config", "path", required=True, metavar="FILE", type=FILE,
    help="The node's YAML configuration file (see docs/reference/configuration.md).",
)  # fmt: skip
def node(path: Path) -> None:
    """Run one Kingbus node in the foreground.

    SIGTERM and SIGINT shut it down gracefully, with exit code 0. A second signal stops it at once.
    """
    _require_linux(mention("node"))
    with loading_modules():
        from kingbus_node.jobs.cluster_files.host_copy import follow_shared_files
        from kingbus_node.kube.read_token import use_mounted_read_token
        from kingbus_node.node import run
    follow_shared_files(path, lambda text: click.echo(text, err=True))
    use_mounted_read_token(path)
    sys.exit(run(path))


@main.command()
@click.option(
    "--flavor",
    type=click.Choice(["mysql", "mariadb"]),
    default="mysql",
    show_default=True,
    help="The database server to run as the source and the replica: MySQL 8.4 or MariaDB 10.11.",
)
@click.option(
    "--seconds",
    type=click.FloatRange(min=1),
    default=None,
    help="How long to write rows.  [default: 10; 4 with --failover or --restore]",
)
@click.option(
    "--failover",
    is_flag=True,
    help="Also demonstrate a failover: kill the source, check that no acknowledged commit is lost, and bring the old "
    "source back as a replica.",
)
@click.option(
    "--restore",
    "recover",
    is_flag=True,
    help="Demonstrate recovery instead: undo a DELETE and restore a dropped table. Exit with 0 only if the data is "
    "back.",
)
def demo(flavor: str, seconds: float | None, failover: bool, recover: bool) -> None:
    """Run a real source, three nodes and a replica on this machine, under a write load.

    The demo kills the leader once, with SIGKILL. All files are in a temporary directory, which is deleted at the end.
    """
    if failover and recover:
        raise click.UsageError("give only one of --failover and --restore")
    _require_linux(mention("demo"))
    if recover:
        scenario: RecoveryDemo | FailoverDemo | LeaderLossDemo = RecoveryDemo(seconds or 4)
    elif failover:
        scenario = FailoverDemo(seconds or 4)
    else:
        scenario = LeaderLossDemo(seconds or 10)
    sys.exit(scenario.run(Flavor(flavor)))
