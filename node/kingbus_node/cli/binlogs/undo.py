"""``kingbus binlogs undo``: takes transactions back on the source."""

import json
import time
from collections.abc import Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from kingbus_node.binlog.table_names import ChangeKind, ColumnPattern, TablePattern
from kingbus_node.cli.binlogs.criteria import (
    column_option,
    parse_criteria,
    source_option,
    time_option,
    type_option,
    until_option,
)
from kingbus_node.cli.client import with_client
from kingbus_node.cli.job import JobOptions, with_job
from kingbus_node.cli.options import (
    FILE,
    ServerAddress,
    archive_option,
    cache_dir_option,
    defaults_file_option,
    table_option,
)
from kingbus_node.cli.output import Format, output_option, print_data, printable
from kingbus_node.cli.times import is_relative
from kingbus_node.cli.typed import spelling, typed_arguments
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
lazy from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
lazy from kingbus_node.jobs.recovery.search.model import Criteria
lazy from kingbus_node.jobs.recovery.undo.choice import Choice
lazy from kingbus_node.jobs.recovery.undo.job import TransactionNameError, undo_transactions
lazy from kingbus_node.jobs.recovery.undo.matches import UndoSearch
lazy from kingbus_node.jobs.recovery.undo.request import ConflictsError, SpareServer, UndoRequest, UndoResult

_EXIT_REFUSED: Final = 3
_EXIT_CONFLICTS: Final = 4
_CONFLICT_FIELDS: Final = ("transaction", "table", "kind", "key", "detail")


@click.command()
@click.argument("transactions", metavar="[GTID]...", nargs=-1)
@table_option("Undo only the changes to this table, with the effects of their triggers and cascades")
@table_option("Leave this table as it is, even if a trigger or a cascade has changed it", "--keep-table", "kept_tables")
@column_option("--column", "columns", "Undo only the updates of this column")
@column_option("--keep-column", "kept", "Leave this column as it is in updated rows, and ignore later changes to it")
@type_option
@time_option
@until_option
@click.option(
    "--whole-transactions", is_flag=True,
    help="Use --table, --type and --column only to find transactions, and undo all changes of those transactions.",
)  # fmt: skip
@defaults_file_option
@source_option
@click.option(
    "--skip-conflicts",
    is_flag=True,
    help="Skip rows that were changed again after the mistake, and save a list of them in --save-dir.",
)
@click.option(
    "--save-dir", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path), default=".",
    show_default=True, help="The directory for the list of conflicting rows.",
)  # fmt: skip
@click.option(
    "--accept-cascades", is_flag=True,
    help="Undo only the rows in the binlog. Rows that a cascading foreign key has deleted or updated are not restored.",
)  # fmt: skip
@click.option(
    "--batch-rows", metavar="N", type=click.IntRange(1, 50_000), default=10_000, show_default=True,
    help="Undo at most N changed rows in one transaction.",
)  # fmt: skip
@click.option(
    "--spare", type=ServerAddress(),
    help="An empty scratch server with binary logging on. Kingbus restores a backup there to recover rows that the "
    "binlog does not contain, for example after DROP TABLE. A dry run writes to this server too.",
)  # fmt: skip
@click.option(
    "--spare-defaults-file",
    metavar="FILE",
    type=FILE,
    help="A MySQL option file with the spare server's login. By default, the source's login is used.",
)
@click.option(
    "--listen", type=ServerAddress(),
    help="The address on this machine from which the spare server fetches binlogs. By default, a free port.",
)  # fmt: skip
@cache_dir_option
@click.option(
    "--config", metavar="FILE", type=FILE,
    help="A node's configuration file, which says where the archive of binlogs and backups is stored. By default, the "
    "settings in the cluster's directory.",
)  # fmt: skip
@archive_option
@click.option("--dry-run", is_flag=True, help="Check everything, and print the SQL instead of changing rows.")
@click.option("--yes", is_flag=True, help="Skip the confirmation prompt.")
@output_option
@with_client
@with_job
def undo(
    job: JobOptions,
    form: Format,
    transactions: Sequence[str],
    tables: Sequence[str],
    kept_tables: Sequence[str],
    whole_transactions: bool,
    columns: Sequence[str],
    kept: Sequence[str],
    kinds: Sequence[str],
    when: str | None,
    until: str | None,
    spare: Address | None,
    spare_defaults_file: Path | None,
    listen: Address | None,
    **options: Any,  # noqa: ANN401
) -> None:
    """Take transactions back on the source. Later work survives.

    Name the transactions by GTID or by FILE:POSITION, as kingbus binlogs search shows them. A GTID set, or for MariaDB
    a range like 0-1-8..10, names several. To search for them instead, give --time with --table or --column.

    The command can be interrupted, and continues when it is run again.

    It exits with 3 if it cannot recover the old rows, and with 4 if rows were changed again after the mistake.
    """
    _check_selection(transactions, when, until, is_narrow=bool(tables or columns))
    if columns and set(columns) <= set(kept):
        raise click.UsageError("--keep-column keeps all that --column names. Leave out one of them")
    criteria = parse_criteria(tables, kinds, columns, when, until)
    choice = Choice(frozenset(map(ChangeKind, kinds)), criteria.columns, [ColumnPattern.parse(name) for name in kept])
    if whole_transactions:
        choice = Choice(kept=choice.kept)
    request = UndoRequest(
        transactions=transactions if when is None else _search(criteria, when, until, tables, kinds, columns),
        tables=() if whole_transactions else criteria.tables,
        kept_tables=[TablePattern.parse(name, ignore_case=True) for name in kept_tables],
        choice=choice,
        spare=None if spare is None else SpareServer(spare, spare_defaults_file, listen),
        arguments=typed_arguments(),
        **options,
    )
    has_choice = bool(str(choice))
    started = time.monotonic()
    with job.running(request.source or "the source", script=form == "table") as context:
        try:
            result = undo_transactions(context, request)
        except TransactionNameError as error:
            raise click.BadParameter(printable(error), param_hint="GTID") from error
        if job.dry_run and result.failure is None and result.is_finished:
            context.observer.note(_summary(result, has_choice=has_choice))
    print_data(_fields(result) | {"seconds": round(time.monotonic() - started, 3), "dry_run": job.dry_run}, form)
    if result.failure is not None:
        _exit_with_failure(result)
    if form == "table" and not job.dry_run:
        click.echo(printable(_summary(result, has_choice=has_choice)))


