"""``kingbus backup scheduled``: the nightly run of kingbus-backup.timer."""

from collections.abc import Callable
from dataclasses import replace

import click

from kingbus_node.cli.backup.create import backup_request, contention_options, from_option, method_options, run_create
from kingbus_node.cli.backup.prune import prune_options, run_prune
from kingbus_node.cli.backup.shared import running
from kingbus_node.cli.fill_options import connections_option
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import FILE, Duration, defaults_file_option
from kingbus_node.cli.output import printable
from kingbus_node.util.addresses import Address
lazy from kingbus_node.cli.candidates_verify import compare_candidates
lazy from kingbus_node.config.loader import load
lazy from kingbus_node.dbserver.dba.errors import OperationError, Reason
lazy from kingbus_node.jobs.recovery.backup.schedule import find_archive, find_leader, own_client


@click.command()
@click.option(
    "--config",
    required=True,
    metavar="FILE",
    type=FILE,
    help="The configuration file of the Kingbus node on this host.",
)
@defaults_file_option
@from_option
@method_options
@click.option(
    "--dump-every",
    type=Duration(),
    help="With --method clone, also take an SQL dump whenever the newest dump has reached this age, such as 7d.",
)
@connections_option
@contention_options(retries=2)
@prune_options
@click.option(
    "--verify-candidates",
    is_flag=True,
    help="After the backup, even a failed one, compare each failover candidate's data with the source's (`kingbus "
    "candidates verify`). This command fails if a candidate differs.",
)
@with_job
def scheduled(
    job: JobOptions,
    address: Address | None,
    method: str,
    max_rate: int,
    dump_every: float | None,
    connections: int,
    max_blocking_time: float,
    retries: int,
    retry_delay: float,
    keep: int,
    binlogs: bool,
    verify_candidates: bool,
) -> None:
    """Take a backup and prune old ones, but only if this host's node is the leader.

    kingbus-backup.timer runs it on all hosts at the same moment, so the cluster gets one backup.
    """
    if dump_every is not None and method != "clone":
        raise click.UsageError("--dump-every needs --method clone")
    request = backup_request(address, method, max_rate, None, connections if dump_every is None else 0)
    request = replace(request, max_blocking_time=max_blocking_time, retries=retries, retry_delay=retry_delay)
    with running(job):
        assert job.config is not None
        config = load(job.config)
        client = own_client(config)
        # Each host asks by itself, so a change of leader at that moment can skip or double one backup.
        if (leader := find_leader(client)) != config.node.name:
            click.echo(printable(f"The leader is {leader}, whose host takes the backup."))
            return
        job = replace(job, client=client, archive=find_archive(client))

    def attempt(step: Callable[[JobOptions], None]) -> bool:
        """Return whether a step has succeeded. No step may starve the others by failing every night."""
        try:
            step(replace(job, client=own_client(config)))  # the token may be new by now
        except click.ClickException as error:
            if isinstance(error.__cause__, OperationError) and error.__cause__.reason is Reason.INTERRUPTED:
                raise
            error.show()
            return False
        return True

    succeeded = attempt(lambda step: run_create(step, request, "table"))
    if dump_every is not None:
        dump = replace(request, clone=False, max_rate=0, connections=connections)
        succeeded &= attempt(lambda step: run_create(step, dump, "table", dump_every))
    if succeeded or dump_every is not None:
        succeeded &= attempt(lambda step: run_prune(step, keep, "table", binlogs=binlogs))
    code = compare_candidates(replace(job, client=own_client(config)), "table") if verify_candidates else 0
    raise click.exceptions.Exit(code if succeeded else 1)
