"""Notice that a foreign key may have cascaded at the time of a mistake, although none would now."""

from collections.abc import Mapping, Sequence

from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import read_foreign_keys
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.undo.migrations.follow import NeedsOldDefinitionError
from kingbus_node.jobs.recovery.undo.mistake import Mistake, TransactionPart


def check_former_keys(
    source: DbaSession, mistake: Mistake, parts: Sequence[TransactionPart], dropped: Mapping[TableName, str]
) -> None:
    """Refuse deletes in `parts` that a foreign key may have passed on before it was dropped.

    `dropped` has the tables that have lost a constraint since the mistake, each with the transaction that dropped it.
    Raises NeedsOldDefinitionError and ServerError.
    """
    deleting = [part for part in parts if part.original.transaction.counts[part.table, ChangeKind.DELETE]]
    if not dropped or not deleting:
        return
    keys = read_foreign_keys(source, {part.table for part in deleting}, may_list=source.grants.has("PROCESS"))
    related = {(key.child, key.parent) for key in keys}
    for part in deleting:
        # A spare server has already shown the rows that were cascaded.
        if part.original.is_completed_by_spare:
            continue
        for child, transaction in dropped.items():
            is_candidate = _may_have_referred(child, part.table, related)
            # An event hides no cascades if foreign_key_checks was off, or if the server logs cascaded changes.
            if is_candidate and any(run.hides_cascades for run in mistake.runs(part.original)):
                raise NeedsOldDefinitionError(
                    f"{part.original.name} deleted from {part.table}, which may have cascaded to {child} by a foreign "
                    f"key that {transaction} has dropped since. --accept-cascades would leave those rows unrestored",
                    Obstacle.CASCADE,
                )


def _may_have_referred(child: TableName, parent: TableName, related: set[tuple[TableName, TableName]]) -> bool:
    """Guess whether a dropped key of `child` referred to `parent`, which DROP FOREIGN KEY does not name.

    It counts if the two are `related` by a present key, or are different tables of one database.
    """
    return (child, parent) in related or (child != parent and child.database == parent.database)
