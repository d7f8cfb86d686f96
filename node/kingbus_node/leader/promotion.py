"""What the log says of the server that clients write to, and what people are told of a promotion."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.config import Config
from kingbus_node.leader.protection import Candidate, Protection
from kingbus_node.source import settings
from kingbus_node.source.managed import Look
from kingbus_node.store.entry import Json

FACT_PROMOTION: Final = "promotion"
"""What is wanted: see `Promotion`."""
FACT_PROMOTIONS: Final = "promotions"
"""How many there were."""
FACT_NEXT: Final = "next_sources"
"""Servers that were about to be named since one was opened: if the log names one of them, it is to be opened, whatever
became of the promotion."""
FACT_OPENED: Final = "opened"
"""``{"server": …}`` that was opened last; false while none is. It also has ``"closing": true`` while a switchover is
making that server read-only: load balancers still route to it, and a later leader knows that Kingbus closed it."""
FACT_FINISHED: Final = "finished_promotion"
"""``[number, to, former, Unix seconds]`` of the last promotion that succeeded, to recognise a repeated command."""
FACT_EVENTS: Final = "events"
"""Whether the source runs events: the next one shall, too."""
FACT_RESTING: Final = "resting_events"
"""Those that are not enabled at the source: the next one shall not run them either."""
FACT_PROTECTED: Final = "protected"
"""Servers whose clients can't have been told of a commit that the log does not hold."""
FACT_UPSTREAM: Final = "upstream"
"""Where the servers find this cluster when they replicate from it, as a candidate last did."""


@dataclass(frozen=True, slots=True)
class Promotion:
    """That `to` shall be the source. `number`: of those that this log has seen. `lossy`: also if transactions may be
    missing that clients have seen.
    """

    number: int
    to: str
    former: str
    lossy: bool = False
    automatic: bool = False

    @classmethod
    def of(cls, facts: Mapping[str, Json]) -> Promotion | None:
        """What the log says; None: all is as it shall be."""
        match facts.get(FACT_PROMOTION):
            case {"number": int(number), "to": str(to), "former": str(former), **more}:
                return cls(number, to, former, more.get("lossy") is True, more.get("automatic") is True)
            case _:
                return None

    @property
    def fact(self) -> dict[str, Json]:
        """As the log has it."""
        told: dict[str, Json] = {"number": self.number, "to": self.to, "former": self.former}
        return told | {"lossy": self.lossy, "automatic": self.automatic}


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a promotion. ``seconds``: how long it took; or what it would take, null where nobody can tell.
    ``statements``: what the ``server`` is given.
    """

    text: str
    seconds: float | None = None
    server: str | None = None
    statements: Sequence[str] = ()


@dataclass(frozen=True, slots=True)
class Promoted:
    """``POST /v1/source/promote``. ``closed_seconds``: for how long nobody could write; null if the former source was
    gone before, or nothing has happened yet. ``already_done``: this request changed nothing, and reports an earlier
    promotion.
    """

    to: str
    former: str
    steps: Sequence[Step]
    closed_seconds: float | None = None
    warnings: Sequence[str] = ()
    already_done: bool = False


@dataclass(frozen=True, slots=True)
class Primary:
    """``GET /v1/source/primary``. ``open``: clients can write to it; null: it can't be looked at. ``promotion``: what
    is being done. ``warnings``: what cannot be verified about the servers.
    """

    server: str
    open: bool | None
    protected: Protection
    candidates: Sequence[Candidate]
    promotion: str | None = None
    warnings: Sequence[str] = ()


def events_of(source: Look) -> dict[str, Json]:
    """What the log has to know of the events of a source that is open."""
    resting: dict[str, Json] = {} if source.resting is None else {FACT_RESTING: [*source.resting] or None}
    return {FACT_EVENTS: source.events or None, **resting}


def is_primary(config: Config, facts: Mapping[str, Json], server: str) -> bool:
    """Whether applications are to go to this server, as far as the log says."""
    source = str(settings.first_endpoint(config, facts))
    if server != source:
        return False
    match facts.get(FACT_OPENED):
        case {"server": str(opened)}:
            return opened == source
        case False:
            return False  # it is being closed, or is not open yet
        case _:
            return True  # nobody has opened or closed any
