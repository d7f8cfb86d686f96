"""Chooses the unauthenticated connection to drop at the connection limit, so that a flooding client evicts itself."""

from collections import Counter
from collections.abc import Mapping


def choose_eviction[T](connections: Mapping[T, str]) -> T:
    """Return the oldest connection of the address that has the most. `connections` maps each connection to its client's
    address, oldest first, and is not empty.
    """
    ((busiest, _),) = Counter(connections.values()).most_common(1)
    return next(connection for connection, address in connections.items() if address == busiest)
