"""Creates files that exist only in memory."""

from __future__ import annotations

import ctypes
import errno
import os
from typing import Final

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
