"""Convert the rows of a mistake that migrations have followed, or refuse it."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from kingbus_node.binlog.invert import RowRun
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.tables import has_triggers
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.migrations.lineage import Migration
from kingbus_node.jobs.recovery.undo.migrations.old_members import OldMembers
from kingbus_node.jobs.recovery.undo.migrations.table import Conversion, PresentTable
from kingbus_node.jobs.recovery.undo.migrations.values import UncertainError, UnknownDefinitionError
from kingbus_node.jobs.recovery.undo.mistake import Mistake, TransactionPart
from kingbus_node.util.listing import list_some


class NeedsOldDefinitionError(CannotUndoError):
    """A refusal that --spare can overcome, because a restored backup has the table as it was at the mistake."""


@dataclass(slots=True)
class Migrated:
    """The consequences of converting a mistake's rows, for the rest of the undo."""

    notes: list[str] = field(default_factory=list)  # for the plan
    needs_sql: bool = False  # images lack generated columns, which not every server computes for a row event


def follow_migrations(
    session: DbaSession,
    mistake: Mistake,
    migrations: Mapping[TransactionPart, Sequence[Migration]],
    members: OldMembers,
) -> Migrated:
    """Convert the rows of the parts in `migrations` to the present columns of their tables.

    A part is the changes of one transaction to one table. Raises CannotUndoError and ServerError.
    """
    result = Migrated()
    tables: dict[TableName, PresentTable] = {}
    conversions: dict[tuple[bytes, int, bool], Conversion] = {}

    def conversion_of(part: TransactionPart, run: RowRun) -> Conversion:
        """Return the conversion for some rows. Those of one old form, with the same migrations to come, share it."""
        key = run.table.definition, len(migrations[part]), part.is_from_spare
        if key not in conversions:
            # The oldest rows of a table go through all its migrations, so only their conversion is described.
            is_oldest = part.table not in tables
            if is_oldest:
                tables[part.table] = PresentTable(session, part.table)
            conversions[key] = Conversion(
                tables[part.table], migrations[part], run.table.map, part.columns, partial(members.find, part)
            )
            if is_oldest:
                result.notes += _describe(part.table, migrations[part], conversions[key])
            # The migrations may have changed the inputs of generated columns, so the server must compute those again.
            # One such table makes the whole undo use SQL, so the triggers need to be checked only once.
            if conversions[key].computed and not result.needs_sql:
                _check_triggers(session, mistake)
                result.needs_sql = True
        part.sources = tuple(conversions[key].sources)
        return conversions[key]

    def convert(part: TransactionPart, run: RowRun) -> RowRun:
        session.tick()
        try:
            return conversion_of(part, run).convert(run)
        except UncertainError as error:
            # A value after the migrations is not known. A spare server helps only if the table's old definition would
            # tell it, and the rows are not from a spare server already.
            problem = (
                f"{part.original.name} changed {part.table}, which was altered since by {_names(migrations[part])}"
            )
            if isinstance(error, UnknownDefinitionError) and not part.is_from_spare:
                raise NeedsOldDefinitionError(problem, Obstacle.TABLE_CHANGED, cause=error) from error
            raise CannotUndoError(problem, Obstacle.TABLE_CHANGED, cause=error) from error

    mistake.rewrite(migrations, convert)
    return result


def _check_triggers(session: DbaSession, mistake: Mistake) -> None:
    """Raise UncertainError if a table with changes left has triggers, because the whole undo is about to use SQL."""
    for table in sorted({part.table for part in mistake.parts if part.rows_left}):
        if has_triggers(session, table):
            raise UncertainError(f"only SQL can compute its generated columns, and would run the triggers of {table}")


def _names(migrations: Sequence[Migration]) -> str:
    """List the transactions of those migrations that have changed columns."""
    return list_some([transaction for transaction, alter in migrations if alter.changes_columns])


def _describe(table: TableName, migrations: Sequence[Migration], conversion: Conversion) -> list[str]:
    """Return the lines that tell the user which columns of a table were added or dropped since the mistake."""
    lines = [f"{table} was altered since by {_names(migrations)}. Its old rows are converted."]
    if conversion.added:
        lines.append(f"  Rows that come back get the default of ADD COLUMN in: {', '.join(conversion.added)}")
        lines.append("  If an UPDATE has filled those columns since, repeat it for these rows.")
    if conversion.dropped:
        lines.append(f"  Dropped, and not restored: {', '.join(conversion.dropped)}")
    return lines
