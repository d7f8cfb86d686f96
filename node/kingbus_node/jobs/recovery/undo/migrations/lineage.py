"""Follow a table's present columns back through its migrations, and find them among the old ones. No I/O."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus_node.jobs.recovery.undo.migrations.clauses import Alter, Declaration
from kingbus_node.jobs.recovery.undo.migrations.types import DataType
from kingbus_node.jobs.recovery.undo.migrations.values import UncertainError, UnknownDefinitionError

UNLOGGED: Final = "the DDL in the binlog does not lead to its present columns"


class Migration(NamedTuple):
    """An ALTER TABLE that has kept the table's rows, and the name of its transaction."""

    transaction: str
    alter: Alter


class Redefinition(NamedTuple):
    """One migration's new definition of a column."""

    transaction: str
    declaration: Declaration | None  # None for CONVERT TO CHARACTER SET
    charset: str | None  # if it has text; None if that is unknown


@dataclass(slots=True, eq=False)
class Lineage:
    """The past of a column: its name before the migrations, and each definition that they have given it."""

    old_name: str  # '' if a migration has added it
    position: int | None = None  # now; None if it was dropped
    steps: list[Redefinition] = field(default_factory=list)  # oldest first

    @property
    def is_placed(self) -> bool:
        """Whether a migration has given it FIRST or AFTER, and so may have moved it."""
        return any(step.declaration and step.declaration.is_placed for step in self.steps)


def trace(
    names: Sequence[str], types: Sequence[DataType], charset: str | None, migrations: Sequence[Migration]
) -> list[Lineage]:
    """Follow the present columns back through `migrations`. Return their lineages, and then those of dropped columns.

    `names` and `types` describe the present columns, and `charset` is the table's default. Raises UncertainError.
    """
    lineages = [Lineage(name.lower(), position) for position, name in enumerate(names)]
    _check_conditional_clauses(migrations)
    for migration in reversed(migrations):
        if migration.alter.converts_to:
            _trace_conversion(lineages, types, migration)
        _trace_clauses(lineages, charset, migration)
        if migration.alter.sets_charset:  # the default before that is not known
            charset = None
    return lineages


def _check_conditional_clauses(migrations: Sequence[Migration]) -> None:
    """Refuse migrations that have both ADD COLUMN IF NOT EXISTS and DROP COLUMN IF EXISTS.

    A clause that was skipped shows in the number of columns, unless one of the other kind makes up for it.
    """
    conditional = [clause for _, alter in migrations for clause in alter.clauses if clause.is_conditional]
    if any(clause.drops for clause in conditional) and any(clause.adds for clause in conditional):
        raise UncertainError("the binlog does not say what IF EXISTS and IF NOT EXISTS have skipped")


def _trace_conversion(lineages: Sequence[Lineage], types: Sequence[DataType], migration: Migration) -> None:
    """Add CONVERT TO CHARACTER SET to the past of each column that existed then, and that may have had text."""
    for lineage in _by_old_name(lineages).values():
        has_text_now = lineage.position is not None and types[lineage.position].is_text
        # A column that a later migration has redefined may have had text before that.
        if lineage.steps or has_text_now:
            lineage.steps.insert(0, Redefinition(migration.transaction, None, migration.alter.converts_to))


def _trace_clauses(lineages: list[Lineage], charset: str | None, migration: Migration) -> None:
    """Give the lineages their names from before a migration, and append one for each column that it has dropped."""
    named = _by_old_name(lineages)
    for clause in migration.alter.clauses:
        old, new, declaration, _ = clause
        if clause.drops:
            lineages.append(Lineage(old))
            continue
        # The clause gives a column a name that the table did not have afterwards, so some DDL is not in the binlog.
        if new not in named:
            raise UncertainError(UNLOGGED)
        lineage = named.pop(new)
        lineage.old_name = old
        if declaration is not None:  # RENAME COLUMN has no declaration
            step = Redefinition(migration.transaction, declaration, declaration.type.charset or charset)
            lineage.steps.insert(0, step)
    earlier = [lineage.old_name for lineage in lineages if lineage.old_name]
    if len(set(earlier)) < len(earlier):  # two columns cannot have had the same name
        raise UncertainError(UNLOGGED)


def _by_old_name(lineages: Sequence[Lineage]) -> dict[str, Lineage]:
    """Return the columns that existed before the migrations that have been traced so far, by their names then."""
    return {lineage.old_name: lineage for lineage in lineages if lineage.old_name}


def locate(
    lineages: Sequence[Lineage], names: Sequence[str | None], fits: Callable[[Lineage, int], bool]
) -> dict[Lineage, int]:
    """Return the old position of each old column that still exists. Raises UncertainError.

    `names` has the name of each old column, or None if that is not known. `fits` tells whether a column can have had
    the type at an old position.
    """
    old = [lineage for lineage in lineages if lineage.old_name]
    # The traced migrations lead back to another number of columns than the old rows have.
    if len(old) != len(names):
        raise UncertainError(UNLOGGED)
    places = range(len(names))
    if None in names:  # a table map has the names of its columns only with binlog_row_metadata = FULL
        return _locate_by_types(old, places, fits)

    def is_named(lineage: Lineage, place: int) -> bool:
        return lineage.old_name == str(names[place]).lower() and fits(lineage, place)

    kept = [lineage for lineage in old if lineage.position is not None]
    fixed = [lineage for lineage in kept if not lineage.is_placed]
    _align(fixed, places, is_named)  # refuses if the columns that no migration has moved are in another order
    return {lineage: _align([lineage], places, is_named)[lineage] for lineage in kept}


def _locate_by_types(old: Sequence[Lineage], places: range, fits: Callable[[Lineage, int], bool]) -> dict[Lineage, int]:
    """Return the old position of each of the `old` columns that is left, if their order and types make that certain."""
    kept = [lineage for lineage in old if lineage.position is not None]
    fixed = [lineage for lineage in kept if not lineage.is_placed]
    # Dropped and moved columns may have been anywhere. So the place of another one is certain only if it is both the
    # first and the last possible one.
    found = _align(fixed, places, fits)
    is_certain = found == _align(reversed(fixed), reversed(places), fits)
    loose = [lineage for lineage in old if lineage not in found]
    # Some column has been given FIRST or AFTER. Tools also write AFTER for a column that stays where it is, and only
    # that case is accepted: no other column was moved or dropped, and the one free place is its present one.
    if len(fixed) < len(kept):
        found[loose[0]] = min(set(places) - set(found.values()))
        is_certain &= len(loose) == 1 and [found[lineage] for lineage in kept] == list(places)
    if not is_certain:
        listed = ", ".join(lineage.old_name for lineage in loose)
        raise UnknownDefinitionError(f"the binlog does not have the old position of {listed}")
    return found


def _align(
    lineages: Iterable[Lineage], places: Iterable[int], fits: Callable[[Lineage, int], bool]
) -> dict[Lineage, int]:
    """Give each column in turn the next place that fits it."""
    free = iter(places)
    found = {}
    for lineage in lineages:
        place = next((place for place in free if fits(lineage, place)), None)
        if place is None:
            raise UncertainError(f"{UNLOGGED}, such as {lineage.old_name}")
        found[lineage] = place
    return found
