"""``kingbus binlogs search``: lists the transactions that changed a table, from a cluster or from an archive."""

import sys
from collections.abc import Iterator, Sequence
from contextlib import closing, nullcontext
from dataclasses import replace
from functools import partial
from typing import Final, NamedTuple

import click
from click.core import ParameterSource

from kingbus_node.binlog.table_names import ChangeKind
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
from kingbus_node.cli.options import FILE, archive_option, default_directory, defaults_file_option, table_option
from kingbus_node.cli.output import printable, size, utc
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_dir
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.signals import interruptible
lazy from kingbus_node.cli.binlogs.hints import RecoveryHint, recovery_hint
lazy from kingbus_node.cli.binlogs.matches import JsonPrinter, TablePrinter
lazy from kingbus_node.jobs.recovery.search.job import SearchRequest, SearchResult
lazy from kingbus_node.jobs.recovery.search.model import Gap, Match
lazy from kingbus_node.jobs.recovery.search.spool import Spool
lazy from kingbus_node.jobs.recovery.undo.source_search import search_binlogs

_SECOND: Final = 1_000_000


class _Printed(NamedTuple):
    """The numbers of matches and gaps that a search has printed, and each hint with the last match that it fits."""

    matches: int
    gaps: int
    hints: dict[RecoveryHint, str]


@click.command()
@table_option("Only this table")
@column_option("--column", "columns", "Only updates that changed this column")
@type_option
@time_option
@until_option
@click.option(
    "--min-rows", type=click.IntRange(min=0), default=0, metavar="N",
    help="List only changes of at least N rows. Changes with an unknown row count, such as those logged as statements, "
    "are listed too.",
)  # fmt: skip
@click.option(
    "--rows", is_flag=True, help="Also print the values of the changed rows, and the full text of statements."
)
@click.option(
    "--from-archive", is_flag=True, help="Search the binlog archive in object storage instead of the running cluster."
)
@click.option(
    "--config", metavar="FILE", type=FILE,
    help="Search the archive that this file names: a node's configuration file, or only its `archive` section.",
)  # fmt: skip
@archive_option
@defaults_file_option
@source_option
@click.option(
    "-o", "--output", "form", type=click.Choice(["table", "json"]), default="table", show_default=True,
    help="The output format.",
)  # fmt: skip
@with_client
@with_job
def search(
    job: JobOptions,
    form: str,
    tables: Sequence[str],
    columns: Sequence[str],
    kinds: Sequence[str],
    when: str | None,
    until: str | None,
    min_rows: int,
    rows: bool,
    from_archive: bool,
    source: Address | None,
) -> None:
    """List the transactions that changed a table, oldest first, with their GTIDs.

    Give a GTID from the list to `kingbus binlogs undo`, or to `kingbus restore --before-gtid`. A transaction without a
    GTID is listed with its FILE:POSITION, which `kingbus binlogs undo` and `kingbus restore --until-position` accept.

    A time without a zone is in this machine's time zone. The output shows all times in UTC. ROWS is ? if the binlog has
    the statement instead of its rows. The command exits with 1 if part of the range could not be searched.

    The command logs in to the source for what the binlog lacks: foreign keys, and the names and types of columns. Only
    --column fails without that.
    """
    option = _archive_option(job, from_archive=from_archive)
    if option:
        _check_archive_option(option)
    criteria = replace(parse_criteria(tables, kinds, columns, when, until), min_rows=min_rows)
    try:
        with (
            job.running() as context,
            interruptible(),
            closing(Spool()) if rows else nullcontext() as spool,
        ):
            request = SearchRequest(criteria, bool(option), spool, source)
            result = search_binlogs(context, request)
            printed = _print_found(request, result, form)
    except click.ClickException as error:
        if isinstance(error.__cause__, BrokenPipeError):
            raise error.__cause__ from None  # click ends quietly
        raise
    if spool is not None and spool.has_guessed_padding:
        _tell(
            "Note: the binlog does not tell BINARY, UUID and INET columns from CHAR, so trailing zero bytes were "
            "restored only in values that do not look like text. With binlog_row_metadata = MINIMAL, it tells."
        )
    for line in _summary(request, result, printed.matches, option):
        _tell(line)
    if form == "table" and not option:
        _tell_hints(printed, columns)
    if any("%" in table for table in tables) and not printed.matches:
        _tell("In --table, % is an ordinary character. The wildcard is *.")
    if printed.gaps:
        raise click.ClickException("the list may be incomplete, because part of the range could not be searched")


