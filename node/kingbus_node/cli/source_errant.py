"""``kingbus source errant``: the errant transactions that rewinds have saved."""

import hashlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.api.failover import SavedErrant, errant_id
from kingbus_node.cli.binlogs.criteria import source_option
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import FILE, defaults_file_option
from kingbus_node.cli.output import Format, Report, output_option, print_result, printable, show, text, utc
from kingbus_node.cli.status import saved_where
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_file, whole_file
from kingbus_node.util.listing import counted
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.recovery.reapply import apply_saved

_CHUNK = 1 << 20


@click.group("errant")
def errant() -> None:
    """List, fetch, apply and dismiss the errant transactions that Kingbus has undone on former sources.

    After a failover, the former source may have transactions that the new source lacks. An automatic rewind saves them
    in the cluster for you to review. So does a rewind or a rebuild by hand, if clients may have seen them succeed.
    """


@errant.command("list")
@output_option
@with_client
def list_errant(client: AdminClient, form: Format) -> None:
    """List the files of errant transactions that were saved in the last 30 days."""
    rows = [
        [one.id, utc(one.time), one.server, str(one.transactions), saved_where(one), text(one.dismissed)]
        for one in client.saved_errant()
    ]
    columns = ["ID", "Saved", "Server", "Transactions", "Where", "Dismissed"]
    show(client.last_json, form, Report().table(columns, rows))


@errant.command("fetch")
@click.argument("file_id", metavar="ID")
@click.option("--file", "path", metavar="FILE", type=FILE, help="The file to create. By default, errant-ID.binlog.")
@output_option
@with_client
def fetch_errant(client: AdminClient, form: Format, file_id: str, path: Path | None) -> None:
    """Download saved errant transactions as a binlog file, which `mysqlbinlog --verbose` reads."""
    with client.download_errant(file_id) as read:
        path = path or Path(f"errant-{file_id}.binlog")
        try:
            with whole_file(path, replace=is_file(path) and _has_id(path, file_id)) as file:
                file.writelines(_checked_chunks(read, file_id))
        except OSError as error:
            raise click.ClickException(f"cannot write {path}: {error.strerror}. Name another with --file") from error
    print_result({"id": file_id, "file": str(path)}, form, f"Wrote {text(path)}.")


def _checked_chunks(read: Callable[[int], bytes], file_id: str) -> Iterator[bytes]:
    """Yield a download, and raise ClickException at its end unless it is whole."""
    digest = hashlib.sha256()
    for chunk in iter(partial(read, _CHUNK), b""):
        digest.update(chunk)
        yield chunk
    if not digest.hexdigest().startswith(file_id):
        raise click.ClickException("the downloaded file is incomplete or damaged: try again")


def _has_id(path: Path, file_id: str) -> bool:
    """Return whether a file is an earlier download of these transactions."""
    with path.open("rb") as file:
        return errant_id(file) == file_id


@errant.command("apply")
@click.argument("file_id", metavar="ID")
@source_option
@defaults_file_option
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@output_option
@with_client
@with_job
def apply_errant(job: JobOptions, form: Format, file_id: str, source: Address | None) -> None:
    """Commit saved errant transactions on the source, as one new transaction, and dismiss them.

    Nothing is applied if one of their rows has changed since, or if a foreign key forbids a change or can cascade it.
    """
    if _is_dismissed(job.client.saved_errant(), file_id):  # a second time could bring back rows that were deleted since
        by_hand = Message("To make the changes by hand, read them with ", suggest("source errant fetch", file_id))
        raise click.ClickException(printable(Message(f"{file_id} has been applied or dismissed already. ", by_hand)))
    with job.client.download_errant(file_id) as read, job.running(again="Run the same command again") as context:
        rows = apply_saved(context, file_id, _checked_chunks(read, file_id), source)
    job.client.dismiss_errant(file_id)
    said = f"Applied {counted(rows, 'row change')}." if rows else "The source already has these rows."
    print_result({"id": file_id, "rows": rows}, form, said)


def _is_dismissed(saved: Sequence[SavedErrant], file_id: str) -> bool:
    """Raises ClickException for an ID that is not listed."""
    for one in saved:
        if one.id == file_id:
            return one.dismissed
    problem = Message(f"there are no saved errant transactions {file_id!r}: see ", suggest("source errant list"))
    raise click.ClickException(printable(problem))


@errant.command("dismiss")
@click.argument("file_ids", metavar="[ID]...", nargs=-1)
@click.option(
    "--all", "dismiss_all", is_flag=True, help="Dismiss all saved errant transactions, instead of naming their IDs."
)
@output_option
@with_client
def dismiss_errant(client: AdminClient, form: Format, file_ids: tuple[str, ...], dismiss_all: bool) -> None:
    """Give up saved errant transactions, which clears their alert and their lines in status.

    They can still be fetched afterwards.
    """
    if bool(file_ids) == dismiss_all:
        raise click.UsageError("give either IDs or --all")
    saved = client.saved_errant()
    for file_id in file_ids:
        _is_dismissed(saved, file_id)
    if dismiss_all:
        chosen = [one.id for one in saved if not one.dismissed]
    else:
        chosen = list(dict.fromkeys(file_ids))  # each only once
    for file_id in chosen:
        client.dismiss_errant(file_id)
    print_result({"dismissed": chosen}, form, f"Dismissed {text(', '.join(chosen) or 'nothing')}.")
