"""Follow a table's present columns back through its migrations, and find them among the old ones. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from kingbus_node.jobs.recovery.undo.migrations.clauses import Alter, Declaration
from kingbus_node.jobs.recovery.undo.migrations.types import DataType
from kingbus_node.jobs.recovery.undo.migrations.values import UncertainError, UnknownDefinitionError

UNLOGGED: Final = "the DDL in the binlog does not lead to its present columns"


class Migration(NamedTuple):
    transaction: str
    alter: Alter


class Redefinition(NamedTuple):
    transaction: str
    declaration: Declaration | None  # None for CONVERT TO CHARACTER SET
    charset: str | None  # if it has text; None if that is unknown


@dataclass(slots=True, eq=False)
class Lineage:
    """The past of a column."""

    old_name: str  # '' if a migration has added it
    position: int | None = None  # now; None if it was dropped
    steps: list[Redefinition] = field(default_factory=list)  # oldest first

    @property
    def is_placed(self) -> bool:
        return any(step.declaration and step.declaration.is_placed for step in self.steps)


def trace(
    names: Sequence[str], types: Sequence[DataType], charset: str | None, migrations: Sequence[Migration]
) -> list[Lineage]:
    """Return the present columns, and then the dropped ones. `charset`: the table's default. Raises UncertainError."""
    lineages = [Lineage(name.lower(), position) for position, name in enumerate(names)]
    # A clause that was skipped shows in the number of columns, unless one of the other kind makes up for it.
    if len({not one.old for _, alter in migrations for one in alter.clauses if one.is_conditional}) > 1:
        raise UncertainError("the binlog does not say what IF EXISTS and IF NOT EXISTS have skipped")
    for transaction, alter in reversed(migrations):
        named = {lineage.old_name: lineage for lineage in lineages if lineage.old_name}
        for lineage in named.values() if alter.converts_to else ():
            if lineage.steps or (lineage.position is not None and types[lineage.position].is_text):
                lineage.steps.insert(0, Redefinition(transaction, None, alter.converts_to))
        for old, new, declaration, _ in alter.clauses:
            if not new:
                lineages.append(Lineage(old))
                continue
            if new not in named:
                raise UncertainError(UNLOGGED)
            lineage = named.pop(new)
            lineage.old_name = old
            if declaration is not None:
                lineage.steps.insert(0, Redefinition(transaction, declaration, declaration.type.charset or charset))
        earlier = [lineage.old_name for lineage in lineages if lineage.old_name]
        if len(set(earlier)) < len(earlier):
            raise UncertainError(UNLOGGED)
        charset = None if alter.sets_charset else charset
    return lineages


def locate(
    lineages: Sequence[Lineage], names: Sequence[str | None], fits: Callable[[Lineage, int], bool]
) -> dict[Lineage, int]:
    """Return the old position of each column that is left. `names`: of the old columns, if they are known. `fits` tells
    whether a column can have had the type at an old position. Raises UncertainError.
    """
    old = [lineage for lineage in lineages if lineage.old_name]
    if len(old) != len(names):
        raise UncertainError(UNLOGGED)
    kept = [lineage for lineage in old if lineage.position is not None]
    fixed = [lineage for lineage in kept if not lineage.is_placed]
    places = range(len(names))
    if None not in names:

        def is_named(lineage: Lineage, place: int) -> bool:
            return lineage.old_name == str(names[place]).lower() and fits(lineage, place)

        _align(fixed, places, is_named)
        return {lineage: _align([lineage], places, is_named)[lineage] for lineage in kept}
    # The others may have been anywhere. So a place is certain only if it is both the first and the last possible one.
    found = _align(fixed, places, fits)
    is_certain = found == _align(reversed(fixed), reversed(places), fits)
    loose = [lineage for lineage in old if lineage not in found]
    if len(fixed) < len(kept):  # tools write AFTER for a column that stays where it is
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
