"""`make bench-operator`: one deployed operator with many clusters on a real API server.

Measures the time to create all clusters, and the operator's CPU and memory when idle. Controllers and kubelets are
simulated here. Nodes are fakes inside the operator's process, so the figures leave out the cost of TLS to them.
"""

import argparse
import asyncio
import os
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Self
from unittest.mock import patch

from bench.figures import figure
from support.kube.api import install_crd, minimal_cluster, with_field
from support.kube.binaries import ensure
from support.kube.control_plane import control_plane, kubeconfig
from support.kube.fake_controllers import FakeNodes, kubelet, statefulset_controller
from support.kube.harness import apply_secret
from support.kube.operator_account import NAMESPACE, operator_account

from kingbus_node.demo.ports import ReservedPort
from kingbus_operator.api import KIND
from kingbus_operator.kube.client import Api, ApiError
from kingbus_operator.kube.nodes import Target
from kingbus_operator.main import main
from kingbus_operator.planning.observed import dig

_PER_NAMESPACE = 10
"""Clusters per namespace."""
_TIMEOUT = 1800.0
_TICKS = os.sysconf("SC_CLK_TCK")


class FakeFleet:
    """A replacement for `HttpNodes` that fakes the nodes of all clusters. Each starts on its first request."""

    def __init__(self) -> None:
        self._clusters: defaultdict[str, FakeNodes] = defaultdict(FakeNodes)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        pass

    def __getattr__(self, method: str) -> Callable[..., Awaitable[object]]:
        async def call(target: Target, *arguments: object) -> object:
            pod, _, cluster = target.host.partition(".")
            nodes = self._clusters[cluster]
            nodes.start(pod, pod)
            nodes.rafts.step()
            response: object = await getattr(nodes, method)(target, *arguments)
            return response

        return call


async def _gather(tasks: Iterable[Awaitable[object]]) -> None:
    limit = asyncio.Semaphore(16)

    async def limited(task: Awaitable[object]) -> None:
        async with limit:
            await task

    await asyncio.gather(*map(limited, tasks))


async def _create_clusters(api: Api, namespaces: dict[str, str]) -> None:
    """Create the clusters. `namespaces` maps their names to their namespaces."""

    async def create(name: str, namespace: str) -> None:
        await apply_secret(api, namespace, "orders-source", username="repl", password="pw")
        await apply_secret(api, namespace, "orders-replicas", replica="pw")
        await api.create(with_field(minimal_cluster(name, replicas=1), "metadata.namespace", namespace))

    names = sorted(set(namespaces.values()))
    await _gather(api.create({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": name}}) for name in names)
    await _gather(create(*item) for item in namespaces.items())


async def _run_controllers(api: Api, namespaces: dict[str, str]) -> None:
    """Run one round of all controllers and kubelets."""

    async def step(name: str, namespace: str) -> None:
        try:
            await statefulset_controller(api, namespace, name)
            await kubelet(api, namespace, name, FakeNodes())
        except ApiError as error:
            if not error.conflict:
                raise

    await _gather(step(*item) for item in namespaces.items())


async def _wait_phases(
    api: Api, phases: set[str], namespaces: dict[str, str], between: Callable[[dict[str, str]], Awaitable[object]]
) -> float:
    """Return the seconds until all clusters are in one of `phases`. Each poll calls `between` with the others."""
    start = time.monotonic()
    while True:
        found = {
            str(dig(body, "metadata", "name")): dig(body, "status", "phase") for body in await api.list(KIND, None)
        }
        missing = {name: namespaces[name] for name, phase in found.items() if phase not in phases}
        if not missing:
            return time.monotonic() - start
        if time.monotonic() - start > _TIMEOUT:
            raise TimeoutError(f"{len(missing)} clusters are not {' or '.join(sorted(phases))} after {_TIMEOUT:.0f} s")
        print(f"{time.monotonic() - start:.0f} s: {dict(Counter(found.values()))}", flush=True)
        await between(missing)


def _usage(pid: int) -> tuple[float, int]:
    """Return a process's CPU seconds and resident MiB."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
    return (int(fields[11]) + int(fields[12])) / _TICKS, int(fields[21]) * os.sysconf("SC_PAGE_SIZE") >> 20


async def _measure(directory: Path, clusters: int, idle: float) -> None:
    with control_plane(ensure(), directory) as plane:
        await install_crd(plane.admin)
        (directory / "kubeconfig").write_text(kubeconfig(await operator_account(plane)))
        namespaces = {f"c{number}": f"team-{number // _PER_NAMESPACE}" for number in range(clusters)}
        async with Api(plane.admin) as api:
            await _create_clusters(api, namespaces)
            port = ReservedPort()
            options = f"run --image kingbus:1 --identity one --namespace {NAMESPACE} --port {port.number}"
            command = [sys.executable, "-m", "bench.many_clusters", "--operator", *options.split()]
            with (directory / "operator.log").open("wb") as log:
                environment = {**os.environ, "KUBECONFIG": str(directory / "kubeconfig")}
                operator = subprocess.Popen(command, stdout=log, stderr=log, env=environment)
            try:
                seconds = await _wait_phases(
                    api, {"Pending", "Progressing", "Running"}, namespaces, lambda _: asyncio.sleep(1)
                )
                cpu, _ = _usage(operator.pid)
                figure(
                    "made from cold", f"{clusters} clusters, {cpu:.0f} s of a core", seconds, 60, "s", at_least=False
                )
                await _wait_phases(api, {"Running"}, namespaces, lambda missing: _run_controllers(api, missing))
                await asyncio.sleep(idle)
                before, earlier = _usage(operator.pid)
                await asyncio.sleep(idle)
                after, resident = _usage(operator.pid)
                figure("idle", f"{clusters} clusters", 100 * (after - before) / idle, 2, "% of a core", at_least=False)
                figure("memory", f"{earlier} MiB {idle:.0f} s before", resident, 256, "MiB", at_least=False)
            finally:
                operator.terminate()
                operator.wait(60)
                print((directory / "operator.log").read_text()[-2000:])


if __name__ == "__main__":
    if sys.argv[1:2] == ["--operator"]:
        with patch("kingbus_operator.shell.run.HttpNodes", FakeFleet):
            main(sys.argv[2:])
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--clusters", type=int, default=200)
    parser.add_argument("--calm", type=float, default=60, help="seconds; measured is the second half of twice as many")
    args = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(_measure(Path(directory), args.clusters, args.calm))
