"""Chooses the unauthenticated connection to drop at the connection limit, so that a flooding client evicts itself."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from typing import TypeVar

_T = TypeVar("_T")


def oldest_of_the_crowd(connections: Mapping[_T, str]) -> _T:
    """Return the oldest connection of the address that has the most, given their addresses, oldest first."""
    ((crowd, _),) = Counter(connections.values()).most_common(1)
    return next(connection for connection, address in connections.items() if address == crowd)
