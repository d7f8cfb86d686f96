"""The tables that are compared with the source after a rewind, and whether the rewind depends on that. No I/O."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

from kingbus_node.binlog.table_names import TableName
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle


class Doubt(NamedTuple):
    """A reason why an undo may leave wrong rows, which only a comparison can tell."""

    obstacle: Obstacle
    text: str  # a clause for a message


@dataclass(frozen=True, slots=True)
class AffectedTables:
    """The tables that an undo has changed, or may have left wrong.

    :ivar names: their names; None for all of the server's tables
    :ivar doubt: why only a comparison can prove the undo. Without one, the undo has checked every row that it knows to
        matter
    """

    names: frozenset[TableName] | None = frozenset()
    doubt: Doubt | None = None

    @classmethod
    def everything(cls, obstacle: Obstacle, text: str) -> Self:
        """Return all tables, with the doubt that is the reason for comparing them all."""
        return cls(None, Doubt(obstacle, text))

    @property
    def is_empty(self) -> bool:
        return not self.is_everything and not self.names

    @property
    def is_everything(self) -> bool:
        return self.names is None

    def __or__(self, other: AffectedTables) -> AffectedTables:
        tables = None if self.names is None or other.names is None else self.names | other.names
        return AffectedTables(tables, self.doubt or other.doubt)

    def describe(self) -> str:
        if self.names is None:
            return "all tables"
        if len(self.names) == 1:
            (name,) = self.names
            return str(name)
        return f"{len(self.names):,} tables"

    def to_json(self) -> dict[str, Any]:
        """Return the form in which the journal stores it."""
        return {
            "tables": None if self.names is None else sorted(map(list, self.names)),
            "doubt": None if self.doubt is None else [self.doubt.obstacle.value, self.doubt.text],
        }

    @classmethod
    def from_json(cls, stored: Mapping[str, Any]) -> Self:
        tables = stored["tables"]
        doubt = stored["doubt"]
        return cls(
            None if tables is None else frozenset(TableName(*name) for name in tables),
            Doubt(Obstacle(doubt[0]), doubt[1]) if doubt else None,
        )
