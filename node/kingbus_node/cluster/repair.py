"""Background repair of corruption in this node's log.

Readers, the scrub, and peers that received corrupt data report suspect segments here. One thread verifies each segment
and repairs it from another node, retrying with backoff until that succeeds.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from kingbus_node.raft.errors import RaftError
from kingbus_node.store.errors import PurgedError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.repair import damage_in, damaged_tail
from kingbus_node.util.backoff import Backoff

logger = logging.getLogger(__name__)

FILES: Final = 0
"""A pseudo entry index for the list of source files, which is repaired by rebuilding it from the log."""
_FIRST_WAIT: Final = 2.0
_LONGEST_WAIT: Final = 300.0


@dataclass(slots=True)
class _Case:
    """A suspect segment. `damaged`: the corruption is confirmed. `trouble`: why the last repair failed."""

    due: float = 0.0
    damaged: bool = False
    trouble: str = ""
    backoff: Backoff = field(default_factory=lambda: Backoff(_FIRST_WAIT, _LONGEST_WAIT))


class Mender:
    """The repair thread. Start and close it once. Thread-safe.

    :param mend: see ``Cluster.mend``
    :param doubt_tail: see ``Cluster._doubt_tail``
    :param on_damage: is called once for each segment that is confirmed corrupt, for metrics
    """

    def __init__(
        self,
        log: Log,
        mend: Callable[[int], str],
        doubt_tail: Callable[[int | None], bool],
        on_damage: Callable[[], None],
    ) -> None:
        self._log = log
        self._mend = mend
        self._doubt_tail = doubt_tail
        self._on_damage = on_damage
        self._cases = {first: _Case() for first in log.damaged}
        self._changed = threading.Condition()
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="mend-log", daemon=True)

    def start(self) -> None:
        """Start with the corruption that was found when the log was opened."""
        self._thread.start()

    def close(self) -> None:
        """Stop the thread. Close the transport first, which aborts any running repair."""
        with self._changed:
            self._closing = True
            self._changed.notify_all()
        if self._thread.ident is not None:
            self._thread.join()

    @property
    def damaged(self) -> int:
        """The number of segments that are known to be corrupt."""
        with self._changed:
            return sum(case.damaged for case in self._cases.values())

    def look(self, entry: int, *, known: bool = False) -> None:
        """Report the segment that holds `entry`, or `FILES`, as suspect, or as `known` corrupt. Does not block."""
        try:
            first = self._first_of(entry)
        except PurgedError:
            return
        with self._changed:
            self._cases.setdefault(first, _Case(damaged=known))
            self._changed.notify_all()

    def mended(self, entry: int, seconds: float) -> bool:
        """Like `look`, but wait until the segment is intact. Return False if the repair fails or times out."""
        self.look(entry)
        try:
            first = self._first_of(entry)
        except PurgedError:
            return False
        with self._changed:
            self._changed.wait_for(
                lambda: first not in self._cases or self._cases[first].trouble or self._closing, seconds
            )
            return first not in self._cases

    def _first_of(self, entry: int) -> int:
        return FILES if entry == FILES else self._log.segment_of(entry)

    def _run(self) -> None:
        while (first := self._next()) is not None:
            case = self._cases[first]
            try:
                trouble = self._attend(first, case)
            except PurgedError:
                trouble = ""
            except (OSError, RaftError, StoreError) as error:
                trouble = str(error)
            if trouble and trouble != case.trouble:
                what = "the list of source files" if first == FILES else f"{first:020d}.log"
                logger.error("cannot repair %s yet, and its corrupt data is not served: %s", what, trouble)
            with self._changed:
                case.trouble, case.due = trouble, time.monotonic() + case.backoff.next()
                if not trouble:
                    del self._cases[first]
                self._changed.notify_all()

    def _next(self) -> int | None:
        """Wait for the next segment that is due, and return its first index; None when closing."""
        with self._changed:
            while not self._closing:
                first = min(self._cases, key=lambda one: self._cases[one].due, default=None)
                left = None if first is None else self._cases[first].due - time.monotonic()
                if left is not None and left <= 0:
                    return first
                self._changed.wait(left)
            return None

    def _attend(self, first: int, case: _Case) -> str:
        """Verify a segment, and repair it if necessary. Return why it is still corrupt, or an empty string."""
        if first == FILES:
            self._log.renew_files()
            return ""
        if first != self._log.segment_of(first):
            return ""  # the log has been replaced
        damage = damage_in(self._log, first)
        if damage is None:
            return self._attend_tail(case)
        self._found(case, str(damage))
        logger.warning("%s is intact again: repaired from %s", damage.path, self._mend(first))
        return ""

    def _attend_tail(self, case: _Case) -> str:
        """Verify the uncommitted tail. It cannot be repaired: peers may lack those entries, or have different ones."""
        index = damaged_tail(self._log)
        if index is None:
            self._doubt_tail(None)
            return ""
        self._found(case, f"uncommitted entry {index} does not match its checksum")
        if self._doubt_tail(index):
            logger.warning("removed corrupt entry %d: its events will be read from the source again", index)
            return ""
        return (
            f"entry {index} was written by an earlier leader, which may have acknowledged it. The cluster resumes "
            "when another node that has it returns. If there is none, bootstrap from a node other than this one: "
            "see docs/operations.md (Lost quorum)"
        )

    def _found(self, case: _Case, damage: str) -> None:
        if not case.damaged:
            case.damaged = True
            logger.error("%s", damage)
            self._on_damage()
