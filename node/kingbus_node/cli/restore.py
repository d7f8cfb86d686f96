"""``kingbus restore``: point-in-time recovery from the archive."""

import os
import time
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Final

import click

from kingbus_node.cli.client import with_client
from kingbus_node.cli.fill_options import accept_difference_option, connections_option
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import (
    FILE,
    archive_option,
    backup_login_option,
    cache_dir_option,
    defaults_file_option,
    node_file_option,
    table_option,
)
from kingbus_node.cli.output import Format, output_option, print_result, printable
from kingbus_node.cli.times import parse_time
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.files import whole_file
from kingbus_node.util.startup import loading_modules
from kingbus_node.util.suggestions import Spelling, shell_words, suggest
lazy from kingbus_node.binlog.position import FilePosition
lazy from kingbus_node.dbserver.dba.errors import OperationError
lazy from kingbus_node.dbserver.dba.observer import Observer
lazy from kingbus_node.jobs.recovery.restore.job import ServeRequest, serve_restore
lazy from kingbus_node.jobs.recovery.restore.served_log import Restore
lazy from kingbus_node.jobs.recovery.restore.tables.selection import parse_patterns
lazy from kingbus_node.jobs.recovery.restore.target import RestoreTarget
lazy from kingbus_node.serve.connections import ReplicaReport

_POLL_INTERVAL: Final = 1.0
_PORT: Final = 3307
_NAMED_TOGETHER: Final = ("--skip-gtid", "--backup", "--accept-differences", "--dry-run", "--defaults-file")
"""The options that share one error if --into is missing."""


@click.command()
@click.option(
    "--into", metavar="HOST:PORT", help="The server to restore into. It must be empty, or have a backup already loaded."
)
@click.option(
    "--until",
    metavar="TIME",
    help="Stop after the last commit at or before TIME: '2026-12-15 14:03:07 UTC', 14:03, or an age such as 2h. "
    "A time without a zone is in this machine's time zone.",
)
@click.option("--until-gtid", metavar="GTID", help="Stop after this transaction.")
@click.option("--before-gtid", metavar="GTID", help="Stop before this transaction, such as a mistaken DROP TABLE.")
@click.option(
    "--until-position",
    metavar="FILE:POSITION",
    help="Stop at this binlog position: before the transaction that starts there. It needs no GTIDs.",
)
@table_option("Restore only this table, into an empty server")
@click.option(
    "--skip-gtid", metavar="GTID", multiple=True, help="Skip this transaction when replaying the binlogs. Repeatable."
)
@click.option(
    "--backup",
    metavar="ID|FILE",
    help="The backup to load: an ID from `kingbus backup list`, a dump file (also .gz or .zst), or `none` to replay "
    "only binlogs. By default, the newest usable backup from before the point to restore to.",
)
@click.option(
    "--accept-differences",
    is_flag=True,
    help="Continue in four cases that are otherwise errors: the loaded data differs from the backup, the dump file "
    "covers only part of the server, a replayed ALTER TABLE has made up values, or later transactions have written "
    "values from a --skip-gtid transaction back into rows.",
)
@accept_difference_option
@connections_option
@click.option("--dry-run", is_flag=True, help="Check the server and print the plan, but change nothing.")
@node_file_option
@defaults_file_option
@backup_login_option
@click.option(
    "--listen",
    metavar="HOST:PORT",
    help="The address on which this command listens, so that the server being restored can connect and replicate the "
    f"archived binlogs. By default 0.0.0.0:{_PORT}, or with --into a free port that the server can reach.",
)
@archive_option
@cache_dir_option
@click.option(
    "--sql",
    metavar="FILE",
    type=FILE,
    help="Without --into: write the SQL that makes a server replicate from this command to FILE, for you to run. It "
    "contains a one-time password, and the file is deleted when this command ends.",
)
@output_option
@with_client
@with_job
def restore(
    job: JobOptions,
    into: str | None,
    until: str | None,
    until_gtid: str | None,
    before_gtid: str | None,
    until_position: str | None,
    tables: tuple[str, ...],
    skip_gtid: tuple[str, ...],
    backup: str | None,
    accept_differences: bool,
    accepted_differences: tuple[str, ...],
    connections: int,
    source_defaults_file: Path | None,
    listen: str | None,
    cache_dir: Path | None,
    sql: Path | None,
    form: Format,
) -> None:
    """Restore a server to a time, a GTID or a binlog position, from the archive.

    With --into, the command loads the newest backup from before the target into an empty server, and replays the
    binlogs. If you have already loaded a backup there, the replay starts from the server's GTID position. After an
    interruption, run the same command again to continue.

    With --table, it restores only some tables, for example after a DROP TABLE. The server keeps its own accounts, and
    Kingbus never promotes or copies it. This needs a dump: from a clone backup, the whole server is restored.

    Without --into, it acts as a replication source that serves the binlogs up to the target, and prints the SQL with
    which a server replays them.

    Without a target, the restore goes to the end of the archive. No running cluster is needed. If one is running, the
    command asks it which of several archives to use, and whether it is waiting for one of its servers to be restored.
    """
    _check_options(
        into,
        sql,
        needing_into={
            "--skip-gtid": bool(skip_gtid),
            "--backup": backup is not None,
            "--accept-differences": accept_differences,
            "--dry-run": job.dry_run,
            "--defaults-file": job.defaults_file is not None,
            "--table": bool(tables),
            "--accept-difference": bool(accepted_differences),
            "--connections": bool(connections),
            "--source-defaults-file": source_defaults_file is not None,
        },
    )
    with loading_modules():
        from kingbus_node.cli.restore_into import print_plan, print_restore
        from kingbus_node.jobs.changes.node_accounts import set_up_restored_source
        from kingbus_node.jobs.recovery.restore.job import RestoreServerRequest, ServeRequest, restore_server
        from kingbus_node.jobs.recovery.restore.plan import RestoreRequest
    target = _target(until, until_gtid, before_gtid, until_position)
    patterns = _table_patterns(tables)
    address = _address(listen, _PORT)
    server = _address(into, MYSQL_PORT)
    if server is None:
        serving = ServeRequest(target, address or Address("0.0.0.0", _PORT), cache_dir, one_time_user=sql is not None)
        _serve(job, serving, sql, form)
        return
    choices = RestoreRequest(
        backup=backup,
        skip=skip_gtid,
        accept_differences=accept_differences,
        accepted_differences=accepted_differences,
        tables=patterns,
        connections=connections,
    )
    request = RestoreServerRequest(server, target, choices, address, cache_dir, source_defaults_file)
    with job.running(again=request.how_to_continue, script=False) as context:
        show_plan = partial(print_plan, server, form)
        result = restore_server(context, request, show_plan, partial(set_up_restored_source, context))
    print_restore(server, form, result)