def _archive_option(job: JobOptions, *, from_archive: bool) -> str | None:
    """Return the name of an option that chooses the archive, or None if the running cluster is to be searched."""
    if job.config is not None:
        return "--config"
    if from_archive:
        return "--from-archive"
    if job.archive is not None:
        return "--archive"
    return None


def _tell_hints(printed: _Printed, columns: Sequence[str]) -> None:
    """Show the commands that recover from the matches. They name the transaction if there is only one."""
    column_options = [word for column in columns for word in ("--column", column)]
    for hint, name in printed.hints.items():
        transaction = name if printed.matches == 1 else "GTID"
        _tell(hint.line([transaction, *column_options]))


def _check_archive_option(option: str) -> None:
    """Raise UsageError if the `option` that chooses the archive lacks its settings, or comes with --admin."""
    if option != "--config" and not is_dir(default_directory()):
        raise click.UsageError(
            f"{option} requires --config. Or run `. cluster/env`, which names the cluster's directory"
        )
    context = click.get_current_context()
    sources = (each.get_parameter_source("url") for each in (context, context.parent or context))
    if ParameterSource.COMMANDLINE in sources:
        raise click.UsageError(f"give only one of --admin, to search a cluster, and {option}, to search its archive")


def _print_found(request: SearchRequest, result: SearchResult, form: str) -> _Printed:
    """Run the search, and print its matches, gaps and notes as they are found."""
    matches = 0
    gaps = 0
    hints = {}
    rows = None if request.spool is None else partial(result.rows, request.spool)
    with closing((JsonPrinter if form == "json" else TablePrinter)(sys.stdout, rows)) as printer:
        for found in result.found:
            if isinstance(found, Match):
                printer.print(found)
                matches += 1
                if hint := recovery_hint(found):
                    hints[hint] = found.name
            elif isinstance(found, Gap):
                _tell(Message("Gap: ", found.reason))
                gaps += 1
            else:
                _tell(Message("Note: ", found.text))
    return _Printed(matches, gaps, hints)


def _summary(request: SearchRequest, result: SearchResult, matches: int, option: str | None) -> Iterator[str]:
    """Yield what was found and what was read, and where the binlogs do not cover the range."""
    searched = result.search
    criteria = request.criteria
    archived = request.from_archive
    place = "the archive" if archived else "the cluster"
    if searched.first is None or searched.last is None:
        yield f"No transaction matches: {place} has none{'' if criteria.since is None else ' from that time on'}."
    else:
        first = utc(searched.first / _SECOND)
        last = utc(searched.last / _SECOND)
        found = {0: "No transaction matches", 1: "1 transaction matches"}.get(matches, f"{matches} transactions match")
        yield f"{found}, in {size(searched.scanned)} of binlogs from {first} to {last}."
        if result.binlogs.starts_at_oldest and criteria.since is not None and criteria.since < searched.first:
            hint = "" if archived else " If it has an archive, --from-archive also searches files that were purged."
            yield f"The range starts before the oldest binlog: {place} has no transaction before {first}.{hint}"
    if archived and (criteria.until is None or (searched.last or 0) < criteria.until):
        yield f"Later commits may not be archived yet. Without {option}, the search reads them from the cluster."
    if not matches and ChangeKind.DELETE in criteria.kinds and ChangeKind.DDL not in criteria.kinds:
        yield "For TRUNCATE and DROP, add --type ddl."


def _tell(message: Text) -> None:
    sys.stdout.flush()  # keeps the order if both go to one file
    click.echo(printable(message), err=True)
