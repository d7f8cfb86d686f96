"""The work queue: one reconcile at a time for each cluster, retries after failures, and no work on a standby."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from kingbus_operator.kube.client import ApiError
from kingbus_operator.shell import queue as module
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.queue import Queue
from kingbus_operator.shell.reconcile import LeaseLost

_DEADLINE = 60.0


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    async def main() -> None:
        async with asyncio.timeout(_DEADLINE):
            await scenario()

    asyncio.run(main())


def test_adds_during_reconcile_coalesce_into_one_more_run() -> None:
    async def scenario() -> None:
        rounds: list[str] = []
        started, resume = asyncio.Event(), asyncio.Event()

        async def work(namespace: str, name: str) -> float | None:
            rounds.append(f"{namespace}/{name}")
            started.set()
            await resume.wait()
            return 1000.0

        queue = Queue(work, Metrics())
        queue.resume()
        queue.add("a", "b")
        await started.wait()
        for _ in range(10):
            queue.add("a", "b")
        assert rounds == ["a/b"], "never twice at once"
        started.clear()
        resume.set()
        await started.wait()
        await queue.pause()
        assert rounds == ["a/b", "a/b"], "and not ten times"

    run(scenario)


def test_standby_queues_work_until_resumed() -> None:
    async def scenario() -> None:
        rounds: list[str] = []
        worked = asyncio.Event()

        async def work(namespace: str, name: str) -> float | None:
            del namespace
            rounds.append(name)
            if len(rounds) == 2:
                worked.set()
            return 1000.0

        queue = Queue(work, Metrics())
        queue.add("a", "one")
        queue.add("a", "two")
        await asyncio.sleep(0)
        assert rounds == []
        queue.resume()
        await worked.wait()
        await queue.pause()
        assert sorted(rounds) == ["one", "two"]

    run(scenario)


@pytest.mark.parametrize(
    "error", [ApiError(0, "", "away"), ApiError(503, "", "busy"), RuntimeError("a mistake of ours")]
)
def test_failure_is_retried_and_does_not_block_other_clusters(
    error: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MIN_BACKOFF", 0.001)

    async def scenario() -> None:
        failures = 3
        done, other = asyncio.Event(), asyncio.Event()

        async def work(namespace: str, name: str) -> float | None:
            nonlocal failures
            del namespace
            if name == "other":
                other.set()
                return 1000.0
            if failures:
                failures -= 1
                raise error
            done.set()
            return 1000.0

        metrics = Metrics()
        queue = Queue(work, metrics)
        queue.resume()
        queue.add("a", "failing")
        queue.add("a", "other")
        await done.wait()
        await other.wait()
        await queue.pause()
        assert b"kingbus_operator_reconcile_errors_total 3.0" in metrics.exposition()

    run(scenario)


def test_hanging_namespace_does_not_block_other_namespaces() -> None:
    async def scenario() -> None:
        hanging: set[str] = set()
        done = asyncio.Event()

        async def work(namespace: str, name: str) -> float | None:
            if namespace == "honest":
                done.set()
                return None
            hanging.add(name)
            await asyncio.Event().wait()
            return None

        queue = Queue(work, Metrics())
        queue.resume()
        for number in range(100):
            queue.add("mallory", str(number))
        while not hanging:
            await asyncio.sleep(0)
        queue.add("honest", "orders")
        await done.wait()
        assert len(hanging) == module.WORKERS_PER_NAMESPACE
        await queue.pause()

    run(scenario)


def test_deleted_cluster_is_reconciled_when_added_again() -> None:
    async def scenario() -> None:
        rounds = 0
        again = asyncio.Event()

        async def work(namespace: str, name: str) -> float | None:
            nonlocal rounds
            del namespace, name
            rounds += 1
            if rounds == 2:
                again.set()
            return None

        queue = Queue(work, Metrics())
        queue.resume()
        queue.add("a", "b")
        while rounds == 0:
            await asyncio.sleep(0)
        queue.add("a", "b")
        await again.wait()
        await queue.pause()

    run(scenario)


def test_metrics_count_clusters_by_phase() -> None:
    metrics = Metrics()
    metrics.set_phase("a", "one", "Running")
    metrics.set_phase("a", "two", "Running")
    metrics.set_phase("a", "two", "Degraded")
    text = metrics.exposition().decode()
    assert 'kingbus_operator_clusters{phase="Running"} 1.0' in text
    assert 'kingbus_operator_clusters{phase="Degraded"} 1.0' in text
    metrics.reset_clusters()
    assert 'kingbus_operator_clusters{phase="Running"} 0.0' in metrics.exposition().decode()


def test_terminating_namespace_is_not_counted_as_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MIN_BACKOFF", 0.001)
    message = (
        'services "orders" is forbidden: unable to create new content in namespace a because it is being terminated'
    )

    async def scenario() -> None:
        gone = asyncio.Event()
        answers: list[Exception | None] = [ApiError(403, "Forbidden", message), None]

        async def work(namespace: str, name: str) -> float | None:
            del namespace, name
            answer = answers.pop(0)
            if answer is not None:
                raise answer
            gone.set()
            return None

        metrics = Metrics()
        queue = Queue(work, metrics)
        queue.resume()
        queue.add("a", "orders")
        await gone.wait()
        await queue.pause()
        assert b"kingbus_operator_reconcile_errors_total 0.0" in metrics.exposition()

    run(scenario)


def test_reconcile_aborted_by_lease_loss_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """A slow Lease renewal aborts reconciles. If it then succeeds, the queue is never paused and resumed."""
    monkeypatch.setattr(module, "MIN_BACKOFF", 0.01)

    async def scenario() -> None:
        rounds = 0
        again = asyncio.Event()

        async def work(namespace: str, name: str) -> float | None:
            del namespace, name
            nonlocal rounds
            rounds += 1
            if rounds == 1:
                raise LeaseLost
            again.set()
            return None

        queue = Queue(work, Metrics())
        queue.resume()
        queue.add("a", "b")
        async with asyncio.timeout(30):
            await again.wait()
        await queue.pause()

    run(scenario)


def test_retries_survive_infinite_retry_after(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MIN_BACKOFF", 0.001)
    monkeypatch.setattr(module, "MAX_BACKOFF", 0.001)

    async def scenario() -> None:
        rounds = 0
        done = asyncio.Event()

        async def work(_namespace: str, _name: str) -> float | None:
            nonlocal rounds
            rounds += 1
            if rounds <= 3:
                raise ApiError(429, "TooManyRequests", "later", retry_after=float("inf"))
            done.set()
            return None

        queue = Queue(work, Metrics())
        queue.resume()
        queue.add("a", "b")
        await done.wait()
        await queue.pause()

    run(scenario)


def test_periodic_resyncs_are_paced_but_changes_are_not(monkeypatch: pytest.MonkeyPatch) -> None:
    """A resync costs the same when nothing has changed, so hundreds of idle clusters would keep the operator busy."""
    monkeypatch.setattr(module, "PACE", 1000.0)

    async def scenario() -> None:
        rounds: list[str] = []
        worked: asyncio.Queue[str] = asyncio.Queue()

        async def work(namespace: str, name: str) -> float | None:
            del namespace
            rounds.append(name)
            worked.put_nowait(name)
            return 0.0

        monkeypatch.setattr(module, "RESYNC", 0.0)
        queue = Queue(work, Metrics())
        queue.resume()
        for name in ("one", "two"):
            queue.ensure("a", name)
            assert await worked.get() == name
        queue.ensure("a", "one")
        queue.add("a", "two")
        assert await worked.get() == "two", "what may have changed does not wait"
        await queue.pause()
        assert rounds == ["one", "two", "two"]

    run(scenario)
