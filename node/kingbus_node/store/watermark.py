"""The watermark: how far readers may read, shared by a node's processes through a mapped file of 64-bit words.

The writer stores a word only after the data that it covers is in the files (the page cache suffices). It uses one
aligned 8-byte store, which is atomic on the CPUs that Linux runs CPython on. A reader loads the word the same way and
then reads the files. The file need not be durable, because opening the log rewrites it.

One word is the read lease: when the node was last caught up with a quorum. A hung or stopped core process cannot notify
its serve processes, but they see this word age.
"""

import mmap
import os
import time
from pathlib import Path

from kingbus_node.store.durable import FileHandle, write_at
from kingbus_node.store.errors import StoreError

WATERMARK_NAME = "watermark"
SIZE = 4096
_MAGIC = int.from_bytes(b"KBWATER\x01", "little")
_WORD_MAGIC, _WORD_VISIBLE, _WORD_FIRST, _WORD_COMMIT, _WORD_CONTACT, _WORD_GENERATION = range(6)
# A ring of (first entry, time.monotonic_ns) for recent publications, in the second half of the file.
_WORD_PUBLICATIONS = 256
_PUBLICATIONS = 128


class Watermark:
    """The log's progress in shared memory. Its single writer calls `create`, and readers call `open`. Thread-safe."""

    def __init__(self, path: Path, *, writable: bool) -> None:
        flags = os.O_RDWR | os.O_CREAT if writable else os.O_RDONLY
        handle = FileHandle(path, flags)
        if writable and handle.size() < SIZE:
            write_at(handle.fd, [bytes(SIZE)], 0)  # not sparse: filling a hole on a full disk raises SIGBUS
        elif handle.size() < SIZE:
            raise StoreError(
                f"{path} has {handle.size()} bytes, expected {SIZE}: the log was never opened for writing here"
            )
        self._map = mmap.mmap(handle.fd, SIZE, access=mmap.ACCESS_WRITE if writable else mmap.ACCESS_READ)
        self._words = memoryview(self._map).cast("Q")
        if writable:
            self._words[_WORD_MAGIC] = _MAGIC
            self._words[_WORD_GENERATION] += 2 - self._words[_WORD_GENERATION] % 2  # end any interrupted replacement
            self._words[_WORD_CONTACT] = 0  # a monotonic time from an earlier boot could lie in the future
        elif self._words[_WORD_MAGIC] != _MAGIC:
            raise StoreError(f"{path} is not a watermark file that this release can read")

    @classmethod
    def create(cls, directory: Path) -> Watermark:
        """Open the watermark for the process that writes the log in `directory`."""
        return cls(directory / WATERMARK_NAME, writable=True)

    @classmethod
    def open(cls, directory: Path) -> Watermark:
        """Open the watermark for reading. Raises FileNotFoundError or StoreError until a writer has created it."""
        return cls(directory / WATERMARK_NAME, writable=False)

    @property
    def visible_index(self) -> int:
        """The last entry that readers may see: committed, and no transaction is open after it."""
        return self._words[_WORD_VISIBLE]

    @property
    def first_index(self) -> int:
        """The oldest entry that this node still holds."""
        return self._words[_WORD_FIRST]

    @property
    def commit_index(self) -> int:
        return self._words[_WORD_COMMIT]

    @property
    def quorum_contact(self) -> int:
        """When the node was last caught up with a quorum (`time.monotonic_ns`, common to all processes), or 0."""
        return self._words[_WORD_CONTACT]

    def publish(self, visible_index: int, commit_index: int) -> None:
        """Make more entries visible to readers. Only the writer calls this."""
        words = self._words
        first = words[_WORD_VISIBLE] + 1
        if visible_index >= first:
            slot = _WORD_PUBLICATIONS + 2 * (first % _PUBLICATIONS)
            words[slot], words[slot + 1] = first, time.monotonic_ns()
        words[_WORD_COMMIT] = commit_index
        words[_WORD_VISIBLE] = visible_index

    def seconds_visible(self, index: int) -> float | None:
        """Return the seconds since entry `index` became visible; None unless it was the first of a recent `publish`."""
        slot = _WORD_PUBLICATIONS + 2 * (index % _PUBLICATIONS)
        published = self._words[slot + 1]
        return (time.monotonic_ns() - published) / 1e9 if self._words[slot] == index else None

    def publish_first(self, first_index: int) -> None:
        """Publish the new oldest entry, before the segments that precede it are removed."""
        self._words[_WORD_FIRST] = first_index

    @property
    def generation(self) -> int:
        """A counter that changes whenever the log is replaced. It is odd during the replacement."""
        return self._words[_WORD_GENERATION]

    def bump_generation(self) -> None:
        """Signal a replacement of the log. Call this before the first file is changed, and again after the last."""
        self._words[_WORD_GENERATION] += 1

    def publish_contact(self, nanoseconds: int) -> None:
        """Renew the serve processes' read lease; see `quorum_contact`."""
        self._words[_WORD_CONTACT] = nanoseconds

    def close(self) -> None:
        self._words.release()
        self._map.close()
