"""``kingbus archive``: shows the state of the archive, and verifies its objects."""

from __future__ import annotations

import time
from itertools import chain
from pathlib import Path

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.cli.client import with_client
from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.options import archive_config_option, archive_option
from kingbus_node.cli.output import Format, Report, field, output_option, printable, seconds, show, size, text


@click.group()
def archive() -> None:
    """Inspect and verify the binlog archive in object storage."""


@archive.command("status")
@output_option
@with_client
def status(client: AdminClient, form: Format) -> None:
    """Show the time range available for point-in-time recovery, and any archive errors."""
    show(client.get("/v1/archive"), form, _report)


def _report(response: object) -> Report:
    if field(response, "url") is None:
        return Report().pairs({"Archive": "none: archive.url is not set"})
    objects = field(response, "parcels")  # 0 until the archive process has counted them
    return Report().pairs(
        {
            "Archive": text(field(response, "url")),
            "Oldest binlog": _format_earliest(response),
            "Recoverable": format_recoverable(response),
            **backup_line(response),
            "Size": f"{size(field(response, 'bytes'))} in {text(objects)} objects" if objects else "not known yet",
            **({"Error": text(field(response, "trouble"))} if field(response, "trouble") else {}),
            **({"Gap": text(field(response, "hole"))} if field(response, "hole") else {}),
        }
    )


def _format_earliest(archived: object) -> str:
    since = field(archived, "earliest")
    if not isinstance(since, int | float):
        return "not known yet"
    cold = "; older objects are in cold storage" if field(archived, "cold") else ""
    age = seconds(max(0.0, time.time() - since))
    return f"{_local_time(since)}, {age} ago ({text(field(archived, 'earliest_file'))}){cold}"


def _local_time(timestamp: float) -> str:
    return time.strftime("%Y-%m-%d %H:%M:%S %Z", time.localtime(timestamp))


def format_recoverable(archived: object) -> str:
    until = field(archived, "recoverable")
    if not isinstance(until, int | float):
        return "not known yet"
    ago = max(0.0, time.time() - until)
    return f"up to {_local_time(until)}, {ago:.0f} s ago"


def backup_line(archived: object) -> dict[str, str]:
    """Return the lines about the newest backup and its verification, as far as there are any."""
    lines = {}
    if isinstance(started := field(archived, "last_backup"), int | float):
        lines["Backup"] = f"{_ago(started)} ({text(field(archived, 'last_backup_id'))})"
    if verified := field(archived, "last_verified"):
        lines["Verified"] = _describe_verification(verified)
    if problem := field(latest := field(archived, "last_verification"), "problem"):
        lines["Verify failed"] = f"{_describe_verification(latest)}: {text(problem)}"
    return lines


def _describe_verification(result: object) -> str:
    backups = dict.fromkeys(text(field(result, key)) for key in ("backup", "compared_with"))
    return f"{_ago(field(result, 'finished'))} ({' to '.join(backups)})"


def _ago(timestamp: object) -> str:
    return f"{seconds(max(0.0, time.time() - timestamp))} ago" if isinstance(timestamp, int | float) else "-"


@archive.command("verify")
@archive_config_option
@archive_option
@click.pass_context
def verify(context: click.Context, path: Path, archive: str | None) -> None:
    """Read the whole archive, and report what can be restored and what is missing or corrupt.

    That includes the backups. It needs no running cluster. It exits with 1 if anything is missing or corrupt. Objects
    in cold storage are listed and skipped.
    """
    with needs_node_extra():
        from kingbus_node.archive.select_archive import open_archive
        from kingbus_node.archive.verify import Verification
        from kingbus_node.config.loader import ConfigError, load_archive_config
        from kingbus_node.jobs.recovery.backup.verify import verify_backups
        from kingbus_node.store.errors import StoreError
    check = Verification()
    try:
        catalog = open_archive(load_archive_config(path).archive, archive)
        for line in chain(check.run(catalog), verify_backups(catalog, check)):
            click.echo(printable(line, lines=True))
    except (ConfigError, StoreError, OSError) as error:
        raise click.ClickException(str(error)) from error
    problems = f"{check.problems or 'no'} problem{'' if check.problems == 1 else 's'}"
    cold = f" Objects in cold storage, not checked: {check.cold}." if check.cold else ""
    click.echo(f"Read {size(check.read)} of binlogs, up to entry {check.last}: {problems}.{cold}")
    context.exit(1 if check.problems else 0)
