"""``kingbus backup prune``: deletes old backups, and the binlogs that only they needed."""

import click

from kingbus_node.cli.backup.shared import running
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import all_of, archive_option, node_file_option
from kingbus_node.cli.output import Format, output_option, print_result, printable
from kingbus_node.util.listing import counted
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.recovery.backup.expiry import Expiry
lazy from kingbus_node.jobs.recovery.backup.prune import prune_backups

prune_options = all_of(
    click.option(
        "--keep",
        required=True,
        metavar="N",
        type=click.IntRange(min=1),
        help="Keep the newest N backups, and the last one of each of the latest N days that have any.",
    ),
    click.option(
        "--binlogs",
        is_flag=True,
        help="Also delete the archived binlogs that are needed neither by a remaining backup nor by a replica or CDC "
        "tool.",
    ),
)


@click.command()
@prune_options
@click.option("--dry-run", is_flag=True, help="Print what would be deleted, and delete nothing.")
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def prune(job: JobOptions, keep: int, binlogs: bool, form: Format) -> None:
    """Delete all but the newest backups, and never the last usable one.

    Only usable backups count towards --keep. It also deletes what killed runs of `create` left more than a day ago.

    Only --binlogs needs the running cluster, which knows the replicas and CDC tools. If the command cannot tell which
    binlogs are needed, it deletes none, and exits with 1.
    """
    run_prune(job, keep, form, binlogs=binlogs)


def run_prune(job: JobOptions, keep: int, form: Format, *, binlogs: bool) -> None:
    verb = "Would delete" if job.dry_run else "Deleted"
    with running(job) as context:
        result = prune_backups(
            context, keep, lambda what: click.echo(f"{verb} {what}", err=form != "table"), binlogs=binlogs
        )
    expiry = result.binlogs
    message = f"Backups kept: {result.kept}, usable: {result.usable}."
    if not result.usable:
        message += printable(Message(" Nothing is pruned until one is usable: see ", suggest("backup list"), "."))
    if expiry is not None and expiry.problem is None:
        message += f"\n{printable(_describe_expiry(expiry, verb))}"
        if expiry.advice is not None:
            message += f"\n{printable(expiry.advice)}"
    print_result({**result.to_json(), "dry_run": job.dry_run}, form, message)
    if expiry is not None and expiry.problem is not None:
        raise click.ClickException(printable(Message("no binlogs were deleted: ", expiry.problem)))


def _describe_expiry(expiry: Expiry, verb: str) -> str:
    if not expiry.objects:
        return f"All binlogs are kept, for {expiry.kept_for}."
    objects = counted(expiry.objects, "object")
    return f"{verb} the binlogs before {expiry.before} ({objects}). The rest are kept for {expiry.kept_for}."
