"""Notices a fenced MariaDB server that keeps taking commits: see `dbserver.managed.privileged_clients`.

Semi-sync holds such commits on a former source, but is off after its restart or its rejoin. The leader turns it on
again only for repeated writes, so that a DBA's single statement does not hang.
"""

from dataclasses import dataclass
from typing import Final

from kingbus_node.failover.observation import Observation
from kingbus_node.util.addresses import Address

_MIN_CHANGES: Final = 3
_MIN_SECONDS: Final = 2.0


@dataclass(slots=True)
class _Writes:
    errant: str
    changes: int = 0  # the polls that have shown new errant transactions
    first: float = 0.0
    last: float = 0.0


class FencedWrites:
    """Follows the errant transactions of fenced servers from poll to poll. Not thread-safe."""

    def __init__(self) -> None:
        self._writes: dict[Address, _Writes] = {}

    def keep_coming(self, seen: Observation, endpoint: Address, now: float) -> bool:
        """Note a server's last poll, and return whether its commits must be held. `now` is monotonic."""
        status = seen.status(endpoint)
        if status is None:
            return False
        is_fenced = endpoint != seen.source and status.access.is_fenced and seen.needs_fencing(endpoint, status)
        if not is_fenced or status.dialect.has_super_read_only or status.semi_sync.is_enabled or status.is_held:
            self._writes.pop(endpoint, None)
            return False
        errant = seen.errant_gtids(status)
        writes = self._writes.setdefault(endpoint, _Writes(errant))
        if errant and errant != writes.errant:
            if not writes.changes:
                writes.first = now
            writes.errant = errant
            writes.changes += 1
            writes.last = now
        return writes.changes >= _MIN_CHANGES and writes.last - writes.first >= _MIN_SECONDS
