"""Assembles the operator and runs it."""

import asyncio
import signal
import threading
from collections.abc import Sequence

from kingbus_operator.kube.client import Api, login
from kingbus_operator.kube.nodes import HttpNodes
from kingbus_operator.shell.health import HealthServer
from kingbus_operator.shell.lease import Lease
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.queue import Queue
from kingbus_operator.shell.reconcile import Reconciler, Settings
from kingbus_operator.shell.relist import relist
from kingbus_operator.shell.watch import watch


async def run(settings: Settings, lease_namespace: str, namespaces: Sequence[str], port: int) -> None:
    """Watch `namespaces`, or else all, until SIGTERM or SIGINT. `port` is for the probes. Raises LoginError."""
    configuration = await login()
    stop = asyncio.Event()
    for number in (signal.SIGTERM, signal.SIGINT):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    watching = threading.Event()  # kopf sets it from its own thread
    metrics = Metrics()
    async with Api(configuration) as api, HttpNodes() as nodes:
        lease = Lease(api, lease_namespace, settings.instance)
        reconciler = Reconciler(api, nodes, settings, metrics, lambda: lease.held, api.now)
        queue = Queue(reconciler.reconcile, metrics)

        def gained() -> None:
            metrics.leading.set(1)
            reconciler.activate()
            queue.resume()

        async def lost() -> None:
            metrics.leading.set(0)
            await queue.pause()
            metrics.reset_clusters()

        tasks = {
            asyncio.create_task(lease.run(gained, lost), name="lease"),
            asyncio.create_task(watch(queue, configuration, namespaces, watching), name="watches"),
            asyncio.create_task(relist(api, namespaces, queue, reconciler, metrics), name="relist"),
        }

        def failure() -> str | None:
            ended = [task.get_name() for task in tasks if task.done()]
            return f"tasks have stopped: {', '.join(ended)}" if ended else None

        async with HealthServer(metrics, failure, watching.is_set).serve(port):
            try:
                await stop.wait()
            finally:
                for task in tasks:
                    task.cancel()
                await asyncio.gather(*tasks, return_exceptions=True)
