"""The resource passes on why the StatefulSet's pods are refused. tests/e2e does the same with a real quota."""

import asyncio

from support.kube.harness import new_harness

REFUSAL = 'create Pod orders-0 in StatefulSet orders failed error: pods "orders-0" is forbidden: exceeded quota: team'


def test_refusal_is_reported_until_the_pods_exist(namespace):
    async def scenario():
        async with new_harness(namespace, replicas=1) as it:
            await it.reconcile()
            metadata = (await it.get("StatefulSet", "orders"))["metadata"]
            involved = {"kind": "StatefulSet", **{key: metadata[key] for key in ("namespace", "name", "uid")}}
            event = {
                "apiVersion": "v1",
                "kind": "Event",
                "metadata": {"name": "refusal", "namespace": namespace.name},
                "involvedObject": involved,
                "reason": "FailedCreate",
                "message": REFUSAL,
                "lastTimestamp": metadata["creationTimestamp"],
            }
            await it.admin.create(event)
            await it.reconcile()
            degraded = await it.condition("Degraded")
            assert (degraded["reason"], degraded["message"]) == ("PodsRefused", REFUSAL)
            await it.settle()
            assert (await it.condition("Degraded"))["status"] == "False"

    asyncio.run(scenario())
