"""Runs ``kingbus binlogs undo``, and prints its result. Needs the ``node`` extra."""

from __future__ import annotations

import shlex
import time
from collections.abc import Sequence
from contextlib import closing
from pathlib import Path
from typing import Final

import click

from kingbus_node.api.client import AdminClient
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.wanted import WantedGtids, WantedRanges, WantedSet
from kingbus_node.cli import output
from kingbus_node.cli.binlogs.cluster_binlogs import ClusterBinlogs
from kingbus_node.cli.job import provisioning
from kingbus_node.cli.output import Format
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession, first_login
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.jobs.copies.cluster import read_cluster
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError
from kingbus_node.jobs.recovery.undo.run import ConflictsError, UndoOptions, UndoResult, UndoRun
from kingbus_node.util.addresses import Address
from kingbus_node.util.gtid_text import normalize_gtids
from kingbus_node.util.signals import interruptible

EXIT_REFUSED: Final = 3
EXIT_CONFLICTS: Final = 4
_CONFLICT_FIELDS: Final = ("transaction", "table", "kind", "key", "detail")


def run(
    client: AdminClient,
    transactions: Sequence[str],
    options: UndoOptions,
    source: Address | None,
    defaults_file: Path | None,
    form: Format,
    *,
    dry_run: bool,
    yes: bool,
) -> None:
    started = time.monotonic()
    failure: CannotUndoError | ConflictsError | None = None
    with provisioning(source or "the source", dry_run=dry_run) as observer:
        login, cluster = Login.read(defaults_file), read_cluster(client)
        gtids, places = _parse(transactions, cluster.flavor)
        address = source or cluster.source
        with closing(_log_in(login, address, observer)) as session:
            confirm = (lambda: None) if yes else _confirm
            undo = UndoRun(session, cluster, ClusterBinlogs(client).read_from, options, confirm)
            try:
                undo.run(gtids, places)
            except (CannotUndoError, ConflictsError) as error:
                failure = error
        result = undo.result
        if dry_run and failure is None and result.is_finished:
            observer.note(_summary(result, address))
    if form != "table":
        fields = _fields(result, failure) | {"seconds": round(time.monotonic() - started, 3)}
        output.print_result({"source": str(address), **fields}, form, "")
    if failure is not None:
        is_partial = result.rows and isinstance(failure, CannotUndoError)
        done = f". Before that, {result.rows:,} rows were undone" if is_partial else ""
        click.ClickException(output.printable(f"{failure}{done}")).show()
        raise click.exceptions.Exit(EXIT_CONFLICTS if isinstance(failure, ConflictsError) else EXIT_REFUSED)
    if form == "table" and not dry_run:
        click.echo(output.printable(_summary(result, address)))


def _parse(transactions: Sequence[str], flavor: Flavor) -> tuple[WantedGtids, list[FilePosition]]:
    items = normalize_gtids(",".join(map(normalize_gtids, transactions))).split(",")
    places = [place for item in items if (place := FilePosition.match(item))]
    gtids = ",".join(item for item in items if not FilePosition.match(item))
    try:
        wanted = WantedRanges(gtids) if gtids and flavor is Flavor.MARIADB else WantedSet(gtids)
    except BinlogError as error:
        problem = f"{error}. Give {flavor.value} GTIDs or FILE:POSITION, as `kingbus binlogs search` shows them"
        raise click.BadParameter(output.printable(problem), param_hint="GTID") from error
    if not places and not str(wanted):
        raise click.BadParameter("expected at least one GTID or FILE:POSITION", param_hint="GTID")
    return wanted, places


def _log_in(login: Login, address: Address, observer: Observer) -> DbaSession:
    with first_login():
        try:
            return DbaSession(login, address, observer, job=Job.UNDO)
        except Disconnected as error:
            raise OperationError(
                f"{error}. If this machine reaches the source at another address, give that with --source", Reason.LOGIN
            ) from error


def _confirm() -> None:
    try:
        with interruptible():
            is_confirmed = click.confirm("Undo these changes?", err=True)
    except (click.Abort, KeyboardInterrupt):
        click.echo(err=True)  # no answer has ended the question's line
        is_confirmed = False
    if not is_confirmed:
        raise OperationError("nothing was changed. To undo without a question, add --yes")


def _fields(result: UndoResult, failure: OperationError | None) -> dict[str, object]:
    if failure is None:
        action = "undone" if result.rows else "unchanged"
    else:
        action = "conflicts" if isinstance(failure, ConflictsError) else "refused"
    return {
        "action": action,
        "transactions": result.transactions,
        "rows": result.rows,
        "rows_undone_before": result.rows_undone_before,
        "taken_back_by": result.taken_back_by,
        "batches": result.batches,
        "conflicts": result.conflicts,
        "conflict_rows": [
            {name: getattr(row, name) for name in _CONFLICT_FIELDS} | {"kind": row.kind.value}
            for row in result.conflict_rows
        ],
        "saved_to": result.saved_to and str(result.saved_to),
        "reason": failure.obstacle.value if isinstance(failure, CannotUndoError) else None,
    }


def _summary(result: UndoResult, source: Address) -> str:
    saved = f" The rows that were skipped are in {result.saved_to}." if result.saved_to else ""
    if not result.taken_back_by:
        return f"{_outcome(result, source)}{saved}"
    again = shlex.join(["kingbus", "binlogs", "undo", *result.taken_back_by])
    return f"{_outcome(result, source)}{saved} But an earlier undo was itself undone since. To repeat it: {again}"


def _outcome(result: UndoResult, source: Address) -> str:
    if result.rows:
        batches = f", in {result.batches:,} transactions" if result.batches > 1 else ""
        return f"Undid {result.rows:,} row {'change' if result.rows == 1 else 'changes'} on {source}{batches}."
    if result.conflicts:
        return "Nothing was changed: all rows conflict with later work."
    if result.undone_by:
        return f"Nothing was changed: {result.undone_by} has undone that already."
    return "Nothing was changed: there are no row changes to undo."
