"""The cluster metadata about the source and its promotions, and the API responses that report on them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.config.schema import Config
from kingbus_node.failover.protection import Candidate, Protection
from kingbus_node.failover.server.status import ServerStatus
from kingbus_node.source import settings
from kingbus_node.store.entry import Json
from kingbus_node.store.state import KEY_PROMOTION, KEY_WRITABLE

KEY_PROMOTION_COUNT: Final = "promotions"
KEY_NEXT_SOURCES: Final = "next_sources"
"""Candidates whose promotion has begun since a source was last made writable. If the metadata names one of them as the
source, it must be made writable, whatever happened to its promotion.
"""
KEY_LAST_PROMOTION: Final = "finished_promotion"
"""``[number, to, former, Unix seconds]`` of the last promotion that succeeded, to recognise a repeated command."""
KEY_EVENT_SCHEDULER: Final = "events"
"""Whether the source runs the event scheduler. The next source will do the same."""
KEY_DISABLED_EVENTS: Final = "resting_events"
"""The scheduled events that are not enabled on the source. They stay disabled on the next source."""
KEY_UPSTREAM: Final = "upstream"
"""The address and account with which a candidate last replicated from this cluster."""


@dataclass(frozen=True, slots=True)
class Promotion:
    """A request to make the server `to` the source in place of `former`."""

    number: int  # counts the promotions in this log
    to: str
    former: str
    accept_loss: bool = False  # proceed even if commits that clients saw succeed may be lost
    automatic: bool = False

    @classmethod
    def current(cls, metadata: Mapping[str, Json]) -> Promotion | None:
        match metadata.get(KEY_PROMOTION):
            case {"number": int(number), "to": str(to), "former": str(former), **rest}:
                return cls(number, to, former, rest.get("lossy") is True, rest.get("automatic") is True)
            case _:
                return None

    @property
    def stored(self) -> dict[str, Json]:
        value: dict[str, Json] = {"number": self.number, "to": self.to, "former": self.former}
        return value | {"lossy": self.accept_loss, "automatic": self.automatic}


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a promotion.

    ``seconds``: its duration. In a dry run, an estimate, or null if there is none.
    ``statements``: the SQL that is sent to ``server``.
    """

    text: str
    seconds: float | None = None
    server: str | None = None
    statements: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class PromotionResult:
    """The response to ``POST /v1/source/promote``.

    ``closed_seconds``: how long writes were stopped; null in a dry run, or if the old source had already failed.
    ``already_done``: true if this request changed nothing and reports an earlier promotion.
    """

    to: str
    former: str
    steps: Sequence[Step]
    closed_seconds: float | None = None
    warnings: Sequence[str] = ()
    already_done: bool = False


@dataclass(frozen=True, slots=True)
class Primary:
    """The response to ``GET /v1/source/primary``.

    ``open``: whether clients can write to the source; null if it is unreachable.
    ``promotion``: the promotion in progress and its current step.
    ``warnings``: what cannot be verified about the servers.
    """

    server: str
    open: bool | None
    protected: Protection
    candidates: Sequence[Candidate]
    promotion: str | None = None
    warnings: Sequence[str] = ()


def event_metadata(source: ServerStatus) -> dict[str, Json]:
    disabled: dict[str, Json] = (
        {} if source.disabled_events is None else {KEY_DISABLED_EVENTS: [*source.disabled_events] or None}
    )
    return {KEY_EVENT_SCHEDULER: source.scheduler_on or None, **disabled}


def is_primary(config: Config, metadata: Mapping[str, Json], server: str) -> bool:
    """Return whether applications should be routed to this server, according to the cluster metadata."""
    source = str(settings.first_endpoint(config, metadata))
    if server != source:
        return False
    match metadata.get(KEY_WRITABLE):
        case {"server": str(writable)}:
            return writable == source
        case False:
            return False  # it is being made read-only, or is not writable yet
        case _:
            return True  # Kingbus has never changed a server's access mode
