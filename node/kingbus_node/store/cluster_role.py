"""Whether a cluster takes writes, as it tells its standbys in a system variable. Only the log is needed for that.

The value is JSON, and is read by other releases: add fields, and change none.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final

from kingbus_node.store.behaviour import Behaviour
from kingbus_node.store.metadata import Metadata
from kingbus_node.util.typed_json import decode, encode

ROLE_VARIABLE: Final = "kingbus_role"


class Role(StrEnum):
    PRIMARY = auto()  # it has a source of its own, or is in the middle of a takeover
    HANDED_OVER = auto()  # it has fenced its source, has all its commits, and has read nothing from another one yet
    STANDBY = auto()


@dataclass(frozen=True, slots=True)
class ClusterRole:
    """A cluster's role, and what a standby cannot read from the servers behind it."""

    role: Role
    event_scheduler: bool = False
    disabled_events: Sequence[str] = ()
    server_ids: Sequence[str] = ()  # of its past and present sources
    took_over_at: int = 0  # Unix seconds; 0 if it never has
    behaviour: Behaviour | None = field(default=None, metadata={"sparse": True})  # of its source
    is_ready: bool = False  # as a standby, it could take over
    age: float | None = None  # the node had every committed entry this many seconds ago; None if that is not known

    @classmethod
    def of(cls, metadata: Metadata, age: float | None = None) -> ClusterRole:
        role = Role.PRIMARY
        if metadata.settings.standby and metadata.promotion is None:
            role = Role.HANDED_OVER if has_own_source_in_log(metadata) else Role.STANDBY
        return cls(
            role,
            metadata.event_scheduler,
            metadata.disabled_events,
            server_ids=sorted(metadata.known_sources),
            took_over_at=0 if metadata.takeover is None else metadata.takeover.time,
            behaviour=metadata.behaviour,
            is_ready=metadata.is_ready_standby,
            age=age,
        )

    @classmethod
    def parse(cls, text: str | None) -> ClusterRole:
        """A cluster that does not state a known role counts as one that takes writes."""
        try:
            parsed: ClusterRole = decode(cls, json.loads(text or "null"))
        except TypeError, ValueError:
            return cls(Role.PRIMARY)
        return parsed

    def to_text(self) -> str:
        return json.dumps(encode(self))


def has_own_source_in_log(metadata: Metadata) -> bool:
    """Return whether the log's newest data is from a server that this cluster has managed as its source."""
    return any(known.identity == metadata.source.key for known in metadata.known_sources.values())
