"""The status and the Events of former sources that the cluster brings back by itself.

The status lists what has been reported, so that each Event is created once, also across restarts of the operator.
"""

from collections.abc import Iterator
from typing import Final

from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest
from kingbus_operator.api.types import Json, Source
from kingbus_operator.build.configmap import address
from kingbus_operator.planning.actions import Event
from kingbus_operator.planning.conditions import as_written
from kingbus_operator.planning.observed import NodeView, RejoinView, SavedErrantView, dig_list

_OUTCOMES: Final = {
    "Rejoined": ("Normal", "FormerSourceRejoined"),
    "Rewound": ("Normal", "FormerSourceRewound"),
    "Refused": ("Warning", "RejoinRefused"),
}
"""The type and reason of the Event, by the state in which an attempt has ended."""


def rejoin_status(source: Source, leader: NodeView | None, current: Json) -> Json:
    """Return ``rejoins`` and ``savedErrant``, or None for an empty one. Values stay while no leader reports them."""
    servers = {*map(address, source.servers)}
    rejoins = {str(item["server"]): item for item in dig_list(current, "rejoins")}
    saved = dig_list(current, "savedErrant")
    if leader is not None:
        rejoins |= {rejoin.server: _rejoin(rejoin) for rejoin in leader.rejoins}
        saved = [*map(_saved, leader.saved_errant)]
    listed = [item for server, item in sorted(rejoins.items()) if server in servers]
    return {"rejoins": listed or None, "savedErrant": saved or None}


def _rejoin(rejoin: RejoinView) -> Json:
    state = rejoin.state.capitalize()
    messages = {
        "Rejoined": "is a replica again",
        "Rewound": "was rewound, and is a replica again",
        "Failed": f"has not rejoined, and is tried again: {rejoin.reason}",
        "Refused": f"cannot rejoin by itself: {rejoin.reason.rstrip('.')}. {rejoin.advice}".rstrip(),
    }
    item: Json = {"server": rejoin.server, "promotion": rejoin.promotion, "state": state}
    return item | ({"message": f"the former source {rejoin.server} {messages[state]}"} if state in messages else {})


def _saved(saved: SavedErrantView) -> Json:
    place = f"in {saved.archive}" if saved.archive else f"on the volumes of {', '.join(saved.nodes)}"
    count = f"{saved.transactions} errant transaction{'' if saved.transactions == 1 else 's'}"
    message = Message(f"saved {count} of {saved.server} {place}: run ", suggest("source errant fetch", saved.id))
    return {"id": saved.id, "server": saved.server, "message": as_written(message)}


def rejoin_events(before: Json, after: Json) -> Iterator[Event]:
    known = {item["id"] for item in dig_list(before, "savedErrant")}
    for item in dig_list(after, "savedErrant"):
        if item["id"] not in known:
            yield Event("Warning", "ErrantTransactionsSaved", str(item["message"]))
    reported = set(map(_attempt, dig_list(before, "rejoins")))
    for item in dig_list(after, "rejoins"):
        if item["state"] in _OUTCOMES and _attempt(item) not in reported:
            yield Event(*_OUTCOMES[str(item["state"])], str(item["message"]))


def _attempt(item: Json) -> tuple[object, ...]:
    return item["server"], item["promotion"], item["state"]
