"""System calls for durable writes, in one place so that tests can inject disk faults.

Three POSIX rules apply. A new, renamed or removed name is durable only after an fsync of its directory. A write may be
short. A failed fsync leaves the disk's contents unknown, and must not be retried.
"""

import contextlib
import errno
import os
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kingbus_node.binlog.constants import Buffer
from kingbus_node.store.errors import CorruptLogError

NO_SPACE: Final = frozenset((errno.ENOSPC, errno.EDQUOT))
"""Errors that clear once space is freed, on the disk or in the owner's quota."""
_IOV_MAX = min(1024, os.sysconf("SC_IOV_MAX"))


class FileHandle:
    """A file descriptor that is closed when its last reference is dropped.

    Several threads read through one handle while another may drop it (at a segment roll or a purge). Unlike an explicit
    close, reference counting prevents the descriptor's number from being reused during a read.
    """

    __slots__ = ("fd", "path")

    def __init__(self, path: Path, flags: int) -> None:
        self.path = path
        self.fd = -1
        self.fd = os.open(path, flags | os.O_CLOEXEC, 0o640)

    def size(self) -> int:
        return os.fstat(self.fd).st_size

    def link_count(self) -> int:
        """Return the file's link count: 0 once it is deleted."""
        return os.fstat(self.fd).st_nlink

    def close(self) -> None:
        """Close the descriptor now. No other thread may be using this handle."""
        fd, self.fd = self.fd, -1
        if fd >= 0:
            os.close(fd)

    def __del__(self) -> None:
        self.close()


class FileSlice:
    """A byte range of a file that is read only on demand, so that the kernel can send it from the page cache.

    The bytes must not change. If the file is truncated in the meantime, fewer bytes exist than the slice's length.
    """

    __slots__ = ("_file", "_offset", "_size")

    def __init__(self, file: FileHandle, offset: int, size: int) -> None:
        self._file = file
        self._offset = offset
        self._size = size

    def __len__(self) -> int:
        return self._size

    def __bytes__(self) -> bytes:
        """Read the whole slice. Raises OSError if the file was truncated, CorruptLogError if the read fails (EIO)."""
        try:
            data = read_at(self._file.fd, self._size, self._offset)
        except OSError as error:
            raise read_error(self._file, self._offset, error) from error
        if len(data) < self._size:
            raise OSError(errno.EIO, f"file is {self._size - len(data)} bytes too short", str(self._file.path))
        return data

    def send(self, socket: int) -> int:
        """Send as much as the descriptor `socket` accepts, and return the number of bytes sent.

        Raises BlockingIOError; OSError for a lost connection or a truncated file; CorruptLogError for EIO.
        """
        try:
            sent = os.sendfile(socket, self._file.fd, self._offset, self._size)
        except OSError as error:
            raise read_error(self._file, self._offset, error) from error
        if not sent:
            raise OSError(errno.EIO, f"file is {self._size} bytes too short", str(self._file.path))
        return sent

    def split(self, count: int) -> tuple[FileSlice, FileSlice]:
        rest = FileSlice(self._file, self._offset + count, self._size - count)
        return FileSlice(self._file, self._offset, count), rest

    def try_join(self, other: FileSlice) -> FileSlice | None:
        """Return one slice that covers both, or None unless `other` directly follows in the same file."""
        if other._file is not self._file or other._offset != self._offset + self._size:
            return None
        return FileSlice(self._file, self._offset, self._size + other._size)


def read_error(file: FileHandle, offset: int, error: OSError) -> CorruptLogError | OSError:
    """Return the exception to raise for a failed read: CorruptLogError for EIO, otherwise `error` itself."""
    return CorruptLogError(file.path, offset, f"read failed: {error}") if error.errno == errno.EIO else error


def write_at(fd: int, buffers: Sequence[Buffer], offset: int) -> int:
    """Write all `buffers` back to back at `offset`, and return the offset after them. Raises OSError."""
    written = os.pwritev(fd, buffers[:_IOV_MAX], offset)
    offset += written
    if written == sum(map(len, buffers)):
        return offset
    return _write_rest(fd, buffers, written, offset)


def _write_rest(fd: int, buffers: Sequence[Buffer], written: int, offset: int) -> int:
    """Finish a `write_at` whose first `written` bytes are already written."""
    pending = list(buffers)
    at = 0
    while True:
        while at < len(pending) and written >= len(pending[at]):
            written -= len(pending[at])
            at += 1
        if at == len(pending):
            return offset
        if written:
            pending[at] = memoryview(pending[at])[written:]
        written = os.pwritev(fd, pending[at : at + _IOV_MAX], offset)
        offset += written


def read_at(fd: int, size: int, offset: int) -> bytes:
    """Read `size` bytes at `offset`; return fewer only at the end of the file."""
    data = os.pread(fd, size, offset)
    if len(data) == size or not data:
        return data
    parts = [data]
    got = len(data)
    while got < size:
        data = os.pread(fd, size - got, offset + got)
        if not data:
            break
        parts.append(data)
        got += len(data)
    return b"".join(parts)


def fdatasync(fd: int) -> None:
    """Make a file's data and size durable. Never retry this after a failure."""
    os.fdatasync(fd)


def fsync_directory(path: Path) -> None:
    """Make a directory's entries durable. Call this after creating, renaming or removing a file in it."""
    fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(fd)
    finally:
        os.close(fd)


def write_atomically(path: Path, data: Buffer, more: Iterable[Buffer] = ()) -> None:
    """Replace a file with `data` and `more`, durably: a crash leaves either the old or the new content."""
    temporary = path.with_name(path.name + ".tmp")
    try:
        fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o640)
        try:
            end = write_at(fd, [data], 0)
            for chunk in more:
                end = write_at(fd, [chunk], end)
            fdatasync(fd)
        finally:
            os.close(fd)
        temporary.rename(path)
    except OSError:
        with contextlib.suppress(OSError):
            temporary.unlink()
        raise
    fsync_directory(path.parent)


@dataclass(frozen=True, slots=True)
class HardState:
    """Raft state that must be durable, or a node could vote twice in a term (Ongaro's dissertation, section 3.8).

    :param term: the latest term that this node has seen
    :param vote: the address of the node that it voted for in that term, or None
    """

    term: int = 0
    vote: str | None = None
