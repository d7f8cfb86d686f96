"""Reads the parts of a dump over several connections at once, and puts them back in order, in bounded memory."""

import contextlib
import queue
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Final

from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.errors import Stopped

type Read = Callable[[DumpSession], Iterator[bytes | None]]
"""Yields SQL from any session of the snapshot. Before a step that takes much memory, it yields None: it then goes on
only once all SQL before that has been taken, and so while no other does.
"""

_AHEAD: Final = 40 << 20  # bytes that all reads together may be ahead of the output
_PLAN_AHEAD: Final = 1 << 20  # likewise, of the statements between them
_TICK: Final = 0.2  # seconds
_LOCK_WAIT: Final = 60  # seconds. If DDL waits for one session and another waits behind it, the server sees no deadlock


class Readers:
    """Threads for the sessions of one snapshot. The first session plans the dump. The others, if any, read its rows."""

    def __init__(self, sessions: Sequence[DumpSession]) -> None:
        """Raises ServerError."""
        self._sessions = sessions
        self._idle: queue.SimpleQueue[DumpSession] = queue.SimpleQueue()
        self._slots = threading.Semaphore(len(sessions))  # for the reads whose SQL has not been taken yet
        self._threads = ThreadPoolExecutor(len(sessions) + 1, "dump")
        self._closed = threading.Event()
        self._is_reading = False
        self._share = _AHEAD // len(sessions)
        self.range_bytes = 0
        """The size of a read that will not have to wait for those before it; 0 if tables need not be split."""
        if len(sessions) > 1:
            self.range_bytes = self._share // 2
            for session in sessions:
                session.query(f"SET SESSION lock_wait_timeout = {_LOCK_WAIT}")
            for session in sessions[1:]:
                self._idle.put(session)

    def run(self, plan: Iterator[bytes | Read]) -> Iterator[bytes]:
        """Yield the SQL in the plan's order, and b"" while waiting for it. Raises what the plan and its reads raise."""
        self._is_reading = True
        for item in self._start(self._dispatch(plan), _PLAN_AHEAD):
            if isinstance(item, bytes):
                yield item
            else:
                yield from (sql for sql in item if isinstance(sql, bytes))
                self._slots.release()
        self._is_reading = False

    def close(self) -> None:
        """End the threads. The sessions can then be closed."""
        self._closed.set()
        self._slots.release()
        if self._is_reading:
            for session in self._sessions:
                session.interrupt()
        self._threads.shutdown()

    def _start(self, items: Iterator[bytes | _Pipe | None], limit: int) -> _Pipe:
        pipe = _Pipe(limit, self._closed)
        self._threads.submit(pipe.fill, items)
        return pipe

    def _dispatch(self, plan: Iterator[bytes | Read]) -> Iterator[bytes | _Pipe | None]:
        for step in plan:
            if isinstance(step, bytes):
                yield step
            elif len(self._sessions) == 1:
                yield from step(self._sessions[0])
            else:
                self._slots.acquire()
                yield self._start(self._read(step, self._next_session()), self._share)

    def _next_session(self) -> DumpSession:
        while not self._closed.is_set():
            with contextlib.suppress(queue.Empty):
                return self._idle.get(timeout=_TICK)
        raise Stopped("the dump was closed")

    def _read(self, read: Read, session: DumpSession) -> Iterator[bytes | None]:
        yield from read(session)
        self._idle.put(session)  # not after an error, which may have left a reply unread


class _Pipe:
    """Passes the items of an iterator, and its error, from one thread to another. It holds about `limit` bytes."""

    def __init__(self, limit: int, closed: threading.Event) -> None:
        self._limit = limit
        self._closed = closed
        self._changed = threading.Condition()
        self._items: deque[tuple[bytes | _Pipe | Exception | None, int]] = deque()  # with their sizes; None is the end
        self._size = 0

    def fill(self, items: Iterator[bytes | _Pipe | None]) -> None:
        try:
            for item in items:
                if item is None:
                    self._put(b"", self._limit)  # so the pipe is full until this has been taken
                else:
                    self._put(item, len(item) if isinstance(item, bytes) else 0)
                if self._closed.is_set():
                    raise Stopped("the dump was closed")
        except Exception as error:  # noqa: BLE001 (the other thread raises it)
            self._put(error, 0)
        else:
            self._put(None, 0)

    def _put(self, item: bytes | _Pipe | Exception | None, size: int) -> None:
        with self._changed:
            self._items.append((item, size))
            self._size += size
            self._changed.notify()
            while self._size >= self._limit and not self._closed.is_set():
                self._changed.wait(_TICK)

    def __iter__(self) -> Iterator[bytes | _Pipe]:
        while True:
            with self._changed:
                has_item = self._changed.wait_for(lambda: self._items, _TICK)
                item, size = self._items.popleft() if has_item else (b"", 0)
                self._size -= size
                self._changed.notify()
            if item is None:
                return
            if isinstance(item, Exception):
                raise item
            yield item
