"""``kingbus failover``: turns failover off, and has aliases for the failover commands of ``kingbus source``."""

import copy
import inspect
import sys

import click

from kingbus_node.cli.aliases import FAILOVER_ALIASES
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import WORK_LEFT, JobOptions, with_job
from kingbus_node.cli.options import defaults_file_option, directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.cli.source import source
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.changes.candidates.turn_off import turn_failover_off


@click.group()
def failover() -> None:
    """Show failover status, promote, drain and rejoin database servers, or turn failover off.

    To turn failover on, add the first candidate with `kingbus candidates add`. Except for `off`, these commands are
    aliases of `kingbus source` commands, which is the spelling that the manual uses.
    """


def _alias(name: str, original: click.Command) -> click.Command:
    alias = copy.copy(original)
    alias.name = name
    target = suggest("source", str(original.name))
    alias.help = f"{inspect.cleandoc(original.help or '')}\n\nThis is an alias of {target}."
    return alias


for _name, _original in FAILOVER_ALIASES.items():
    failover.add_command(_alias(_name, source.commands[_original]))


@failover.command("off")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@directory_option
@defaults_file_option
@click.option("--dry-run", is_flag=True, help="Print the steps and the SQL, but change nothing.")
@output_option
@with_client
@with_job
def turn_off(job: JobOptions, form: Format) -> None:
    """Turn failover off, and restore the settings that Kingbus changed for it on the database servers.

    Commits no longer wait for the cluster, and servers no longer start fenced (closed to applications). Replicas keep
    replicating. If the command is interrupted, run it again. If manual steps remain, such as editing my.cnf, it lists
    them and exits with 3.
    """
    with job.running() as context:
        result = turn_failover_off(context)
        if result.work_left:
            action = "pending"
            lines = result.work_left
        elif result.was_on:
            action = "turned off"
            lines = [f"Failover is off, and {result.source} is the source."]
        else:
            action = "unchanged"
            lines = ["Failover is off already."]
        fields = {"source": str(result.source), "action": action, "work_left": [str(line) for line in result.work_left]}
        print_outcome(fields, lines, form, dry_run=job.dry_run)
    if result.work_left:
        sys.exit(WORK_LEFT)
