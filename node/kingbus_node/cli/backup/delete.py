"""``kingbus backup delete``: deletes one backup."""

from collections.abc import Iterator

import click

from kingbus_node.cli.backup.shared import running
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import archive_option, node_file_option
from kingbus_node.cli.output import Format, output_option, print_result, printable, size, utc
lazy from kingbus_node.jobs.recovery.backup.delete import Deletion, delete_backup


@click.command()
@click.argument("backup_id", metavar="ID")
@click.option("--force", is_flag=True, help="Delete the backup even if no other backup can take its place.")
@click.option("--dry-run", is_flag=True, help="Print what would be deleted, and delete nothing.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@node_file_option
@archive_option
@output_option
@with_client
@with_job
def delete(job: JobOptions, backup_id: str, force: bool, form: Format) -> None:
    """Delete one backup from the archive.

    The command shows the period that you could no longer restore, and asks for confirmation. Without --force, it
    refuses to delete the last usable backup, the last usable dump, or another cluster's backup.

    It deletes no binlogs, and needs no running cluster.
    """
    with running(job) as context:
        deletion = delete_backup(context, backup_id, _show, force=force)
    since, until = deletion.lost or (None, None)
    fields = {"id": backup_id, "unrestorable_from": since, "unrestorable_until": until, "dry_run": job.dry_run}
    print_result(fields, form, f"{'Would delete' if job.dry_run else 'Deleted'} backup {backup_id}.")


def _show(deletion: Deletion) -> None:
    for line in _describe(deletion):
        click.echo(printable(line), err=True)


def _describe(deletion: Deletion) -> Iterator[str]:
    if deletion.listed is None:
        yield f"Backup {deletion.id} is incomplete. If it is still being taken, deleting it makes that command fail."
    elif (made := deletion.listed.backup) is not None:
        yield f"Backup {made.id}: {made.kind} of {made.server}, {size(made.stored_bytes)}, {deletion.listed.state}."
    if deletion.objection is not None:
        yield f"Warning: {deletion.objection}."
    if deletion.lost is not None:
        yield f"No other backup can restore the period from {utc(deletion.lost[0])} to {utc(deletion.lost[1])}."
