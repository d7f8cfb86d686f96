"""The registry of one worker's dumps and their progress.

Each dump registers itself, and the worker reports the registry to the supervisor, which sees all workers. Dumps are
stopped through the registry: by KILL, by a shutdown, or by a newer connection of the same replica. A replica can
reconnect before its old connection is known to be dead; MySQL also ends such "zombie" dump threads.
"""

import threading
from collections.abc import Callable
from contextlib import AbstractContextManager
from typing import Final

from kingbus_node.serve.dump.catch_up_limit import CatchUpLimiter
from kingbus_node.serve.dump.dump import Dump, StopReason
from kingbus_node.serve.dump.live import LiveLoop
from kingbus_node.serve.dump.sent_gtids import ReportedState
from kingbus_node.store.cursor import Cursor
from kingbus_node.store.shared_runs import SharedRuns

_FEW_DUMPS: Final = 4
_SEVERAL_DUMPS: Final = 20
_MEDIUM_BLOCK: Final = 2 << 20  # bytes; the largest buffer that cursors pass on to each other


class Registry:
    """The dumps of this process. Thread-safe.

    `on_add`, `on_remove` are called outside the lock, in the thread of the dump; they must not block.
    """

    def __init__(
        self, on_add: Callable[[Dump], None] = lambda _: None, on_remove: Callable[[Dump], None] = lambda _: None
    ) -> None:
        self._verifying = CatchUpLimiter()
        self._copying = CatchUpLimiter()
        self.live = LiveLoop()
        self.reported = ReportedState()
        self.shared_runs = SharedRuns(wanted=lambda: self._reading > 1)
        self._dumps: dict[int, Dump] = {}
        self._lock = threading.Lock()
        self._on_add = on_add
        self._on_remove = on_remove
        self._closing: StopReason | None = None

    def add(self, dump: Dump) -> None:
        """Register a dump and stop older dumps of the same replica, here and (through `on_add`) in other workers."""
        with self._lock:  # atomic, so that one of two simultaneous dumps sees the other
            zombies = [
                other
                for other in self._dumps.values()
                if other.is_same_replica(dump.info.replica_uuid, dump.request.server_id)
            ]
            self._dumps[dump.id] = dump
            closing = self._closing
        for zombie in zombies:
            zombie.request_stop(StopReason.DUPLICATE)
        if closing is not None:
            dump.request_stop(closing)
        self._on_add(dump)

    def remove(self, dump: Dump) -> None:
        with self._lock:
            known = self._dumps.pop(dump.id, None) is not None
        dump.wakeup.close()
        if known:
            self._on_remove(dump)

    def dumps(self) -> list[Dump]:
        """Return all dumps, oldest first."""
        with self._lock:
            return list(self._dumps.values())

    def catch_up_slot(self, cursor: Cursor) -> AbstractContextManager[None]:
        """Return the slot in which a dump that is catching up prepares its cursor's next block.

        Copies of shared runs have a queue of their own, which moves faster. A dump thus closes up on the one ahead of
        it. In a single queue they would keep their distance, and all runs between them would have to stay in memory.
        """
        limiter = self._copying if cursor.is_next_shared else self._verifying
        return limiter.slot()

    def block_bytes(self, smallest: int, largest: int) -> int:
        """Return how much a dump may read at once. Larger blocks are faster, but each dump that reads holds one."""
        reading = self._reading
        if reading <= _FEW_DUMPS:
            return largest
        if reading <= _SEVERAL_DUMPS:
            return max(smallest, min(_MEDIUM_BLOCK, largest))
        return smallest

    @property
    def _reading(self) -> int:
        """The number of dumps that read the log by themselves."""
        return len(self._dumps) - self.live.dump_count

    def wake_all(self) -> None:
        """Send new entries to the dumps in the shared loop, in this thread, and wake all other dumps."""
        self.live.advance()
        for dump in self.dumps():
            if not dump.live:
                dump.wakeup.set()

    def stop_all(self, reason: StopReason, *, closing: bool = False) -> None:
        """Ask every dump to stop; with `closing`, also those that register from now on."""
        if closing:
            with self._lock:
                self._closing = reason
        for dump in self.dumps():
            dump.request_stop(reason)
