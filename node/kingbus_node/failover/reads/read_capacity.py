"""Decides which of the replicas that take reads get no new sessions, because they are running out of connections.

A load balancer prefers the server with the fewest connections. A small replica that is full always has the fewest, and
would refuse every new reader. The route follows a poll by a second or two, so a replica is passed over before it is
full. Its last connections are used once no other replica has more room.
"""

from collections.abc import Collection
from enum import IntEnum
from typing import Final

from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.observation import Observation

_MIN_RESERVE: Final = 5  # connections
_RESERVES_TO_RETURN: Final = 1.5
"""How much of its reserve must be free before a replica gets new sessions again, so that it does not flap."""


class _Room(IntEnum):
    NONE = 0
    LITTLE = 1
    ENOUGH = 2


def full_readers(seen: Observation, readers: Collection[str]) -> tuple[str, ...]:
    """Return those of `readers` that should get no new sessions. That is never all of them: the readers would move to
    the source, and use up the writers' connections.
    """
    rooms = {
        str(endpoint): _room(poll.status, was_full=str(endpoint) in seen.metadata.read_route.full)
        for endpoint, poll in seen.polls.items()
        if str(endpoint) in readers and poll.status is not None
    }
    most = max(rooms.values(), default=_Room.NONE)
    return tuple(name for name, room in rooms.items() if room < most)


def _room(status: PolledServer, *, was_full: bool) -> _Room:
    if status.is_full:
        return _Room.NONE
    needed = _reserve(status.max_connections)
    if was_full:
        needed *= _RESERVES_TO_RETURN
    free = status.max_connections - status.connections
    return _Room.ENOUGH if free > needed else _Room.LITTLE


def _reserve(max_connections: int) -> float:
    """Return how many connections are kept for the readers that arrive before the route has changed."""
    reserve = max(_MIN_RESERVE, max_connections / 10)
    return min(reserve, max_connections / 4)
