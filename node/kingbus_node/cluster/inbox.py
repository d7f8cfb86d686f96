"""The requests that other threads send to the owner of the Raft core.

Only the Raft loop changes the core and the end of the log. Another thread hands it a function, which the loop calls at
the start of its next round. Once the loop has ended, callers run their own requests, one at a time.
"""

import os
import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future


class Inbox:
    """The Raft loop's queue of requests. Thread-safe. The loop polls `fd`, and then calls `run`."""

    def __init__(self) -> None:
        self.fd = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self.owners: set[threading.Thread] = set()
        """The threads that take turns at running the loop. They need not wait for it."""
        self.failure: Exception | None = None
        """The error with which the loop must end."""
        self._lock = threading.RLock()
        self._requests: deque[Callable[[], object]] = deque()
        self._closed = False

    def call[T](self, request: Callable[[], T]) -> T:
        """Have the owner call `request`, and return its result or raise its error.

        The caller must hold no lock that a term or commit listener takes.
        """
        if threading.current_thread() in self.owners and not self._closed:
            return request()
        outcome: Future[T] = Future()

        def run() -> None:
            try:
                outcome.set_result(request())
            except BaseException as error:  # noqa: BLE001 - the caller raises it
                outcome.set_exception(error)

        self.post(run)
        return outcome.result()

    def post(self, request: Callable[[], object]) -> None:
        """Have the owner call `request`, without waiting. An error from it ends the loop."""
        with self._lock:
            if self._closed:
                request()
                return
            self._requests.append(request)
            os.eventfd_write(self.fd, 1)

    def wake(self) -> None:
        """Start a round of the loop."""
        self.post(bool)

    def fail(self, error: Exception) -> None:
        """End the loop with `error`."""
        self.failure = error
        self.wake()

    def run(self) -> None:
        """Call the requests that have arrived. Later ones wait for the next round, so they cannot starve the peers."""
        for _ in range(os.eventfd_read(self.fd)):
            self._requests.popleft()()

    def close(self) -> None:
        """Call the remaining requests, and leave all later ones to their callers."""
        with self._lock:
            self._closed = True
            os.close(self.fd)
            while self._requests:
                self._requests.popleft()()
