"""A limit on the total memory that the clients of a serve process can use.

Per-connection limits are not enough when a thousand connections each reach them. Usage above a small allowance is
counted here: incoming packets, running statements, outgoing results, session variables and the GTID sets of dumps.
At the limit, only the connection that asks for more is closed. This is like MySQL's global_connection_memory_limit, but
the error is "Too many connections", after which replicas retry.
"""

from __future__ import annotations

import threading
from contextlib import AbstractContextManager, nullcontext
from typing import Final

from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, fatal

_TURN: Final = threading.Lock()


def in_turn(size: int) -> AbstractContextManager[object]:
    """Return a lock if `size` bytes is a long text, because parsing briefly needs many times that much memory.

    The lock costs no throughput, since the GIL serializes parsing anyway. Never block while holding it.
    """
    return _TURN if size > limits.SHORT else nullcontext()


class Memory:
    """The memory used by all connections of a process, limited to `most` bytes. Thread-safe."""

    def __init__(self, most: int = limits.HELD_TOGETHER) -> None:
        self._most = most
        self._held = 0
        self._lock = threading.Lock()

    @property
    def held(self) -> int:
        return self._held

    def change(self, before: int, now: int) -> None:
        """Change a connection's usage from `before` to `now` bytes. Growth beyond the limit raises MalformedError."""
        with self._lock:
            held = self._held - before + now
            if now > before and held > self._most:
                text = f"Too many connections: the {self._most >> 20} MiB memory limit of a serve process is reached"
                raise fatal(ErrorCode.CON_COUNT, text)
            self._held = held


class Share:
    """The memory used by one connection, for its thread only. `kept` bytes stay allocated between commands."""

    def __init__(self, memory: Memory) -> None:
        self._memory = memory
        self._counted = 0
        self.kept = 0

    def hold(self, passing: int = 0) -> None:
        """Set the usage to `kept` plus `passing` bytes. At the limit, raise MalformedError and change nothing."""
        counted = max(0, self.kept + passing - limits.HELD_FREELY)
        if counted != self._counted:
            self._memory.change(self._counted, counted)
            self._counted = counted

    def close(self) -> None:
        self.kept = 0
        self.hold()
