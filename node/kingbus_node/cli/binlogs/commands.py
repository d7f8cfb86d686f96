"""``kingbus binlogs``: lists, decodes, purges and exports the cluster's binlog files."""

from __future__ import annotations

import re
import sys
import time
from functools import partial
from pathlib import Path

import click

from kingbus_node.api.client import COMMAND_TIMEOUT, AdminClient, binlog_path
from kingbus_node.api.connection import AdminError
from kingbus_node.api.replicas import Replica
from kingbus_node.cli.binlogs.find import find
from kingbus_node.cli.binlogs.search import search
from kingbus_node.cli.binlogs.undo import undo
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.output import (
    Format,
    Report,
    as_json,
    field,
    items,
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
from kingbus_node.util import older_nodes
from kingbus_node.util.typed_json import decode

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

    Times are UTC, by the source's clock. GTIDS is ? if the node has not determined them. After a source switch, AT THE
    SOURCE gives the current source's name for each file that it wrote. With an archive, WHERE shows which files have
    left this node's disk.
    """
    response = client.get("/v1/binlogs")
    show(response, form, _binlogs_report)
    if unknown := sum(bool(field(file, "archived")) and field(file, "last_time") is None for file in items(response)):
        click.echo(
            f"Archived files whose times and GTIDs are not known yet: {unknown}. The node reads them in the "
            "background; run this again. If they stay unknown, run `kingbus archive verify`.",
            err=True,
        )


def _binlogs_report(response: object) -> Report:
    files = items(response)
    source_names = [field(file, "source_name") for file in files]
    switched = any(source_names) and source_names != [field(file, "name") for file in files]
    archived = any(field(file, "archived") for file in files)
    rows = [
        [
            *(text(field(file, name)) for name in ("name", "size", "closed")),
            *(utc(field(file, name)) for name in ("first_time", "last_time")),
            *(["archive" if field(file, "archived") else "disk"] if archived else []),
            *([text(field(file, "source_name"))] if switched else []),
            "?" if field(file, "gtids") is None else text(field(file, "gtids")),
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
    with needs_node_extra():
        from kingbus_node.cli.binlogs import decode
    with client.stream(binlog_path(file, start)) as read:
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
    "--keep-archived", is_flag=True, help="Only free disk space, and keep serving the files from the archive."
)
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt. Without a terminal there is no prompt.")
@output_option
@with_client
def purge(
    client: AdminClient, form: Format, to: str | None, before: str | None, dry_run: bool, keep_archived: bool, yes: bool
) -> None:
    """Purge old binlog files on all nodes, except those that a connected replica still needs.

    A disconnected replica that needs the files gets error 1236 when it reconnects. The command lists the known ones,
    and on a terminal asks for confirmation. Disk space is freed in whole segments of storage.segment_bytes.

    With an archive, purged files stay in the bucket for `kingbus restore`, but are never served to replicas again. To
    free disk space and keep serving them, add --keep-archived.
    """
    if (to is None) == (before is None):
        raise click.UsageError("give one of --to and --before")
    body: dict[str, object] = {"to": to, "before": None if before is None else _parse_before(before)}
    prompts = not yes and _can_prompt()
    if before is not None:
        click.echo(f"Files that ended before {utc(body['before'])}:", err=True)  # reveals a wrong time zone
    if keep_archived:
        show(_free_disk(client, {**body, "dry_run": dry_run}), form, partial(_freed_report, dry_run=dry_run))
        return
    if dry_run or prompts:
        plan = client.send("POST", "/v1/binlogs/purge", {**body, "dry_run": True}, COMMAND_TIMEOUT)
        if dry_run or not field(plan, "files"):
            show(plan, form, _plan_report)
            return
        click.echo(_plan_report(plan).plain, err=True)
        click.confirm("Purge them?", abort=True, err=True)
        body = {"to": field(plan, "oldest")}  # only what was confirmed, even if a replica has disconnected since
    result = client.send("POST", "/v1/binlogs/purge", body, COMMAND_TIMEOUT)
    show(result, form, _purged_report)
    if not prompts and (field(result, "cut_off") or field(result, "silent")):
        click.echo(_add_affected(Report(), result).plain, err=True)


def _free_disk(client: AdminClient, body: dict[str, object]) -> object:
    try:
        return client.send("POST", "/v1/binlogs/purge", {**body, "keep_archived": True}, COMMAND_TIMEOUT)
    except (click.ClickException, AdminError) as error:
        if not older_nodes.refuses_field(str(error), "keep_archived"):
            raise
        raise click.ClickException(
            f"{client.url} runs an older version without --keep-archived, so nothing was deleted: upgrade that node"
        ) from error


def _freed_report(response: object, *, dry_run: bool) -> Report:
    freed = field(response, "freed_bytes")
    amount = (
        f"{size(freed)} on the leader; the other nodes follow within about 10 s"
        if freed
        else "nothing: these files fill no whole segment (storage.segment_bytes) on the disk"
    )
    served = f"all files; those that have left the disks are read from {field(response, 'archive') or 'the archive'}"
    return Report().pairs({"Would free" if dry_run else "Freed": amount, "Still served": served})


def _archive_note(response: object, *, done: bool) -> dict[str, str]:
    """Return the lines that say what a purge means for files that are in an archive."""
    url, names = field(response, "archive"), [text(name) for name in items(field(response, "names"))]
    if url is None or not names:
        return {}
    files = names[0] if len(names) == 1 else f"{names[0]} to {names[-1]}"
    return {
        "No longer served" if done else "Stops serving": f"{files}, permanently, also from the archive",
        "Archive": f"{text(url)} keeps the data for `kingbus restore`",
        "Hint": "--keep-archived frees disk space and keeps serving the files",
    }


def _can_prompt() -> bool:
    return sys.stdin.isatty()


def _plan_report(response: object) -> Report:
    names, bytes_ = [text(name) for name in items(field(response, "names"))], size(field(response, "bytes"))
    report = Report().pairs(
        {
            "Files to purge": f"{len(names)}, {names[0]} to {names[-1]}, {bytes_}" if names else "none",
            "Kept for replicas": text(field(response, "held")),
            "Note": "a lagging replica that restarts may request binlogs again that it was already sent",
            **_archive_note(response, done=False),
        }
    )
    return _add_affected(report, response)


def _add_affected(report: Report, response: object) -> Report:
    affected, unreachable = items(field(response, "cut_off")), [text(name) for name in items(field(response, "silent"))]
    if affected:
        report.pairs({"Cut off": "these disconnected replicas will get error 1236 if they reconnect:"})
        add_replicas(report, [decode(Replica, replica) for replica in affected])
    else:
        report.pairs({"Cut off": "no known replica"})
    if unreachable:
        report.pairs({"No response": f"{', '.join(unreachable)}: replicas known only to these nodes are not shown"})
    return report


def _purged_report(response: object) -> Report:
    return Report().pairs(
        {
            "Files purged": text(field(response, "files")),
            "Oldest left": text(field(response, "oldest")),
            "Kept for replicas": text(field(response, "held")),
            "Purged": text(field(response, "purged")),
            **_archive_note(response, done=True),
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
    "--missing", is_flag=True, help="Export only the transactions that the source lacks, as status lists them."
)
@click.option("--gtids", metavar="SET", help="Export only these transactions. For MariaDB, give ranges like 0-1-8..10.")
@click.option(
    "--to",
    "target",
    default=".",
    show_default=True,
    metavar="PATH",
    help="The target directory, or with --missing or --gtids a file; - is standard output.",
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
    from kingbus_node.cli.binlogs import export as binlogs_export

    if sum((bool(files), every, missing, gtids is not None)) != 1:
        raise click.UsageError("name the files to export, or give --all, --missing or --gtids")
    if missing or gtids is not None:
        _export_transactions(client, form, _missing_gtids(client) if gtids is None else gtids, target, overwrite)
        return
    known = {text(field(file, "name")): file for file in items(client.get("/v1/binlogs"))}
    unknown = [name for name in files if name not in known]
    if unknown:
        raise click.ClickException(f"there is no binlog file {', '.join(unknown)}; kingbus binlogs list shows them")
    sizes = {name: field(known[name], "size") for name in (known if every else files)}
    wanted = {name: length if isinstance(length, int) else 0 for name, length in sizes.items()}
    if target == "-":
        binlogs_export.to_stream(client, wanted, sys.stdout.buffer)
    else:
        copied = binlogs_export.to_directory(client, wanted, target, overwrite=overwrite)
        response = {"folder": target, "files": list(wanted), "bytes": copied}
        counted = f"{len(wanted)} file{'' if len(wanted) == 1 else 's'}"
        print_result(response, form, f"{counted}, {size(copied)}, in {target}")
    if client.stale:
        raise click.ClickException(client.stale)


def _missing_gtids(client: AdminClient) -> str:
    source = field(client.get("/v1/status"), "source")
    if gtids := field(source, "missing_transactions", "gtids"):
        return str(gtids)
    raise click.ClickException(
        f"status lists no transactions that the source lacks (its state is {text(field(source, 'state'))}). To "
        "export certain transactions anyway, name them with --gtids"
    )


def _export_transactions(client: AdminClient, form: Format, gtids: str, target: str, overwrite: bool) -> None:
    with needs_node_extra():
        from kingbus_node.cli.binlogs import export_transactions
    if target == "-":
        export_transactions.to_stream(client, gtids, sys.stdout.buffer)
        return
    path, count = export_transactions.to_file(client, gtids, Path(target), overwrite=overwrite)
    message = printable(f"Saved {count} transaction{'' if count == 1 else 's'} to {path}")
    print_result({"file": str(path), "gtids": gtids, "transactions": count}, form, message)
