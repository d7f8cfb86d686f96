"""``kingbus binlogs``: lists, decodes, purges and exports the cluster's binlog files."""

import re
import sys
import time
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

import click

from kingbus_node.api.binlogs import Binlog, PurgeResult
from kingbus_node.api.client import AdminClient
from kingbus_node.cli.binlogs.find import find
from kingbus_node.cli.binlogs.search import search
from kingbus_node.cli.binlogs.undo import undo
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions
from kingbus_node.cli.output import (
    Format,
    Report,
    as_json,
    output_option,
    print_result,
    printable,
    show,
    size,
    text,
    utc,
)
from kingbus_node.cli.replicas import add_replicas
from kingbus_node.cli.times import parse_time
from kingbus_node.cli.typed import spelling
from kingbus_node.util.listing import counted
from kingbus_node.util.problems import Message
from kingbus_node.util.signals import interruptible
from kingbus_node.util.suggestions import mention, suggest
lazy from kingbus_node.cli.binlogs import decode
lazy from kingbus_node.cli.binlogs import export as binlogs_export
lazy from kingbus_node.jobs.recovery.export import ExportRequest, InvalidGtidsError, export_transactions

_UUID = re.compile(r"\b([0-9a-f]{8})(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@click.group()
def binlogs() -> None:
    """List, search, decode, purge and export binlog files, and undo transactions."""


binlogs.add_command(find)
binlogs.add_command(search)
binlogs.add_command(undo)


@binlogs.command("list")
@output_option
@with_client
def list_binlogs(client: AdminClient, form: Format) -> None:
    """List the binlog files, oldest first, with their committed sizes, time ranges and GTIDs.

    Times are UTC, by the source's clock. The GTIDS column shows ? if the node has not determined a file's GTIDs. After
    a source switch, file names in Kingbus can differ from the source's, and the column AT THE SOURCE gives the source's
    name. With an archive, the WHERE column shows which files are no longer on this node's disk.
    """
    files = client.binlogs(seconds=None)
    show(client.last_json, form, _binlogs_report(files))
    if unknown := sum(file.archived and file.last_time is None for file in files):
        note = Message(
            f"Archived files whose times and GTIDs are not known yet: {unknown}. The node reads them in the "
            "background; run this again. If they stay unknown, run ",
            suggest("archive verify"),
            ".",
        )
        click.echo(printable(note), err=True)


def _binlogs_report(files: Sequence[Binlog]) -> Report:
    switched = any(file.source_name for file in files) and any(file.source_name != file.name for file in files)
    archived = any(file.archived for file in files)
    rows = [
        [
            *(file.name, str(file.size), text(file.closed), utc(file.first_time), utc(file.last_time)),
            *(["archive" if file.archived else "disk"] if archived else []),
            *([text(file.source_name)] if switched else []),
            "?" if file.gtids is None else text(file.gtids),
        ]
        for file in files
    ]
    columns = ["file", "size", "closed", "from", "to"]
    if archived:
        columns.append("where")
    if switched:
        columns.append("at the source")
    columns.append("gtids")
    narrow = [[*row[:-1], _UUID.sub(r"\1…", row[-1])] for row in rows]
    return Report().table(columns, rows, narrow=narrow)


@binlogs.command("events")
@click.argument("file")
@click.option(
    "--from", "start", type=click.IntRange(min=4), default=4, show_default=True, help="Start at this binlog position."
)
@click.option("--limit", type=click.IntRange(min=1), help="Print at most this many events.  [default: all]")
@click.option("--rows", is_flag=True, help="Also print the rows of row events.")
@click.option(
    "-o", "--output", "form", type=click.Choice(["table", "json"]), default="table", show_default=True,
    help="The output format; json prints one object per line.",
)  # fmt: skip
@with_client
def events(client: AdminClient, form: str, file: str, start: int, limit: int | None, rows: bool) -> None:
    """Decode and print the events of the binlog file FILE."""
    with client.download_binlog(file, start, seconds=None) as read:
        if form == "table":
            click.echo(decode.HEADING)
        for number, event in enumerate(decode.events(read, start), 1):
            if form == "json":
                click.echo(as_json(event.as_json(rows=rows)))
            else:
                click.echo(event.line())
                for row in event.rows if rows else ():
                    click.echo(f"    {as_json(row)}")
            if number == limit:
                return


@binlogs.command("purge")
@click.option("--to", metavar="FILE", help="Purge the files before FILE.")
@click.option(
    "--before", metavar="TIME", help="Purge the files that ended before TIME: 2026-01-31T12:00, or an age such as 7d."
)
@click.option("--dry-run", is_flag=True, help="Show the affected files and replicas without purging.")
@click.option(
    "--keep-archived",
    is_flag=True,
    help="Delete the files only from the nodes' disks. Replicas can still read them, because the nodes then serve them "
    "from the archive in object storage.",
)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt, and purge even what a known replica needs.")
@output_option
@with_client
def purge(
    client: AdminClient, form: Format, to: str | None, before: str | None, dry_run: bool, keep_archived: bool, yes: bool
) -> None:
    """Purge old binlog files on all nodes, except those that a connected replica still needs.

    A disconnected replica that needs the files gets error 1236 when it reconnects. The command lists the known ones,
    and on a terminal asks for confirmation. Without a terminal, it refuses if there may be any. Disk space is freed in
    whole segments of storage.segment_bytes.

    With an archive, purged files stay in the bucket for `kingbus restore`, but are never served to replicas again. To
    free disk space and keep serving them, add --keep-archived.
    """
    if (to is None) == (before is None):
        raise click.UsageError("give one of --to and --before")
    until = None if before is None else _parse_before(before)
    prompts = not yes and _can_prompt()
    if until is not None:
        click.echo(f"Files that ended before {utc(until)}:", err=True)  # reveals a wrong time zone
    if keep_archived:
        freed = client.purge(to, until, dry_run=dry_run, keep_archived=True)
        show(client.last_json, form, _freed_report(freed, dry_run=dry_run))
        return
    if dry_run or not yes:
        plan = client.purge(to, until, dry_run=True)
        if dry_run or (prompts and not plan.files):
            show(client.last_json, form, _plan_report(plan))
            return
        if prompts:
            click.echo(_plan_report(plan).plain, err=True)
            click.confirm("Purge them?", abort=True, err=True)
        elif plan.files and (plan.cut_off or plan.silent):
            click.echo(_add_affected(Report(), plan).plain, err=True)
            raise click.ClickException("a replica may still need these files, so none was purged. To do so, add --yes")
        if not plan.files:
            show(client.last_json, form, _purged_report(plan))
            return
        # Purge only what was checked, even if a replica has disconnected since.
        to = plan.oldest
        until = None
    result = client.purge(to, until)
    show(client.last_json, form, _purged_report(result))
    if not prompts and (result.cut_off or result.silent):
        click.echo(_add_affected(Report(), result).plain, err=True)


def _freed_report(result: PurgeResult, *, dry_run: bool) -> Report:
    amount = (
        f"{size(result.freed_bytes)} on the leader; the other nodes follow within about 10 s"
        if result.freed_bytes
        else "nothing: these files fill no whole segment (storage.segment_bytes) on the disk"
    )
    served = f"all files; those that have left the disks are read from {result.archive or 'the archive'}"
    return Report().pairs({"Would free" if dry_run else "Freed": amount, "Still served": served})


def _archive_note(result: PurgeResult, *, done: bool) -> dict[str, str]:
    """Return the lines that say what a purge means for files that are in an archive."""
    url = result.archive
    names = result.names
    if url is None or not names:
        return {}
    files = names[0] if len(names) == 1 else f"{names[0]} to {names[-1]}"
    return {
        "No longer served" if done else "Stops serving": f"{files}, permanently, also from the archive",
        "Archive": printable(Message(text(url), " keeps the data for ", mention("restore"))),
        "Hint": "--keep-archived frees disk space and keeps serving the files",
    }


def _can_prompt() -> bool:
    return sys.stdin.isatty()


def _plan_report(result: PurgeResult) -> Report:
    names = result.names
    bytes_ = size(result.bytes)
    report = Report().pairs(
        {
            "Files to purge": f"{len(names)}, {names[0]} to {names[-1]}, {bytes_}" if names else "none",
            "Kept for replicas": str(result.held),
            "Note": "a lagging replica that restarts may request binlogs again that it was already sent",
            **_archive_note(result, done=False),
        }
    )
    return _add_affected(report, result)


def _add_affected(report: Report, result: PurgeResult) -> Report:
    if result.cut_off:
        report.pairs({"Cut off": "these disconnected replicas will get error 1236 if they reconnect:"})
        add_replicas(report, result.cut_off)
    else:
        report.pairs({"Cut off": "no known replica"})
    if result.silent:
        report.pairs({"No response": f"{', '.join(result.silent)}: replicas known only to these nodes are not shown"})
    return report


def _purged_report(result: PurgeResult) -> Report:
    return Report().pairs(
        {
            "Files purged": str(result.files),
            "Oldest left": text(result.oldest),
            "Kept for replicas": str(result.held),
            "Purged": text(result.purged),
            **_archive_note(result, done=True),
        }
    )


def _parse_before(given: str) -> float:
    before = parse_time(given, "--before")
    if before > time.time():
        raise click.BadParameter(f"{given}: expected a time that has passed", param_hint="--before")
    return before


@binlogs.command("export")
@click.argument("files", nargs=-1)
@click.option("--all", "every", is_flag=True, help="Export all binlog files.")
@click.option(
    "--missing",
    is_flag=True,
    help="Export only the transactions that Kingbus has stored but the source lacks, for example after the source lost "
    "them in a crash. `kingbus status` lists their GTIDs.",
)
@click.option("--gtids", metavar="SET", help="Export only these transactions. For MariaDB, give ranges like 0-1-8..10.")
@click.option(
    "--to",
    "target",
    default=".",
    show_default=True,
    metavar="PATH",
    help="The directory to write the files to. With --missing or --gtids, the one file to write. Use - for standard "
    "output.",
)
@click.option("--overwrite", is_flag=True, help="Replace existing files.")
@output_option
@with_client
def export(
    client: AdminClient,
    form: Format,
    files: tuple[str, ...],
    every: bool,
    missing: bool,
    gtids: str | None,
    target: str,
    overwrite: bool,
) -> None:
    """Download the binlog FILES byte for byte as the source wrote them, for mysqlbinlog or mariadb-binlog.

    With --missing or --gtids, it writes one binlog file that has only those transactions.
    """
    if sum((bool(files), every, missing, gtids is not None)) != 1:
        raise click.UsageError("name the files to export, or give --all, --missing or --gtids")
    if missing or gtids is not None:
        _export_transactions(client, form, gtids, target, overwrite)
        return
    listed = client.binlogs(seconds=None) if every else [client.binlog(name, seconds=None) for name in files]
    known = {file.name: file.size for file in listed if file is not None}
    unknown = [name for name in files if name not in known]
    if unknown:
        command = spelling().command(suggest("binlogs list"))
        raise click.ClickException(f"there is no binlog file {', '.join(unknown)}; {command} shows them")
    wanted = known if every else {name: known[name] for name in files}
    if target == "-":
        binlogs_export.to_stream(client, wanted, sys.stdout.buffer)
    else:
        copied = binlogs_export.to_directory(client, wanted, target, overwrite=overwrite)
        response = {"folder": target, "files": list(wanted), "bytes": copied}
        print_result(response, form, f"{counted(len(wanted), 'file')}, {size(copied)}, in {target}")
    if client.stale:
        raise click.ClickException(printable(client.stale))


def _export_transactions(client: AdminClient, form: Format, gtids: str | None, target: str, overwrite: bool) -> None:
    request = ExportRequest(gtids, sys.stdout.buffer if target == "-" else Path(target), overwrite)
    try:
        with JobOptions(client).running() as context, interruptible():
            result = export_transactions(context, request)
    except InvalidGtidsError as error:
        raise click.BadParameter(str(error), param_hint="--gtids") from error
    if result.file is not None:
        message = printable(f"Saved {counted(result.transactions, 'transaction')} to {result.file}")
        print_result(asdict(result), form, message)
