"""The work queue: each cluster has at most one worker at a time, however often it is added.

A cluster that is added while its worker is busy is reconciled once more afterwards. Failures are retried with backoff
from about a second to a minute; adding the cluster again skips the wait.

A reconciliation may wait a minute for a node, and tenants choose the nodes' image. So each namespace is limited to a
share of the worker slots.
"""

import asyncio
import contextlib
import logging
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable

from kingbus_node.util.backoff import Backoff
from kingbus_operator.kube.client import ApiError
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.reconcile import RESYNC, LeaseLost

log = logging.getLogger(__name__)

Key = tuple[str, str]  # namespace and name

MIN_BACKOFF = 1.0
MAX_BACKOFF = 60.0
MAX_WORKERS = 16
WORKERS_PER_NAMESPACE = 4  # worker slots that one namespace may use
SLOW_WORKERS = 12
"""The worker slots for clusters whose last reconciliation was slow, so that hung nodes do not block all others."""
_SLOW_SECONDS = 5.0
_MAX_RESYNC = 1200.0
PACE = 2.0
"""The average seconds between two periodic reconciliations, across all converged clusters. With hundreds, each is
reconciled only every few minutes, because that costs as much without a change. Watches report most changes.
"""


class Queue:
    """A queue with a worker per cluster. `work` returns the seconds until its next run, or None to stop."""

    def __init__(self, work: Callable[[str, str], Awaitable[float | None]], metrics: Metrics) -> None:
        self._work = work
        self._metrics = metrics
        self._slots = asyncio.Semaphore(MAX_WORKERS)
        self._slow_slots = asyncio.Semaphore(SLOW_WORKERS)
        self._slow: set[Key] = set()
        self._namespace_slots: dict[str, asyncio.Semaphore] = defaultdict(
            lambda: asyncio.Semaphore(WORKERS_PER_NAMESPACE)
        )
        self._wakeups: dict[Key, asyncio.Event] = {}
        self._tasks: dict[Key, asyncio.Task[None]] = {}
        self._known: set[Key] = set()
        self._active = False

    def add(self, namespace: str, name: str) -> None:
        """Reconcile a cluster soon, because it may have changed."""
        key = namespace, name
        self._known.add(key)
        if key in self._wakeups:
            self._wakeups[key].set()
        if self._active and key not in self._tasks:
            self._start(key)

    def ensure(self, namespace: str, name: str) -> None:
        """Make sure that a cluster has a worker, without waking an existing one."""
        if (namespace, name) not in self._tasks:
            self.add(namespace, name)

    def resume(self) -> None:
        """Start workers for all known clusters, when this operator becomes active."""
        self._active = True
        for key in self._known:
            if key not in self._tasks:
                self._start(key)

    async def pause(self) -> None:
        """Cancel all workers and wait for them, when this operator loses the Lease."""
        self._active = False
        tasks = list(self._tasks.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, key: Key) -> None:
        self._wakeups[key] = asyncio.Event()
        task = asyncio.create_task(self._run_worker(key), name=f"reconcile {key[0]}/{key[1]}")
        self._tasks[key] = task
        task.add_done_callback(lambda _: self._ended(key))

    def _ended(self, key: Key) -> None:
        self._tasks.pop(key, None)
        wakeup = self._wakeups.pop(key, None)
        if self._active and wakeup is not None and wakeup.is_set():
            self._start(key)  # added after its last reconciliation

    async def _run_worker(self, key: Key) -> None:
        wakeup = self._wakeups[key]
        backoff = Backoff(MIN_BACKOFF, MAX_BACKOFF)
        while True:
            wakeup.clear()
            delay, failed = await self._reconcile_once(key, backoff)
            if not failed:
                backoff.reset()
            if delay is None:
                if not wakeup.is_set():
                    self._known.discard(key)
                    self._slow.discard(key)
                return
            if delay >= RESYNC and not failed:
                delay = max(delay, self._resync_interval(key[0]))
            try:
                async with asyncio.timeout(delay):
                    await wakeup.wait()
            except TimeoutError:
                continue

    def _resync_interval(self, namespace: str) -> float:
        """Return the seconds until a converged cluster is reconciled again. Every namespace gets an equal share."""
        counted = Counter(namespace for namespace, _ in self._tasks)
        return min(PACE * len(counted) * counted[namespace], _MAX_RESYNC)

    async def _reconcile_once(self, key: Key, backoff: Backoff) -> tuple[float | None, bool]:
        slow_slot = self._slow_slots if key in self._slow else contextlib.nullcontext()
        async with self._namespace_slots[key[0]], slow_slot, self._slots:
            start = time.monotonic()
            try:
                return await self._work(*key), False
            except LeaseLost:
                return MIN_BACKOFF, False  # either this task is about to be cancelled, or a late renewal succeeds
            except ApiError as error:
                wait = min(max(backoff.next(), error.retry_after or 0.0), MAX_BACKOFF)
                if error.namespace_terminating:
                    log.info("%s/%s: its namespace is being deleted", *key)
                    return wait, True
                self._metrics.reconcile_errors.inc()
                log.warning("%s/%s: %s; retrying in %.0f s", *key, error, wait)
                return wait, True
            except Exception:
                self._metrics.reconcile_errors.inc()
                wait = backoff.next()
                log.exception("%s/%s: reconciliation failed; retrying in %.0f s", *key, wait)
                return wait, True
            finally:
                took = time.monotonic() - start
                self._metrics.reconcile_seconds.observe(took)
                (self._slow.add if took > _SLOW_SECONDS else self._slow.discard)(key)
