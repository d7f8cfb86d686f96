"""``kingbus config apply``: its options."""

from __future__ import annotations

import sys
from dataclasses import asdict

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import directory_option
from kingbus_node.cli.output import Format, output_option, print_data
from kingbus_node.cli.prepare import WORK_LEFT


@click.command("apply")
@click.argument("hosts", metavar="[HOST]...", nargs=-1)
@directory_option
@click.option("--start", is_flag=True, help="Also install and start nodes that are not running, as on a new machine.")
@click.option("--overwrite", is_flag=True, help="Also replace files that were changed on a host. It keeps a copy.")
@click.option("--keep-layout", is_flag=True, hidden=True)  # marks a call from a script of `kingbus setup`
@click.option("--dry-run", is_flag=True, help="Check the files, print what would change, and change nothing.")
@output_option
@with_client
@with_job
def apply_config(
    job: JobOptions, hosts: tuple[str, ...], form: Format, *, start: bool, overwrite: bool, keep_layout: bool
) -> None:
    """Bring the cluster's files to its nodes, or only to the HOSTs, and make them take effect.

    Each host's own Kingbus checks the new files before any is replaced. Nodes reload what they can. The others restart
    one at a time, the leader last, and only while the rest keep the quorum. The command uses SSH as root, or sudo for
    a single node on this machine, and can be repeated. Nodes that read the directory itself need neither; if one of
    them must restart, it says so and exits with 3.
    """
    with needs_node_extra():
        from kingbus_node.jobs.changes.apply import apply_files
        from kingbus_node.jobs.cluster_files.apply.rollout import RolloutOptions
    request = RolloutOptions(hosts, start=start, overwrite=overwrite, from_script=keep_layout, edited=True)
    with job.running(job.directory, script=form == "table") as context:
        result = apply_files(context, request)
    print_data(asdict(result), form)
    if result.work_left:
        sys.exit(WORK_LEFT)
