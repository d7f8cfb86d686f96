"""``kingbus failover``: turns failover off."""

from __future__ import annotations

import sys

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import defaults_file_option, directory_option
from kingbus_node.cli.output import Format, output_option, print_outcome
from kingbus_node.cli.prepare import WORK_LEFT


@click.group()
def failover() -> None:
    """Turn failover off. The first `kingbus candidates add` turns it on."""


@failover.command("off")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@directory_option
@defaults_file_option
@click.option("--dry-run", is_flag=True, help="Print the steps and the SQL, but change nothing.")
@output_option
@with_client
@with_job
def turn_off(job: JobOptions, form: Format) -> None:
    """Stop managing the servers, and give them their own settings back.

    Commits no longer wait for the cluster, and servers no longer start fenced. Replicas go on replicating. If the
    command is interrupted, run it again. If it leaves work to you, it lists that and exits with 3.
    """
    with needs_node_extra():
        from kingbus_node.jobs.changes.candidates.turn_off import turn_failover_off
    with job.running() as context:
        result = turn_failover_off(context)
        action = "pending" if result.work_left else "turned off" if result.was_on else "unchanged"
        done = f"Failover is off, and {result.source} is the source." if result.was_on else "Failover is off already."
        fields = {"source": str(result.source), "action": action, "work_left": list(result.work_left)}
        print_outcome(fields, result.work_left or [done], form, dry_run=job.dry_run)
    if result.work_left:
        sys.exit(WORK_LEFT)
