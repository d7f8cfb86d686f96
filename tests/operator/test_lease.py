"""Leader election between operators: one holds the Lease at a time, and a standby takes over."""

import asyncio
from contextlib import AsyncExitStack
from dataclasses import dataclass

from support.kube.api import Namespace

from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig
from kingbus_operator.shell.lease import NAME, Lease


@dataclass(slots=True)
class Clock:
    now: float = 0.0

    def __call__(self) -> float:
        return self.now


def test_standby_takes_over_when_lease_expires(namespace: Namespace) -> None:
    async def scenario() -> None:
        clock = Clock()
        async with Api(namespace.plane.admin) as api:
            one, two = (Lease(api, namespace.name, name, monotonic=clock) for name in ("one", "two"))
            await one.attempt()
            await two.attempt()
            assert (one.held, two.held) == (True, False)
            clock.now += 9
            await one.attempt()
            await two.attempt()
            assert (one.held, two.held) == (True, False), "renewed in time"
            clock.now += 10.5
            await two.attempt()
            assert (one.held, two.held) == (False, False), "the silent one stops before the other begins"
            clock.now += 5
            await two.attempt()
            assert (one.held, two.held) == (False, True)
            await one.attempt()
            assert (one.held, two.held) == (False, True), "it does not come back"
            lease = await api.get("Lease", namespace.name, NAME)
            assert dig(lease, "spec", "holderIdentity") == "two"
            assert dig(lease, "spec", "leaseTransitions") == 1

    asyncio.run(scenario())


def test_one_of_many_concurrent_candidates_gets_lease(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with AsyncExitStack() as stack:
            apis = [await stack.enter_async_context(Api(namespace.plane.admin)) for _ in range(5)]
            leases = [Lease(api, namespace.name, f"operator-{number}") for number, api in enumerate(apis)]
            for _ in range(3):
                await asyncio.gather(*(lease.attempt() for lease in leases))
                assert sum(lease.held for lease in leases) == 1

    asyncio.run(scenario())


def test_lease_is_released_on_shutdown(namespace: Namespace) -> None:
    async def scenario() -> None:
        async with Api(namespace.plane.admin) as api:
            one, two = Lease(api, namespace.name, "one", period=0.05), Lease(api, namespace.name, "two")
            gained, lost = asyncio.Event(), asyncio.Event()

            async def stand_down() -> None:
                lost.set()

            task = asyncio.create_task(one.run(gained.set, stand_down))
            async with asyncio.timeout(60):
                await gained.wait()
            task.cancel()
            await asyncio.gather(task, return_exceptions=True)
            assert lost.is_set()
            await two.attempt()
            assert two.held, "without waiting"

    asyncio.run(scenario())
