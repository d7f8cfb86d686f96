"""The watches stop their own tasks and no others, such as the one that releases the Lease."""

import asyncio
import os
import subprocess
import sys
import threading

from support.kube.api import minimal_cluster
from support.kube.control_plane import kubeconfig
from support.paths import ROOT

from kingbus_operator.kube.client import login
from kingbus_operator.shell.metrics import Metrics
from kingbus_operator.shell.queue import Queue
from kingbus_operator.shell.watch import watch


def test_watches_end_without_cancelling_other_tasks(namespace, tmp_path):
    namespace.post(minimal_cluster())
    file = tmp_path / "kubeconfig"
    file.write_text(kubeconfig(namespace.plane.admin))
    # In a process of its own: kopf's connections can outlast the loop, and their warnings would fail a later test.
    environment = {**os.environ, "KUBECONFIG": str(file), "PYTHONPATH": str(ROOT / "tests")}
    left = subprocess.check_output([sys.executable, __file__, namespace.name], env=environment, text=True, timeout=180)
    assert set(left.splitlines()) == {"release", f"reconcile {namespace.name}/orders"}


async def print_tasks_after_watches(namespace):
    reconciling = asyncio.Event()

    async def reconcile(_namespace, _name):
        reconciling.set()
        await asyncio.Event().wait()

    queue = Queue(reconcile, Metrics())
    queue.resume()
    watches = asyncio.create_task(watch(queue, await login(), [namespace], threading.Event()))
    await asyncio.wait_for(reconciling.wait(), 90)
    release = asyncio.create_task(asyncio.Event().wait(), name="release")
    watches.cancel()
    await asyncio.wait([watches], timeout=90)
    await asyncio.get_running_loop().shutdown_default_executor()  # waits for the end of kopf's thread
    for task in asyncio.all_tasks() - {asyncio.current_task()}:
        print(task.get_name())
    release.cancel()
    await queue.pause()


if __name__ == "__main__":
    asyncio.run(print_tasks_after_watches(*sys.argv[1:]))