def _check_options(into: str | None, sql: Path | None, needing_into: Mapping[str, bool]) -> None:
    """Refuse options that do not go together. `needing_into` says of each option of --into whether it is given."""
    given = [option for option, is_given in needing_into.items() if is_given]
    if into is None and given:
        if given[0] in _NAMED_TOGETHER:
            raise click.UsageError(f"{', '.join(_NAMED_TOGETHER[:-1])} and {_NAMED_TOGETHER[-1]} need --into")
        raise click.UsageError(f"{given[0]} needs --into")
    if into is not None and sql is not None:
        raise click.UsageError("give only one of --into and --sql")
    if sql is not None and os.path.lexists(sql):
        raise click.UsageError(f"{sql} already exists: --sql needs the name of a new file")


def _table_patterns(tables: tuple[str, ...]) -> tuple[str, ...]:
    try:
        return parse_patterns(tables).include
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--table") from error


def _address(text: str | None, default_port: int) -> Address | None:
    try:
        return None if text is None else Address.parse(text, default_port)
    except ValueError as error:
        raise click.ClickException(str(error)) from error


def _target(
    until: str | None, until_gtid: str | None, before_gtid: str | None, until_position: str | None
) -> RestoreTarget:
    """Return the target that the options name. Print a time as it was understood, because its zone may surprise."""
    if sum(value is not None for value in (until, until_gtid, before_gtid, until_position)) > 1:
        raise click.UsageError("give only one of --until, --until-gtid, --before-gtid and --until-position")
    position = None if until_position is None else FilePosition.match(until_position)
    if until_position is not None and position is None:
        raise click.BadParameter("expected FILE:POSITION, such as binlog.000042:4711", param_hint="--until-position")
    if "" in (until_gtid, before_gtid):
        raise click.UsageError("expected a GTID")
    until_time = None if until is None else parse_time(until, "--until")
    if until_time is not None:
        local = datetime.fromtimestamp(until_time).astimezone()
        in_utc = f" ({local.astimezone(UTC):%Y-%m-%d %H:%M:%S} UTC)" if local.utcoffset() else ""
        click.echo(f"Target time: {local.isoformat(' ')}{in_utc}", err=True)
    return RestoreTarget(
        timestamp=None if until_time is None else round(until_time * 1_000_000),
        gtid=until_gtid or before_gtid or "",
        before=before_gtid is not None,
        position=position,
    )


