"""The result of comparing two running servers."""

from collections.abc import Collection
from dataclasses import dataclass, field, replace
from enum import StrEnum, auto

from kingbus_node.dbserver.fingerprints.model import Difference, ObjectName
from kingbus_node.util.problems import Text


class Outcome(StrEnum):
    """The values appear in JSON."""

    EQUAL = auto()
    DIFFERENT = auto()
    INCOMPLETE = auto()  # nothing was seen to differ, but not everything could be compared


@dataclass(frozen=True, slots=True)
class Uncompared:
    """An object that may or may not differ."""

    name: ObjectName
    reason: str

    def __str__(self) -> str:
        return f"{self.name.label} could not be compared: {self.reason}"


type Finding = Difference | Uncompared


@dataclass(slots=True)
class Verdict:
    """All that a comparison has found, and how much it has compared."""

    differences: list[Difference] = field(default_factory=list)
    uncompared: list[Uncompared] = field(default_factory=list)
    notes: list[Text] = field(default_factory=list)  # sentences on what was left out on purpose
    tables: int = 0  # of the expected server, like the next two
    rows: int = 0
    objects: int = 0  # other than tables

    @property
    def outcome(self) -> Outcome:
        if self.differences:
            return Outcome.DIFFERENT
        return Outcome.INCOMPLETE if self.uncompared else Outcome.EQUAL

    def without(self, accepted: Collection[str]) -> Verdict:
        """Return the verdict on all but the objects that ``source.failover.accept_differences`` names."""
        findings: list[Finding] = [*self.differences, *self.uncompared]
        notes = [f"Accepted by name: {one}." for one in findings if str(one.name) in accepted]
        return replace(
            self,
            notes=[*self.notes, *notes],
            differences=[one for one in self.differences if str(one.name) not in accepted],
            uncompared=[one for one in self.uncompared if str(one.name) not in accepted],
        )
