"""Runs the statements of several tables on several connections, each with a thread of its own."""

import contextlib
import threading
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.errors import QueryError, ServerError

_BYTES_EACH: Final = 2 << 20  # of the jobs that wait or run, for each connection
_MAX_JOBS: Final = 256
_ATTEMPTS: Final = 100
_POLL_INTERVAL: Final = 0.2

RunStatement = Callable[[bytes], None]


@dataclass(frozen=True, slots=True, eq=False)
class TableJob:
    """Work on one table. With `is_alone`, it runs after the table's earlier jobs, and before its later ones."""

    table: tuple[str, str]
    setup: tuple[bytes, ...]  # the statements that give a session the settings that it needs
    work: Callable[[RunStatement], None]
    size: int = 0  # the bytes that it holds
    is_alone: bool = True


class LoadConnections:
    """Connections that take jobs in order, as far as those allow. Only one thread may call the methods. Once a job has
    failed, they raise OperationError, whose message begins with `failure`. They call `tick` often while they wait.
    """

    def __init__(self, failure: str, tick: Callable[[], None]) -> None:
        self._failure = failure
        self._tick = tick
        self._changed = threading.Condition()
        self._waiting: list[TableJob] = []
        self._running: list[TableJob] = []
        self._error: BaseException | None = None
        self._is_closed = False
        self._threads: list[threading.Thread] = []

    @property
    def count(self) -> int:
        return len(self._threads)

    def add(self, connection: ServerConnection) -> None:
        """Take over a connection."""
        # A daemon, because a statement may never return from a server that has vanished.
        thread = threading.Thread(target=self._serve, args=(connection,), name="load", daemon=True)
        thread.start()
        self._threads.append(thread)

    def submit(self, job: TableJob) -> None:
        """Queue a job, after waiting until the queue has room for it."""

        def has_room() -> bool:
            jobs = self._running + self._waiting
            return len(jobs) < _MAX_JOBS and sum(other.size for other in jobs) < _BYTES_EACH * self.count

        self._wait_until(has_room)
        with self._changed:
            self._waiting.append(job)
            self._changed.notify_all()

    def wait(self, table: tuple[str, str] | None = None) -> None:
        """Wait until the jobs of one table, or all jobs, have ended."""
        self._wait_until(lambda: not any(table in (None, job.table) for job in self._running + self._waiting))

    def check(self) -> None:
        """Raise the error of the first job that has failed, if any has."""
        if self._error is not None:
            raise self._error

    def close(self) -> None:
        """Start no further job. Each connection is closed once its statement has ended."""
        with self._changed:
            self._is_closed = True
            self._changed.notify_all()
            is_idle = not self._running
        # A running statement may take hours, so its thread is not waited for.
        if is_idle:
            for thread in self._threads:
                thread.join()

    def _wait_until(self, condition: Callable[[], bool]) -> None:
        while True:
            with self._changed:
                is_met = self._changed.wait_for(lambda: self._error is not None or condition(), _POLL_INTERVAL)
            self.check()
            if is_met:
                return
            self._tick()

    def _serve(self, connection: ServerConnection) -> None:
        """Run jobs on one connection until the load is closed. Each connection's thread runs this."""
        setup: Sequence[bytes] = ()

        def run(sql: bytes) -> None:
            for attempts_left in reversed(range(_ATTEMPTS)):
                try:
                    connection.query_raw(sql)
                    return
                except QueryError as error:  # each statement is a transaction, so a deadlock has undone only this one
                    if error.code != ER.LOCK_DEADLOCK or not attempts_left or self._is_closed:
                        raise

        with contextlib.closing(connection):
            while job := self._take():
                try:
                    # The session keeps its settings from the previous job, which are often the same.
                    if job.setup != setup:
                        setup = job.setup
                        for statement in setup:
                            run(statement)
                    job.work(run)
                except Exception as error:  # noqa: BLE001 - the caller's thread raises it
                    self._fail(job, error)
                with self._changed:
                    self._running.remove(job)
                    self._changed.notify_all()

    def _fail(self, job: TableJob, error: Exception) -> None:
        if isinstance(error, ServerError):
            error = OperationError(f"{self._failure}: table {'.'.join(job.table)}", Reason.LOAD, cause=error)
        with self._changed:
            self._error = self._error or error
            self._is_closed = True

    def _take(self) -> TableJob | None:
        """Wait for a job that may start, and return it; None once the load is closed."""
        with self._changed:
            while not self._is_closed:
                if job := _first_ready(self._running, self._waiting):
                    self._waiting.remove(job)
                    self._running.append(job)
                    return job
                self._changed.wait()
        return None


def _first_ready(running: Sequence[TableJob], waiting: Sequence[TableJob]) -> TableJob | None:
    """Return the first waiting job that may start now. The jobs of one table start in their order."""
    busy = {job.table for job in running}
    blocked = {job.table for job in running if job.is_alone}
    for job in waiting:
        if job.table not in blocked and not (job.is_alone and job.table in busy):
            return job
        blocked.add(job.table)
    return None