def _serve(job: JobOptions, request: ServeRequest, sql: Path | None, form: Format) -> None:
    """Run the command without --into: serve the binlogs until Ctrl-C."""
    with (
        job.running(again="Run the same command again") as context,
        serve_restore(context, request) as (recovery, statements),
    ):
        _show_serving(request, recovery, statements, sql, form, context.observer)


def _show_serving(
    request: ServeRequest, recovery: Restore, statements: str, sql: Path | None, form: Format, observer: Observer
) -> None:
    """Print or write the SQL script, and then the servers' progress until Ctrl-C."""
    if recovery.end is None:
        note = f"The archive ends at {recovery.describe_end()}, and all of it is served."
        if request.target.timestamp is not None:
            status = Spelling().command(suggest("archive status"))  # without the user's options: it goes into SQL
            note += f" Later commits, if any, are not archived yet: see {status}."
            statements += f"  SELECT '{note}' AS 'Note';\n"  # for a user who sees only the SQL client
        click.echo(note, err=True)
    if recovery.cold is not None:
        click.echo(
            f"The backup must contain {recovery.state.purged}. For an older one, start again after this: "
            f"{recovery.cold}, and so any older cold objects back to the time of the backup.",
            err=True,
        )
    with ExitStack() as stack:
        if sql is not None:
            with whole_file(sql, replace=False) as file:
                file.write(statements.encode())
            stack.callback(sql.unlink, missing_ok=True)
        # the client's `source` command would continue after an error
        shown = statements if sql is None else f"  {recovery.state.flavor} < {shell_words(sql)}\n"
        fields = {"target": str(recovery.state.executed), "listen": str(request.listen)}
        print_result(
            fields | {"sql": None if sql else statements, "sql_file": sql and str(sql)},
            form,
            f"The restore ends at {recovery.state.executed}. Load the backup, then run on the server:\n\n"
            f"{shown}\nPress Ctrl-C when all servers have finished.",
        )
        reporter = _ProgressReporter(recovery, err=form != "table")
        with suppress(OperationError):  # Ctrl-C is the regular end
            while True:
                observer.check_interrupt(_POLL_INTERVAL)
                reporter.poll()


class _ProgressReporter:
    """Prints the progress of each server that replicates from ``kingbus restore``, and any errors, when they change."""

    def __init__(self, recovery: Restore, *, err: bool) -> None:
        self._restore = recovery
        self._err = err
        self._printed: dict[str, str] = {}
        self._first_index: dict[str, int] = {}  # the log index at which each server was first seen

    def poll(self) -> None:
        self._print("the archive", printable(self._restore.last_error, lines=True))
        for replica in self._restore.readers():
            self._print(f"{replica.host} (server_id {replica.server_id})", self._describe(replica), replica.identity)

    def _print(self, name: str, text: str, identity: str = "") -> None:
        if text and self._printed.get(name + identity) != text:
            self._printed[name + identity] = text
            click.echo(f"{time.strftime('%H:%M:%S')} {name}: {text}", err=self._err)

    def _describe(self, replica: ReplicaReport) -> str:
        if replica.last_seen:
            return f"disconnected: {replica.error}" if replica.error else "disconnected"
        if replica.index >= self._restore.last:
            return "has received everything; the restore is complete when the wait statement returns"
        if not replica.file:
            return ""
        first = min(replica.index, self._first_index.get(replica.identity, replica.index))
        self._first_index[replica.identity] = first
        return f"{100 * (replica.index - first) // (self._restore.last - first)} %"
