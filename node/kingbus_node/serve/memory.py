"""A limit on the total memory that the clients of a serve process can use.

Per-connection limits are not enough when a thousand connections each reach them. Usage above a small allowance is
counted here: incoming packets, running statements, outgoing results, session variables and the GTID sets of dumps.
At the limit, only the connection that asks for more is closed. This is like MySQL's global_connection_memory_limit, but
the error is "Too many connections", after which replicas retry.
"""

import ctypes
import threading
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, fatal_error

_PARSE_LOCK: Final = threading.Lock()
_MALLOC_OPTIONS: Final = {
    -8: 1,  # M_ARENA_MAX
    -3: 8 << 20,  # M_MMAP_THRESHOLD: above the size of a dump's largest block
    -1: 16 << 20,  # M_TRIM_THRESHOLD
}


def share_one_heap() -> None:
    """Make all threads allocate from one heap, and reuse its buffers. Call it before the first thread starts.

    By default, glibc has up to eight heaps for each core. Memory that is freed in one is of no use to the others, and
    costs page faults when it is needed again. A C library without ``mallopt`` is left as it is.
    """
    mallopt = getattr(ctypes.CDLL(None), "mallopt", None)
    if mallopt is not None:
        for option, value in _MALLOC_OPTIONS.items():
            mallopt(option, value)


def parse_lock(size: int) -> AbstractContextManager[object]:
    """Return the lock to hold while parsing `size` bytes of text; for a short text, a no-op.

    Parsing briefly needs many times the text's size in memory, so long texts are parsed one at a time. This costs no
    throughput, since the GIL serializes parsing anyway. Never block while holding the lock.
    """
    return _PARSE_LOCK if size > limits.UNLOCKED_PARSE else nullcontext()


class MemoryBudget:
    """The memory used by all connections of a process, limited to `limit` bytes. Thread-safe."""

    def __init__(self, limit: int = limits.PROCESS_MEMORY) -> None:
        self._limit = limit
        self.used = 0
        self._lock = threading.Lock()

    def change(self, before: int, after: int) -> None:
        """Change a connection's usage from `before` to `after` bytes. Growth beyond the limit raises MalformedError."""
        with self._lock:
            used = self.used - before + after
            if after > before and used > self._limit:
                text = f"Too many connections: the {self._limit >> 20} MiB memory limit of a serve process is reached"
                raise fatal_error(ErrorCode.CON_COUNT, text)
            self.used = used


class ConnectionMemory:
    """The memory used by one connection, for its thread only. `retained` bytes stay allocated between commands."""

    def __init__(self, budget: MemoryBudget) -> None:
        self._budget = budget
        self._counted = 0
        self.retained = 0

    def set_usage(self, transient: int = 0) -> None:
        """Set the usage to `retained` plus `transient` bytes. At the limit, raise MalformedError and change nothing."""
        counted = max(0, self.retained + transient - limits.CONNECTION_ALLOWANCE)
        if counted != self._counted:
            self._budget.change(self._counted, counted)
            self._counted = counted

    def close(self) -> None:
        self.retained = 0
        self.set_usage()
