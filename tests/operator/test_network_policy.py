"""The manual's ``spec.networkPolicy`` on a real API server, with the operator's published permissions."""

import asyncio

import yaml
from support.kube.api import Namespace, minimal_cluster
from support.kube.harness import new_harness
from support.manual.documents import blocks

from kingbus_operator.planning.observed import dig


def test_network_policy_follows_the_spec_and_restarts_no_pod(namespace: Namespace) -> None:
    (text,) = blocks("docs/reference/kubernetes.md", "## Network policy", "yaml")
    restricted = yaml.safe_load(text)["spec"]["networkPolicy"]

    async def scenario() -> None:
        async with new_harness(namespace, body=minimal_cluster(replicas=1)) as it:

            async def policy_after(value):
                await it.admin.merge_patch(
                    "BinlogCluster", namespace.name, "orders", {"spec": {"networkPolicy": value}}
                )
                await it.settle()
                assert (await it.condition("Degraded"))["status"] == "False"
                return await it.admin.get("NetworkPolicy", namespace.name, "orders")

            await it.settle()
            policy, pod = await it.get("NetworkPolicy", "orders"), await it.get("Pod", "orders-0")
            narrowed = await policy_after(restricted | {"ambient": True})
            assert dig(narrowed, "spec", "ingress", 1, "from")[2:] == restricted["from"]
            assert (await policy_after(None))["spec"] == policy["spec"]
            assert "from" not in dig(policy, "spec", "ingress", 1)
            for name, selector, is_closed in (
                ("others", {"matchExpressions": [{"key": "app", "operator": "Exists"}]}, False),
                ("default-deny", {}, True),
            ):
                metadata = {"name": name, "namespace": namespace.name}
                await it.admin.create(policy | {"metadata": metadata, "spec": {"podSelector": selector}})
                assert all("from" in rule for rule in dig(await policy_after(None), "spec", "ingress")) is is_closed
            assert (await policy_after({"mode": "Open"}))["spec"] == policy["spec"]
            assert await policy_after({"mode": "Disabled"}) is None

            own = await it.admin.create(policy | {"metadata": {"name": "orders", "namespace": namespace.name}})
            assert await policy_after({"mode": "Disabled"}) == own
            assert dig(await it.get("Pod", "orders-0"), "metadata", "uid") == dig(pod, "metadata", "uid")

    asyncio.run(scenario())
