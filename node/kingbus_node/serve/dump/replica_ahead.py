"""Handles a replica that asks for a position or GTID that this node does not have: wait, reconnect, or fail.

A replica may be ahead of this node because another node or the source served it, while this node lags or cannot reach
the source. Error 1236 stops a replica permanently, which is right only if the data will never arrive. So:

1. The dump waits for a short time. Most late data arrives at once.
2. Meanwhile it asks the leader for the log index at which the log has everything that the source has now. If the data
   is still missing at that index, the replica is refused: the data will never arrive or, worse, different data will
   arrive under the same GTID or position.
3. If that index is unavailable (the source is not connected, or the backlog is too large), the dump fails with
   ER_SERVER_SHUTDOWN and an explanation. Replicas of both flavors treat that as a lost connection and reconnect. But a
   MySQL replica silently gives up after SOURCE_RETRY_COUNT connections in a row without an event (10 by default in
   9.7.4). So the dump first sends its usual initial ROTATE, with the requested position.
"""

import time
from collections.abc import Callable
from typing import Final

from kingbus_node.serve.calls import SourceQuery
from kingbus_node.serve.dump.start import MaybeLateError

AskSource = Callable[[SourceQuery, float], int | None]
"""Asks the source through the leader, and returns a log index, or None without a response within that many seconds."""

_FIRST_QUERY_DELAY: Final = 0.25
_QUERY_INTERVAL: Final = 1.0


class ReplicaAheadPolicy:
    """Decides whether a replica that asks for data which this node lacks should wait, reconnect or be refused."""

    def __init__(self, timeout: float, source: AskSource | None) -> None:
        """`timeout` is in seconds. `source` is None if there is no source to ask."""
        now = time.monotonic()
        self._deadline = now + timeout
        self._source = source
        self._next_query = now + _FIRST_QUERY_DELAY
        self._catch_up_index: int | None = None  # the index at which the log has caught up with the source

    def next_delay(self, late: MaybeLateError, seen: int) -> float | None:
        """Return the seconds to wait before retrying, or None if the client should reconnect.

        Raises the refusal once it is final. `seen` is the last visible index before the attempt that raised `late`.
        """
        if self._catch_up_index is not None and seen >= self._catch_up_index:
            raise late.error from None
        now = time.monotonic()
        remaining = self._deadline - now
        if remaining <= 0:
            if self._source is None:
                raise late.error from None
            return None
        if self._source is None or self._catch_up_index is not None:
            return remaining
        if now >= self._next_query:
            self._catch_up_index = self._source("level", remaining)
            self._next_query = time.monotonic() + _QUERY_INTERVAL
            return 0
        return min(remaining, self._next_query - now)
