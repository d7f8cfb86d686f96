"""The object store client of commands. A node retries in its own loops, but a command would lose hours of work."""

import contextlib
import logging
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor, wait
from functools import partial
from typing import Final

from kingbus_node.archive.bucket import Bucket, ColdObjectError, NoObjectError
from kingbus_node.archive.store_errors import OutageError
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.util.backoff import Backoff
from kingbus_node.util.waiting import polling

logger = logging.getLogger(__name__)

RETRY_TIMEOUT: Final = 30.0  # seconds from a request's first failure, after which it is not repeated again
LONG_RETRY_TIMEOUT: Final = 900.0  # the same, once a backup or a load has begun
_TICK_INTERVAL: Final = 0.1
_FIRST_PAUSE: Final = 0.5
_LONGEST_PAUSE: Final = 4.0


class _Job:
    """Requests that give up together."""

    def __init__(self, retry_timeout: float, tick: Callable[[], None]) -> None:
        self.retry_timeout = retry_timeout
        self.has_ended = False
        self._tick = tick
        self._thread = threading.current_thread()

    def tick(self) -> None:
        if threading.current_thread() is self._thread:
            self._tick()

    def repeat[T](self, request: Callable[[], T], error: OutageError) -> T:
        """Repeat a request that has failed with `error`."""
        deadline = time.monotonic() + self.retry_timeout
        backoff = Backoff(_FIRST_PAUSE, _LONGEST_PAUSE)
        while self._pause(backoff.next()):
            try:
                return request()
            except OutageError as latest:
                error = latest
            if time.monotonic() > deadline:
                self.has_ended = True
        raise error

    def _pause(self, seconds: float) -> bool:
        """Wait, and return whether another attempt is still wanted."""
        try:
            for _ in polling(seconds, min(seconds, _TICK_INTERVAL)):
                if self.has_ended:
                    return False
                self.tick()
        except BaseException:
            self.has_ended = True  # cleaning up must not wait again
            raise
        return True


class PatientBucket(Bucket):
    """A `Bucket` that repeats every request during an outage of the store. Other errors are raised at once."""

    def __init__(self, settings: ArchiveSettings) -> None:
        super().__init__(settings)
        self.job: _Job | None = None
        self.down_since: float | None = None  # monotonic
        self.has_met_cold = False
        self._lock = threading.Lock()

    def create(self, name: str, data: bytes) -> bool:
        return self._patiently(partial(self._create_or_find, name, data))

    def read(self, name: str, end: int) -> bytes:
        try:
            return self._patiently(partial(super().read, name, end))
        except ColdObjectError:
            self.has_met_cold = True
            raise

    def list_indexes(self, directory: str, after: int) -> list[int]:
        return self._patiently(partial(super().list_indexes, directory, after))

    def directories(self) -> Sequence[str]:
        return self._patiently(super().directories)

    def _remove_batch(self, names: Sequence[str]) -> None:
        self._patiently(partial(super()._remove_batch, names))

    def _list_page(self, directory: str, after: str) -> list[tuple[str, float]]:
        return self._patiently(partial(super()._list_page, directory, after))

    def _create_or_find(self, name: str, data: bytes) -> bool:
        if super().create(name, data):
            return True
        try:
            self.read(name, 1)
        except NoObjectError as error:  # the client reports S3's ConditionalRequestConflict as "already exists"
            raise OutageError(f"cannot write to {self.url}: it reports a conflict at {name}") from error
        return False

    def _patiently[T](self, request: Callable[[], T]) -> T:
        job = self.job or _Job(RETRY_TIMEOUT, lambda: None)
        try:
            return request()
        except OutageError as error:
            if job.has_ended:
                raise
            self._note_outage(error, job.retry_timeout)
            try:
                return job.repeat(request, error)
            finally:
                self._note_end(has_passed=not job.has_ended)

    def _note_outage(self, error: OutageError, retry_timeout: float) -> None:
        with self._lock:
            if self.down_since is None:
                self.down_since = time.monotonic()
                logger.warning("%s. Trying again for %.0f s", error, retry_timeout)

    def _note_end(self, *, has_passed: bool) -> None:
        with self._lock:
            if has_passed and self.down_since is not None:
                logger.warning("%s answers again, after %.0f s", self.url, time.monotonic() - self.down_since)
            self.down_since = None


@contextlib.contextmanager
def outlasting_outages(bucket: Bucket, tick: Callable[[], None]) -> Iterator[None]:
    """Repeat a command's requests, on any thread, for `LONG_RETRY_TIMEOUT`, but not beyond the block. While this thread
    waits for one, it calls `tick`, which keeps the job's sessions alive, and may raise an exception to end it.
    """
    if not isinstance(bucket, PatientBucket):
        yield
        return
    job = bucket.job = _Job(LONG_RETRY_TIMEOUT, tick)
    try:
        yield
    finally:
        if not job.has_ended and bucket.down_since is None:  # otherwise queued requests would begin another wait
            bucket.job = None
        job.has_ended = True


def has_met_cold(bucket: Bucket) -> bool:
    """Return whether a command has tried to read a cold object. Searches pass over those without an error."""
    return isinstance(bucket, PatientBucket) and bucket.has_met_cold


def is_awaited(bucket: Bucket) -> bool:
    """Return whether a request is waiting for the end of an outage."""
    return isinstance(bucket, PatientBucket) and bucket.down_since is not None


def in_parallel[T](bucket: Bucket, requests: Iterable[Callable[[], T]], threads: int) -> Iterator[T]:
    """Yield the results of `requests` in order. Unlike `Executor.map`, take one only when a thread is free for it."""
    job = bucket.job if isinstance(bucket, PatientBucket) else None
    running: deque[Future[T]] = deque()

    def first() -> T:
        while job is not None and not wait([running[0]], _TICK_INTERVAL).done:
            job.tick()
        return running.popleft().result()

    with ThreadPoolExecutor(threads, "backup") as pool:
        try:
            for request in requests:
                running.append(pool.submit(request))
                while running and (len(running) >= threads or running[0].done()):
                    yield first()
            while running:
                yield first()
        finally:
            if job is not None and running:  # the job has failed, and leaving the pool waits for these
                job.has_ended = True
