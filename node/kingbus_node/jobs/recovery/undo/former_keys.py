"""Notice that a foreign key may have cascaded at the time of a mistake, although none would now."""

from __future__ import annotations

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
    """Refuse deletes that a key may have passed on. `dropped`: the tables that have lost a constraint since, each with
    that transaction. Raises NeedsOldDefinitionError and ServerError.
    """
    deleting = [part for part in parts if part.original.transaction.counts[part.table, ChangeKind.DELETE]]
    if not dropped or not deleting:
        return
    keys = read_foreign_keys(source, {part.table for part in deleting}, may_list=source.grants.has("PROCESS"))
    related = {(key.child, key.parent) for key in keys}
    for part in (part for part in deleting if not part.original.is_completed_by_spare):
        for child, transaction in dropped.items():
            # The statement does not name the parent.
            is_near = (child, part.table) in related or (child != part.table and child.database == part.table.database)
            if is_near and any(run.hides_cascades for run in mistake.runs(part.original)):
                raise NeedsOldDefinitionError(
                    f"{part.original.name} deleted from {part.table}, which may have cascaded to {child} by a foreign "
                    f"key that {transaction} has dropped since. --accept-cascades would leave those rows unrestored",
                    Obstacle.CASCADE,
                )
