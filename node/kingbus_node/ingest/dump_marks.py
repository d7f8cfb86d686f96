"""Tracks whether all of this cluster's dumps on the source are marked as such: see `source.other_replicas`."""

from collections.abc import Callable, Sequence
from typing import Final

from kingbus_node.store.metadata import Changes, Metadata

LINGER: Final = 20 * 60.0
"""Seconds for which a source may keep the dump of a reader that has vanished. Linux retransmits for about 15 min."""


class DumpMarks:
    """One leader's record of unmarked dumps. `unmarking_members` returns those that may run an earlier release."""

    def __init__(self, unmarking_members: Callable[[], Sequence[str]]) -> None:
        self._unmarking_members = unmarking_members
        self._upgraded_at: float | None = None

    def all_marked(self, metadata: Metadata) -> bool:
        return metadata.marked_dumps and not self._unmarking_members()

    def changes(self, now: float) -> Changes:
        """Return the change that ends an upgrade, once all members have marked their dumps for `LINGER` seconds."""
        if self._unmarking_members():
            self._upgraded_at = None
            return {}
        if self._upgraded_at is None:
            self._upgraded_at = now
        return Metadata.marked_dumps.to(True) if now - self._upgraded_at >= LINGER else {}
