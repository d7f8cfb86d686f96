"""A condition of the status, and the form in which it is stored."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.suggestions import FOR_PLUGIN
from kingbus_operator.api.types import Json
from kingbus_operator.planning.observed import dig, dig_list


@dataclass(frozen=True, slots=True)
class Condition:
    """One condition. `kind` is its type, and `holds` its status, where None is Unknown."""

    kind: str
    holds: bool | None
    reason: str
    message: Text

    @classmethod
    def from_problems(cls, kind: str, problems: Sequence[Problem], *, holds: bool) -> Condition:
        """Return a condition that reports all `problems`. The code of the first one is its reason."""
        return cls(kind, holds, problems[0].code, Message.join("; ", problems))

    def to_json(self, generation: int, current: Json, now: str) -> Json:
        """Return the stored form. It keeps its transition time from the `current` status while it has that value."""
        value = "Unknown" if self.holds is None else str(self.holds)
        before = stored_conditions(current).get(self.kind, {})
        changed = before.get("lastTransitionTime") if before.get("status") == value else None
        return {
            "type": self.kind,
            "status": value,
            "observedGeneration": generation,
            "lastTransitionTime": changed or now,
            "reason": self.reason,
            "message": as_written(self.message)[:32768],
        }


def as_written(text: Text) -> str:
    """Return a text as it goes into the status, with its commands spelt for the kubectl plugin."""
    return Message(text).render(FOR_PLUGIN)


def stored_conditions(status: Json) -> Mapping[str, Json]:
    """Return the conditions of a status by their type."""
    return {str(dig(found, "type")): found for found in dig_list(status, "conditions")}
