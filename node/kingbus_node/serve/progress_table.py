"""The log index that each dump of a serve process has reached, in memory shared with the core process.

Progress messages are up to a second old. Compared with the current end of the log they would make every replica of a
busy source look behind. A shared word is always current and costs one store for each block.
"""

import mmap
import os
from collections import deque
from typing import Final

from kingbus_node.util.memory_file import create_memory_file

_WORD: Final = 8  # bytes; an aligned store of this size is not torn


def private_cell(value: int = 0) -> memoryview:
    """Return a stand-in for `ProgressTable.cell` that is not shared, for a dump that has no slot in the table."""
    cell = memoryview(bytearray(_WORD)).cast("Q")
    cell[0] = value
    return cell


class ProgressTable:
    """The log index that each dump has reached, in shared memory. The serve process writes it; the core reads it."""

    def __init__(self, fd: int) -> None:
        """Map the table behind `fd`, which the caller still has to close."""
        self.fd = fd
        self._words = memoryview(mmap.mmap(fd, 0)).cast("Q")
        # The slot freed last is reused last, since the core may not have heard yet that its dump has ended.
        self._free = deque(range(len(self._words)))

    @classmethod
    def create(cls, slots: int) -> ProgressTable:
        """Create a table of zeros. Raises OSError."""
        fd = create_memory_file("kingbus-progress")
        try:
            os.ftruncate(fd, slots * _WORD)
            return cls(fd)
        except OSError:
            os.close(fd)
            raise

    def allocate(self) -> int | None:
        """Reserve a slot and set it to 0; None if all are in use. Thread-safe."""
        try:
            slot = self._free.popleft()
        except IndexError:
            return None
        self._words[slot] = 0
        return slot

    def release(self, slot: int) -> None:
        """Make a slot available again. Thread-safe."""
        self._free.append(slot)

    def cell(self, slot: int) -> memoryview:
        """Return a one-item view through which a dump writes its log index to `slot`."""
        return self._words[slot : slot + 1]

    def __getitem__(self, slot: int) -> int:
        return self._words[slot]
