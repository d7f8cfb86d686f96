"""``source.failover.autoFill`` on a real API server, with the operator's published permissions."""

import asyncio
from dataclasses import replace

import pytest
import yaml
from support.kube.api import minimal_cluster, with_field
from support.kube.harness import apply_secret, new_harness
from support.manual.documents import blocks

from kingbus_operator.kube.client import ApiError
from kingbus_operator.planning.observed import ServerView

SECTION = "docs/tasks/kubernetes-fill-servers.md", "## Run it"


def test_documented_settings_start_a_job_only_where_servers_are_verified(namespace, monkeypatch) -> None:
    source = yaml.safe_load(blocks(*SECTION, "yaml")[0])["spec"]["source"]
    empty = ServerView("mysql-2.mysql:3306", may_be_empty=True, unfinished=False)

    async def scenario() -> None:
        body = with_field(minimal_cluster(replicas=1), "spec.access.usersSecretRef", {"name": "orders-replicas"})
        async with new_harness(namespace, body=body) as it:
            poll = type(it.nodes).poll

            async def with_empty_server(nodes, target):
                return replace(await poll(nodes, target), servers=(empty,))

            async def change(fields):
                await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", {"spec": {"source": fields}})
                await it.settle()

            monkeypatch.setattr(type(it.nodes), "poll", with_empty_server)
            with pytest.raises(ApiError, match="certificates from a CA"):
                await change({"failover": source["failover"]})
            await apply_secret(it.admin, namespace.name, "mysql-ca", **{"ca.crt": "a certificate"})
            await change(source)
            problems = (await it.condition("Degraded"))["message"]
            assert ("Secret mysql does not exist" in problems, "has no key repl" in problems) == (True, True)
            assert (await it.condition("Filled"))["reason"] == "Filling"
            first = await it.get("Job", "orders-fill")

            await change({"failover": {"autoFill": {"toolImage": "corrected"}}})
            second = await it.get("Job", "orders-fill")
            assert second["metadata"]["uid"] != first["metadata"]["uid"]
            assert len([one for one in await it.events() if one.startswith("FillStarted")]) == 2

    asyncio.run(scenario())
