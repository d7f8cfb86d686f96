"""Creates files that exist only in memory, and passes secrets to code that reads only files."""

import contextlib
import ctypes
import errno
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Final, NamedTuple

from kingbus_node.util.system import is_linux

_MFD_CLOEXEC: Final = 1


def create_memory_file(name: str) -> int:
    """Create an empty file in memory and return its descriptor. `name` is only a label in /proc. Raises OSError."""
    # A Python that was built against an old C library, such as conda-forge's, has no os.memfd_create.
    create = getattr(ctypes.CDLL(None, use_errno=True), "memfd_create", None)
    if create is None:
        raise OSError(errno.ENOSYS, "the C library has no memfd_create: expected glibc 2.27 or newer, or musl")
    fd: int = create(name.encode(), _MFD_CLOEXEC)
    if fd < 0:
        code = ctypes.get_errno()
        raise OSError(code, os.strerror(code))
    return fd


class SecretFile(NamedTuple):
    fd: int
    path: Path  # valid in this process, and in a child that inherits `fd`


@contextlib.contextmanager
def secret_file(name: str, content: bytes) -> Iterator[SecretFile]:
    """Yield a file that is in no directory, so that a kill leaves nothing behind. Raises OSError.

    On Linux it is in memory. Elsewhere it is a deleted temporary file, which can be read only once, because all who
    open its path share one offset.
    """
    with os.fdopen(create_memory_file(name), "wb") if is_linux() else tempfile.TemporaryFile() as file:
        os.fchmod(file.fileno(), 0o600)  # MySQL's programs ignore a file that everybody can write
        file.write(content)
        file.flush()
        file.seek(0)
        yield SecretFile(file.fileno(), Path("/proc/self/fd" if is_linux() else "/dev/fd", str(file.fileno())))
