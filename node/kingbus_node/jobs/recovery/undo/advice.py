"""Tell the user what to do after a refusal."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.foreign_keys import read_foreign_keys
from kingbus_node.dbserver.facts.tables import read_table
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.inversion.transactions import Transaction
from kingbus_node.jobs.recovery.undo.migrations.follow import NeedsOldDefinitionError
from kingbus_node.jobs.recovery.undo.mistake import OriginalTransaction
from kingbus_node.jobs.recovery.undo.selection import InseparableError
from kingbus_node.util.listing import list_some
from kingbus_node.util.suggestions import Suggestion, suggest

_NAMED_TABLES: Final = 20
_LACKS_ROWS: Final = (Obstacle.STATEMENT, Obstacle.ROW_IMAGE, Obstacle.PARTIAL_JSON, Obstacle.CASCADE)


def spare_helps(transaction: Transaction) -> bool:
    """Return whether a spare server overcomes the transaction's own refusal, if it has one."""
    if transaction.refusal is None or transaction.removal is not None:
        return True
    return transaction.refusal.obstacle in _LACKS_ROWS and not transaction.has_ddl


def with_advice(
    refusal: CannotUndoError,
    originals: Sequence[OriginalTransaction],
    source: DbaSession,
    arguments: Sequence[str],
    *,
    has_spare: bool,
) -> CannotUndoError:
    """Add the command that gets the rows from a backup. `arguments`: those of the undo, as the user gave them."""
    if not originals or refusal.obstacle is Obstacle.NOT_IN_BINLOG:
        return CannotUndoError(f"cannot undo: {refusal}", refusal.obstacle)
    if isinstance(refusal, InseparableError):
        command = suggest("binlogs undo", *arguments, "--whole-transactions")
        advice = "If the other changes of these transactions were wrong too, undo them all"
        return CannotUndoError(f"cannot undo: {refusal}. {advice}: {command}", refusal.obstacle)
    tables = list(dict.fromkeys(table for original in originals for table in original.transaction.tables))
    helps = refusal.obstacle in (*_LACKS_ROWS, Obstacle.DDL) or isinstance(refusal, NeedsOldDefinitionError)
    helps = helps and not has_spare and all(spare_helps(original.transaction) for original in originals)
    with suppress(ServerError):  # which must not hide the refusal
        tables = list(dict.fromkeys([*tables, *_cascaded_tables(source, originals)]))
        present = filter(None, (read_table(source, table) for table in tables))
        helps = helps and all((table.kind, table.engine) == ("BASE TABLE", "InnoDB") for table in present)
    if helps:
        command = suggest("binlogs undo", *arguments, "--spare", "HOST:PORT")
        where = f" in {list_some(sorted(map(str, tables)), _NAMED_TABLES)}" if len(tables) > 1 else ""
        advice = f"To undo it{where} from a backup, with an empty server at HOST:PORT"
    else:
        command = _restore(originals[0], tables)
        advice = "To get the old rows from a backup, on a spare server"
    return CannotUndoError(f"cannot undo: {refusal}. {advice}: {command}", refusal.obstacle)


def _cascaded_tables(source: DbaSession, originals: Sequence[OriginalTransaction]) -> list[TableName]:
    """Return the tables to which the source's present foreign keys can pass the transactions' row changes on."""
    parents = {
        table for original in originals if not original.transaction.has_ddl for table in original.transaction.tables
    }
    found: set[TableName] = set()
    while parents:
        keys = read_foreign_keys(source, parents, may_list=source.grants.has("PROCESS"))
        parents = {key.child for key in keys if key.parent in parents and (key.on_delete or key.on_update)} - found
        found |= parents
    return sorted(found)


def _restore(first: OriginalTransaction, tables: Sequence[TableName]) -> Suggestion:
    """Return the command that restores the tables as they were before the transactions."""
    if len(tables) > _NAMED_TABLES:
        tables = list(dict.fromkeys(table._replace(table=None) for table in tables))
    options = [word for table in [*map(str, tables)] or ["DATABASE.TABLE"] for word in ("--table", table)]
    target = "--before-gtid" if first.has_gtid else "--until-position"
    return suggest("restore", "--into", "HOST:PORT", *options, target, first.name)
