"""Tunes the C library's memory allocator."""

from __future__ import annotations

import ctypes
from typing import Final

_M_MMAP_THRESHOLD: Final = -3
_LARGE: Final = 1 << 20


def free_large_buffers() -> None:
    """Make this process return each large buffer to the system when it is freed.

    By default, glibc soon keeps buffers of up to 32 MiB for the thread that used them, so that the peaks of all threads
    add up. A C library without ``mallopt`` is left as it is.
    """
    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_MMAP_THRESHOLD, _LARGE)