def _search(
    criteria: Criteria,
    when: str,
    until: str | None,
    tables: Sequence[str],
    kinds: Sequence[str],
    columns: Sequence[str],
) -> UndoSearch:
    """Describe the search for the transactions to undo, given the options from which the `criteria` were made."""
    when = _as_typed("--time", when)
    until = until and _as_typed("--until", until)
    return UndoSearch(
        criteria,
        # Savepoints store a digest of this text, so its form must not change.
        typed_options=json.dumps([when, until, sorted(tables), sorted(kinds), sorted(columns)]),
        has_moving_range=until is None or is_relative(until) or is_relative(when),
        names_ddl=ChangeKind.DDL in kinds,
    )


def _exit_with_failure(result: UndoResult) -> NoReturn:
    """Show why the undo has stopped, and exit with the code for conflicts or for a refusal."""
    has_conflicts = isinstance(result.failure, ConflictsError)
    rows = "1 row was" if result.rows == 1 else f"{result.rows:,} rows were"
    done = f". Before that, {rows} undone" if result.rows and not has_conflicts else ""
    click.ClickException(printable(Message(result.failure, done))).show()
    raise click.exceptions.Exit(_EXIT_CONFLICTS if has_conflicts else _EXIT_REFUSED)


def _as_typed(option: str, value: str) -> str:
    """Return a time as the user has typed it. A Kubernetes Job gets it as a date."""
    words = [part for word in typed_arguments() for part in word.split("=", 1)]
    return dict(pairwise(words)).get(option, value)


def _check_selection(transactions: Sequence[str], when: str | None, until: str | None, *, is_narrow: bool) -> None:
    """Raise UsageError unless transactions are named, or a search says where to start and in which tables."""
    if transactions:
        if when is not None or until is not None:
            raise click.UsageError("give either GTIDs, or a range with --time and --until")
    elif when is None:
        raise click.UsageError("expected a GTID, or the start of a range with --time")
    elif not is_narrow:
        raise click.UsageError("--time needs --table or --column. To undo the changes to all tables: --table '*.*'")


def _fields(result: UndoResult) -> dict[str, object]:
    """Return the fields of the command's JSON output."""
    failure = result.failure
    if failure is None:
        action = "undone" if result.rows or result.tables else "unchanged"
    else:
        action = "refused" if isinstance(failure, CannotUndoError) else "conflicts"
    return {
        "source": str(result.source),
        "action": action,
        "transactions": result.transactions,
        "rows": result.rows,
        "tables": list(result.tables),
        "rows_undone_before": result.rows_undone_before,
        "rows_already_restored": result.rows_already_restored,
        "rows_deleted_since": result.rows_deleted_since,
        "taken_back_by": result.taken_back_by,
        "batches": result.batches,
        "conflicts": result.conflicts,
        "conflict_rows": [
            {name: getattr(row, name) for name in _CONFLICT_FIELDS} | {"kind": row.kind.value}
            for row in result.conflict_rows
        ],
        "conflict_columns": result.conflict_columns,
        "suggested_options": result.suggested_options,
        "saved_to": result.saved_to and str(result.saved_to),
        "reason": failure.obstacle.value if isinstance(failure, CannotUndoError) else None,
    }


def _summary(result: UndoResult, *, has_choice: bool) -> str:
    """Return the line with which the command ends. `has_choice`: --type, --column or --keep-column has narrowed it."""
    outcome = _outcome(result, has_choice=has_choice)
    saved = f" The rows that were skipped are in {result.saved_to}." if result.saved_to else ""
    if has_choice and result.rows_undone_before:
        saved += " If an earlier run has skipped rows, they were not tried again."
    if not result.taken_back_by:
        return f"{outcome}{saved}"
    again = spelling().command(suggest("binlogs undo", *result.taken_back_by))
    return f"{outcome}{saved} But an earlier undo was itself undone since. To repeat it: {again}"


def _outcome(result: UndoResult, *, has_choice: bool) -> str:
    """Return a sentence that says what was undone, or why nothing was."""
    if result.rows:
        batches = f", in {result.batches:,} transactions" if result.batches > 1 else ""
        return f"Undid {result.rows:,} row {'change' if result.rows == 1 else 'changes'} on {result.source}{batches}."
    if result.tables:
        return f"Restored the definition of {', '.join(result.tables)} on {result.source}, and no rows."
    if result.conflicts:
        return "Nothing was changed: all rows that need an undo conflict with later work."
    if result.rows_already_restored or result.rows_deleted_since:
        return "Nothing was changed: the rows already have their old values, or were deleted after the mistake."
    if result.undone_by and (result.rows_undone_before or not has_choice):
        return f"Nothing was changed: {result.undone_by} has undone that already."
    return "Nothing was changed: there are no row changes to undo."
