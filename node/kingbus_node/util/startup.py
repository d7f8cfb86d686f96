"""Prepares a Kingbus process, and keeps its start cheap. `make bench-startup` measures it."""

import contextlib
import gc
import os
import resource
from collections.abc import Iterator
from typing import Final

_M_TRIM_THRESHOLD: Final = -1
_M_MMAP_THRESHOLD: Final = -3
_LARGE: Final = 1 << 20
_DEFAULT_TRIM: Final = 128 << 10


def free_large_buffers() -> None:
    """Make this process return each large buffer to the system when it is freed.

    By default, glibc soon keeps buffers of up to 32 MiB for the thread that used them, so that the peaks of all threads
    add up. A C library without ``mallopt`` is left as it is.
    """
    _set_thresholds(_LARGE, _DEFAULT_TRIM)


@contextlib.contextmanager
def reusing_buffers(size: int) -> Iterator[None]:
    """Reuse buffers below `size` bytes in the block, which saves their page faults. Then `free_large_buffers`."""
    _set_thresholds(size, 2 * size)
    try:
        yield
    finally:
        free_large_buffers()


def _set_thresholds(mmap: int, trim: int) -> None:
    import ctypes  # slow to import, and every command loads this module

    if (mallopt := getattr(ctypes.CDLL(None), "mallopt", None)) is not None:
        mallopt(_M_MMAP_THRESHOLD, mmap)
        mallopt(_M_TRIM_THRESHOLD, trim)


def limit_blas_threads() -> None:
    """Keep numpy's BLAS from starting a thread per core, in this process and its children. Call before numpy loads.

    Kingbus does no linear algebra, and each of those threads spins for about 0.1 s before it goes to sleep.
    """
    os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")


@contextlib.contextmanager
def loading_modules() -> Iterator[None]:
    """Suspend garbage collection while a long-running process imports its code.

    Modules live until the process ends, so they are left out of later collections too.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


@contextlib.contextmanager
def collecting_rarely() -> Iterator[None]:
    """Collect garbage less often, for work on batches of rows. Their many tuples start collections that free none."""
    thresholds = gc.get_threshold()
    gc.set_threshold(200_000)
    try:
        yield
    finally:
        gc.set_threshold(*thresholds)


def raise_open_file_limit() -> None:
    """Raise the open-file limit to the hard limit. The usual soft limit exists for programs that use select(2)."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < hard:
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
