"""``kingbus backup``: stores, lists, verifies, fetches and deletes backups. No running cluster is needed."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

import click

from kingbus_node.cli.extras import needs_node_extra
from kingbus_node.cli.fill_options import connections_option
from kingbus_node.cli.options import (
    DIR,
    FILE,
    ServerAddress,
    archive_config_option,
    archive_option,
    defaults_file_option,
)
from kingbus_node.cli.output import (
    Format,
    Report,
    field,
    items,
    output_option,
    print_result,
    printable,
    seconds,
    show,
    size,
    text,
    utc,
)
from kingbus_node.cli.spinner import waiting
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import whole_file

if TYPE_CHECKING:
    from kingbus_node.archive.backups import Backup
    from kingbus_node.archive.catalog import ArchiveCatalog
    from kingbus_node.archive.usable_backups import ListedBackup


@click.group()
def backup() -> None:
    """Store backups of a server in the archive, for point-in-time recovery."""


@contextlib.contextmanager
def _reporting_errors() -> Iterator[None]:
    """Turn the expected errors into messages, and make SIGTERM clean up as Ctrl-C does."""
    with needs_node_extra():
        from kingbus_node.config.loader import ConfigError
        from kingbus_node.dbserver.dba.errors import OperationError
        from kingbus_node.dbserver.errors import ServerError
        from kingbus_node.store.errors import StoreError

        before = signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            yield
        except (ConfigError, OperationError, ServerError, StoreError, OSError) as error:
            raise click.ClickException(str(error)) from error
        finally:
            signal.signal(signal.SIGTERM, before)


def _open_archive(path: Path, archive: str | None) -> ArchiveCatalog:
    from kingbus_node.archive.select_archive import open_archive
    from kingbus_node.config.loader import load_archive_config

    return open_archive(load_archive_config(path).archive, archive)


@backup.command()
@click.option(
    "--from",
    "address",
    required=True,
    type=ServerAddress(),
    help="The source or, with GTIDs, better one of its replicas.",
)
@click.option(
    "--command",
    metavar="COMMAND",
    help="Store the standard output of this bash command instead of a dump: a backup of the same server by any tool.",
)
@defaults_file_option
@archive_config_option
@archive_option
@output_option
def create(
    address: Address, command: str | None, defaults_file: Path | None, path: Path, archive: str | None, form: Format
) -> None:
    """Dump a server into the archive, with the fingerprints of its tables.

    Commits wait for a moment while the dump starts. The backup counts only if the dump matches its position: DDL or a
    write to a table outside InnoDB during the dump makes the command fail.
    """
    with _reporting_errors():
        from kingbus_node.dbserver.dba.login import Login
        from kingbus_node.jobs.recovery.backup.create import create_backup

        login, catalog = Login.read(defaults_file), _open_archive(path, archive)
        title, warnings = f"Backing up {address}", list[str]()
        with waiting(title) as update:
            made = create_backup(
                catalog, login, address, command, lambda done: update(f"{title}: {size(done)}"), warnings.append
            )
    for warning in warnings:
        click.echo(f"Warning: {printable(warning)}", err=True)
    message = (
        f"Created backup {made.id} of {address} in {seconds(made.finished - made.started)}: {size(made.bytes)}, "
        f"{size(made.stored_bytes)} in the archive, at {made.position or made.gtids_after or 'no transaction'}"
    )
    print_result(_manifest(made), form, printable(message))


@backup.command("list")
@archive_config_option
@archive_option
@output_option
def list_(path: Path, archive: str | None, form: Format) -> None:
    """List the backups, and the times that each can restore with the archived binlogs.

    It checks that no object is missing. `kingbus archive verify` also reads them all.
    """
    with _reporting_errors():
        from kingbus_node.archive.usable_backups import list_backups

        listed = list_backups(_open_archive(path, archive))
    show({"backups": [_describe(item) for item in listed]}, form, _report)


def _manifest(made: Backup) -> dict[str, object]:
    return {**asdict(made), "kind": made.kind.value, "flavor": made.flavor.value}


def _describe(listed: ListedBackup) -> dict[str, object]:
    from kingbus_node.archive.positions import file_position
    from kingbus_node.archive.verification_records import last_verified

    verified = last_verified([record for record in listed.verifications if record.backup == listed.id])
    latest = listed.verifications[-1] if listed.verifications else None
    since, until = listed.restorable or (None, None)
    end = None if listed.range is None or since is None else listed.range.until
    return {
        **({"id": listed.id} if listed.backup is None else _manifest(listed.backup)),
        "state": listed.state.value,
        "problem": listed.problem or None,
        "restorable_from": since,
        "restorable_until": until,
        "restorable_gtids": None if end is None else str(end.executed),
        "restorable_position": None if end is None else str(file_position(end.state)),
        "verified_at": None if verified is None else verified.finished,
        "verification": None if latest is None else {**asdict(latest), "outcome": latest.outcome.value},
    }


def _report(response: object) -> Report:
    def row(item: object) -> list[str]:
        times = f"{utc(field(item, 'restorable_from'))} to {utc(field(item, 'restorable_until'))}"
        named = [text(field(item, key)) for key in ("id", "kind", "server")]
        return [
            *named,
            size(field(item, "stored_bytes")),
            text(field(item, "state")),
            _verified(item),
            text(field(item, "problem") or times),
        ]

    if not (rows := [row(item) for item in items(field(response, "backups"))]):
        return Report().pairs({"Backups": "none: take one with `kingbus backup create`"})
    return Report().table(("id", "kind", "host", "size", "state", "verified", "restores"), rows)


def _verified(item: object) -> str:
    """Describe the last verification that loaded a backup, or that replayed an earlier one up to it."""
    if (latest := field(item, "verification")) is None:
        return "-"
    outcome = text(field(latest, "outcome"))
    remarks = [] if outcome == "verified" else [outcome.replace("_", " ")]
    if field(latest, "backup") != field(item, "id"):
        remarks.append("as target")
    return utc(field(latest, "finished")) + (f" ({', '.join(remarks)})" if remarks else "")


@backup.command()
@click.option(
    "--into",
    "server",
    required=True,
    type=ServerAddress(),
    help="A spare server: an empty one, or one that this command has used before.",
)
@click.option("--backup", "backup_id", metavar="ID", help="The backup to load. By default, the one before the newest.")
@connections_option
@click.option("--dry-run", is_flag=True, help="Check the server and print the plan, but change nothing.")
@archive_config_option
@defaults_file_option
@click.option(
    "--listen",
    type=ServerAddress(),
    help="The address to serve the binlogs on. By default, a free port that the server can reach.",
)
@archive_option
@click.option(
    "--cache-dir",
    metavar="DIR",
    type=DIR,
    help="The directory for downloaded binlogs, up to archive.cache bytes. By default, the temporary directory.",
)
@output_option
def verify(
    server: Address,
    backup_id: str | None,
    connections: int,
    dry_run: bool,
    path: Path,
    defaults_file: Path | None,
    listen: Address | None,
    archive: str | None,
    cache_dir: Path | None,
    form: Format,
) -> None:
    """Prove on a spare server that a backup and the binlogs after it restore the right data.

    It loads the backup before the newest, replays the binlogs to the newest one's position, and compares the server
    with that one's fingerprints. With one backup, it verifies that one. It exits with 1 if anything differs or fails.

    The result is recorded in the archive, for `kingbus backup list`, status and the metrics.
    """
    with _reporting_errors():
        from kingbus_node.cli.backup_verify import VerifyOptions, run

        run(
            VerifyOptions(
                server, backup_id, dry_run, path, defaults_file, listen, archive, cache_dir, form, connections
            )
        )


@backup.command()
@click.argument("backup_id", metavar="ID")
@click.option(
    "--file",
    metavar="FILE",
    type=FILE,
    help="Write to this new file, which appears only once it is whole, instead of the standard output.",
)
@archive_config_option
def fetch(backup_id: str, file: Path | None, path: Path) -> None:
    """Write out a backup: a dump's SQL, or the output of its --command.

    It exits with 1 at the first damaged or missing part, so use `set -o pipefail` in a pipeline.
    """
    if file is None and sys.stdout.isatty():
        raise click.UsageError("a backup does not belong on a terminal: redirect the output, or use --file")
    if file is not None and os.path.lexists(file):
        raise click.UsageError(f"{file} already exists: --file needs the name of a new file")
    with _reporting_errors():
        from kingbus_node.archive.backups import BackupStore
        from kingbus_node.archive.format import Keys
        from kingbus_node.archive.patient_bucket import PatientBucket
        from kingbus_node.config.loader import load_archive_config

        settings = load_archive_config(path).archive  # a backup is of use even if the binlogs are unreadable
        if settings.url is None:
            raise click.ClickException(f"{path} does not set archive.url")
        store = BackupStore(PatientBucket(settings), Keys.read(settings.encryption.key_file))
        chunks = store.read(store.get(backup_id))
        if file is None:
            sys.stdout.buffer.writelines(chunks)
            sys.stdout.buffer.flush()
        else:
            with whole_file(file) as out:
                out.writelines(chunks)


@backup.command()
@click.option("--keep", required=True, metavar="N", type=click.IntRange(min=1), help="The number of backups to keep.")
@click.option("--dry-run", is_flag=True, help="Print what would be deleted, and delete nothing.")
@archive_config_option
@archive_option
def prune(keep: int, dry_run: bool, path: Path, archive: str | None) -> None:
    """Delete all but the newest backups, and never the last usable one.

    Only usable backups count towards --keep. It also deletes what killed runs of `create` left more than a day ago.
    It deletes no binlogs.
    """
    with _reporting_errors():
        from kingbus_node.archive.backups import BackupStore
        from kingbus_node.archive.usable_backups import BackupState, list_backups
        from kingbus_node.archive.verification_records import outdated_records
        from kingbus_node.jobs.recovery.backup.prune import abandoned_backups, surplus_backups

        catalog = _open_archive(path, archive)
        store, listed = BackupStore(catalog.bucket, catalog.keys), list_backups(catalog)
        surplus = [item.id for item in surplus_backups(listed, keep)]
        abandoned = abandoned_backups(store.stored_parts(), store.ids(), time.time())
        for what, ids in (("backup", surplus), ("the unfinished backup", abandoned)):
            for backup_id in ids:
                if not dry_run:
                    store.delete(backup_id)
                click.echo(f"{'Would delete' if dry_run else 'Deleted'} {what} {backup_id}")
        if not dry_run:
            for record in outdated_records(store.verifications(), store.ids()):
                store.delete_verification(record.id)
    usable = sum(item.state is BackupState.USABLE and item.id not in surplus for item in listed)
    advice = "" if usable else " Nothing is pruned until one is usable: see `kingbus backup list`."
    click.echo(f"Backups kept: {len(listed) - len(surplus)}, usable: {usable}.{advice}")
