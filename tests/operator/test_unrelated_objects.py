"""Objects of other applications do not increase the operator's memory use."""

import asyncio
from pathlib import Path

import pytest
from kubernetes.aio.client import Configuration
from support.kube.api import Namespace, minimal_cluster
from support.kube.deployed_operator import operator_container, run_operator

from kingbus_node.demo.waiting import wait_until
from kingbus_operator.api.quantity import quantity
from kingbus_operator.api.types import Json
from kingbus_operator.kube import client
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.observed import dig


@pytest.mark.long
def test_unrelated_services_do_not_inflate_operator_memory(
    account: Configuration, namespace: Namespace, tmp_path: Path
) -> None:
    """200 large Services are as big as 10,000 typical ones, and faster to create."""
    metadata: Json = {"namespace": namespace.name, "annotations": {"notes": "x" * 240_000}}
    service: Json = {"apiVersion": "v1", "kind": "Service", "spec": {"clusterIP": "None"}}

    async def make(api: Api) -> None:
        for number in range(200):
            await api.create({**service, "metadata": {**metadata, "name": f"web-{number}"}})

    namespace.run(make)
    namespace.post(minimal_cluster())
    with run_operator(account, tmp_path / "operator") as operator:
        made, read_log = (lambda: namespace.get("StatefulSet", "orders")), operator.log.read_text
        wait_until(made, 90, "the StatefulSet", interval=0.2, found=read_log)
        status = Path(f"/proc/{operator.process.pid}/status").read_text()
    limit = quantity(str(dig(operator_container(), "resources", "limits", "memory")))
    assert int(status.partition("VmHWM:")[2].split()[0]) * 1024 < limit / 2


def test_list_is_paginated_and_filtered_by_prefix(namespace: Namespace, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(client, "_PAGE_SIZE", "2")

    async def scenario(api: Api) -> list[list[object]]:
        names = ["ours-0", "ours-1", "theirs-0", "theirs-1", "ours-2"]
        for name in names:
            await api.create({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": where}})
        lists = await asyncio.gather(api.list("ConfigMap", where), api.list("ConfigMap", where, prefix="ours-"))
        return [[dig(body, "metadata", "name") for body in found] for found in lists]

    where = namespace.name
    everything, ours = namespace.run(scenario)
    assert everything == ["ours-0", "ours-1", "ours-2", "theirs-0", "theirs-1"]
    assert ours == ["ours-0", "ours-1", "ours-2"]
