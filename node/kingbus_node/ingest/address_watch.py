"""Decides when to follow the source's address to another server. It does no I/O.

A DNS name or a Service can move to a new primary while the dump stays connected to the old one. But an address may also
balance over several servers, and then any connection can reach another one. The rules:

1. The address has *left* the dump's server once several connections in a row have reached others.
2. It is *balanced* if it soon returns to a server that it led to before. It then takes more connections to leave.
3. Transactions are *overdue* if another server has had them for a while, and the dump is idle without bringing them.
4. When the address has left, the reader follows it if transactions are overdue. If none are, it follows an address that
   is not balanced: at once to a primary, and after some minutes to a replica.
5. Behind an address that still leads to both, the reader leaves only a replica, for a primary with overdue
   transactions. The reverse would take a replica's errant transactions into the log.
"""

import math
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.comparison.compare import compare

LEFT_AFTER: Final = 8  # connections
LEFT_BALANCED_AFTER: Final = 24
OVERDUE_AFTER: Final = 5.0  # seconds, like all below
FOLLOW_TO_REPLICA_AFTER: Final = 300.0
RETURN_WITHIN: Final = 120.0
BALANCED_FOR: Final = 3600.0


@dataclass(frozen=True, slots=True)
class Sighting:
    """The server that one new connection to the address found, and the reader's state just before it."""

    time: float  # monotonic
    identity: str  # of the server that answered
    is_primary: bool  # it is writable, and no replica
    executed: ExecutedSet
    has_log: bool  # it has all of the log's transactions
    dump_identity: str
    dump_is_idle: bool
    log_gtids: ExecutedSet | None


class AddressDecision(Enum):
    STAY = auto()
    LOOK_AGAIN = auto()  # soon, because it is not clear yet whether the address has left
    FOLLOW = auto()


class AddressWatch:
    """The history of one reader's sightings."""

    def __init__(self) -> None:
        self._previous = ""  # the identity in the last sighting
        self._last_seen: dict[str, float] = {}
        self._balanced_until = -math.inf
        self._dump_identity = ""
        self._dump_is_replica = False
        self._elsewhere = 0  # sightings of other servers in a row
        self._left_at = 0.0  # the time of the first of them
        self._ahead: dict[str, Sighting] = {}  # of each other server, the oldest whose transactions the log lacks
        self.overdue_since: float | None = None
        """When the server that the address leads to was first seen with transactions that are overdue."""

    def observe(self, seen: Sighting) -> AddressDecision:
        if seen.dump_identity != self._dump_identity:
            self._begin(seen)
        is_balanced = self._record(seen)
        if seen.identity == seen.dump_identity:
            self._elsewhere, self._dump_is_replica, self.overdue_since = 0, not seen.is_primary, None
            return AddressDecision.STAY
        if not self._elsewhere:
            self._left_at = seen.time
        self._elsewhere += 1
        has_left = self._elsewhere >= (LEFT_BALANCED_AFTER if is_balanced else LEFT_AFTER)
        since = self._overdue_since(seen)
        self.overdue_since = since if has_left or seen.is_primary else None
        if since is not None and (has_left or (self._dump_is_replica and seen.is_primary and seen.has_log)):
            return self._follow(seen)
        if not has_left:
            return AddressDecision.LOOK_AGAIN
        if not is_balanced and (seen.is_primary or seen.time - self._left_at >= FOLLOW_TO_REPLICA_AFTER):
            return self._follow(seen)
        return AddressDecision.STAY

    def _begin(self, seen: Sighting) -> None:
        """Start afresh for a dump from another server. The address led there when the dump connected."""
        self._dump_identity = self._previous = seen.dump_identity
        self._last_seen[seen.dump_identity] = seen.time
        self._dump_is_replica = False
        self._elsewhere = 0
        self._ahead = {}

    def _record(self, seen: Sighting) -> bool:
        """Record where the address has led, and return whether it is balanced."""
        self._last_seen = {name: at for name, at in self._last_seen.items() if seen.time - at <= RETURN_WITHIN}
        if seen.identity != self._previous and seen.identity in self._last_seen:
            self._balanced_until = seen.time + BALANCED_FOR
        self._previous, self._last_seen[seen.identity] = seen.identity, seen.time
        return seen.time < self._balanced_until

    def _overdue_since(self, seen: Sighting) -> float | None:
        self._ahead = {name: earlier for name, earlier in self._ahead.items() if name in self._last_seen}
        earlier = self._ahead.get(seen.identity)
        if earlier is None or _has_all(seen.log_gtids, earlier.executed):
            earlier = self._ahead[seen.identity] = seen
        return earlier.time if seen.dump_is_idle and seen.time - earlier.time >= OVERDUE_AFTER else None

    def _follow(self, seen: Sighting) -> AddressDecision:
        # A balancer that prefers the idlest server leads back to the one that the dump leaves: recognize that.
        self._last_seen[seen.dump_identity] = seen.time
        self._elsewhere = 0
        self._ahead = {}
        self.overdue_since = None
        return AddressDecision.FOLLOW


def _has_all(log_gtids: ExecutedSet | None, executed: ExecutedSet) -> bool:
    if log_gtids is None:
        return not executed
    # The roles are swapped, so that only a MariaDB server's newest GTIDs count: older ones may predate the log.
    return not compare(log_gtids, executed).missing()
