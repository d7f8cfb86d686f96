"""The watches stop their own tasks and no others, such as the one that releases the Lease."""

from __future__ import annotations

import asyncio

import pytest
from support.kube.api import minimal_cluster

from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.queue import Queue
from kingbus_operator.shell.watch import watch


@pytest.mark.parametrize("is_cancelled", [True, False])
def test_watches_end_without_cancelling_other_tasks(namespace, is_cancelled):
    namespace.post(minimal_cluster())

    async def scenario():
        stop, reconciling = asyncio.Event(), asyncio.Event()

        async def reconcile(_namespace, _name):
            reconciling.set()
            await asyncio.Event().wait()

        queue = Queue(reconcile, Metrics())
        queue.resume()
        watches = asyncio.create_task(watch(queue, namespace.plane.admin, [namespace.name], asyncio.Event(), stop))
        await asyncio.wait_for(reconciling.wait(), 90)
        release = asyncio.create_task(asyncio.Event().wait(), name="release")
        stop.set()
        if is_cancelled:
            watches.cancel()
        await asyncio.wait([watches], timeout=90)
        left = {task.get_name() for task in asyncio.all_tasks() - {asyncio.current_task()}}
        await queue.pause()
        assert left == {release.get_name(), f"reconcile {namespace.name}/orders"}

    asyncio.run(scenario())
