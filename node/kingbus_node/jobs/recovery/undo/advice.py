"""Tell the user what to do after a refusal.

A spare server is the empty server of --spare. The undo restores a backup on it, to get the rows that the binlog lacks.
"""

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
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion, suggest

_NAMED_TABLES: Final = 20
_LACKS_ROWS: Final = (Obstacle.STATEMENT, Obstacle.ROW_IMAGE, Obstacle.PARTIAL_JSON, Obstacle.CASCADE)


def spare_helps(transaction: Transaction) -> bool:
    """Return whether a spare server overcomes the transaction's own refusal, if it has one."""
    # A removal is a DROP or a TRUNCATE, the only DDL whose rows a spare server gives back.
    if transaction.refusal is None or transaction.removal is not None:
        return True
    # Only the first obstacle is kept as the refusal, so the transaction may have other DDL as well.
    return transaction.refusal.obstacle in _LACKS_ROWS and not transaction.has_ddl


def with_advice(
    refusal: CannotUndoError,
    originals: Sequence[OriginalTransaction],
    source: DbaSession,
    arguments: Sequence[str],
    *,
    was_spare_given: bool,
) -> CannotUndoError:
    """Return the refusal as the user sees it, with a command that gets the rows back in another way if there is one.

    `originals` are the transactions to undo, and `arguments` those of the undo as the user gave them.
    """
    # A transaction or a part of the log is missing, so there is no command to suggest.
    if not originals or refusal.obstacle is Obstacle.NOT_IN_BINLOG:
        advice = Message()
    elif isinstance(refusal, InseparableError):
        command = suggest("binlogs undo", *arguments, "--whole-transactions")
        advice = Message("If the other changes of these transactions were wrong too, undo them all: ", command)
    else:
        advice = _advise_backup(refusal, originals, source, arguments, was_spare_given=was_spare_given)
    return CannotUndoError("cannot undo", refusal.obstacle, cause=refusal, advice=advice)


def _advise_backup(
    refusal: CannotUndoError,
    originals: Sequence[OriginalTransaction],
    source: DbaSession,
    arguments: Sequence[str],
    *,
    was_spare_given: bool,
) -> Message:
    """Suggest the same undo with --spare if that can work, and otherwise a restore of the tables."""
    tables = list(dict.fromkeys(table for original in originals for table in original.transaction.tables))
    can_use_spare = not was_spare_given and _spare_overcomes(refusal, originals)
    with suppress(ServerError):  # which must not hide the refusal
        tables = list(dict.fromkeys([*tables, *_cascaded_tables(source, originals)]))
        can_use_spare = can_use_spare and _are_innodb(source, tables)
    if not can_use_spare:
        return Message("To get the old rows from a backup, on a spare server: ", _restore(originals[0], tables))
    where = f" in {list_some(sorted(map(str, tables)), _NAMED_TABLES)}" if len(tables) > 1 else ""
    command = suggest("binlogs undo", *arguments, "--spare", "HOST:PORT")
    return Message(f"To undo it{where} from a backup, with an empty server at HOST:PORT: ", command)


def _spare_overcomes(refusal: CannotUndoError, originals: Sequence[OriginalTransaction]) -> bool:
    """Return whether a spare server overcomes this refusal, and also that of each of the transactions."""
    needs_backup = refusal.obstacle in (*_LACKS_ROWS, Obstacle.DDL) or isinstance(refusal, NeedsOldDefinitionError)
    return needs_backup and all(spare_helps(original.transaction) for original in originals)


def _are_innodb(source: DbaSession, names: Sequence[TableName]) -> bool:
    """Return whether those of the tables that exist are all InnoDB base tables, which alone an undo can change."""
    present = filter(None, (read_table(source, name) for name in names))
    return all((table.kind, table.engine) == ("BASE TABLE", "InnoDB") for table in present)


def _cascaded_tables(source: DbaSession, originals: Sequence[OriginalTransaction]) -> list[TableName]:
    """Return the tables to which the source's present foreign keys can pass the transactions' row changes on.

    Transactions with DDL are left out, because DDL does not cascade.
    """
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
    """Return the command that restores the tables as they were before the `first` of the transactions."""
    if len(tables) > _NAMED_TABLES:  # name their whole databases instead
        tables = list(dict.fromkeys(table._replace(table=None) for table in tables))
    # If no table is known, the user has to fill in the placeholder.
    names = [str(table) for table in tables] or ["DATABASE.TABLE"]
    options = [word for name in names for word in ("--table", name)]
    # The name of a transaction without a GTID is its FILE:POSITION.
    if first.has_gtid:
        return suggest("restore", "--into", "HOST:PORT", *options, "--before-gtid", first.name)
    return suggest("restore", "--into", "HOST:PORT", *options, "--until-position", first.name)
