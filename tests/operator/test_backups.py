"""The CronJob of ``spec.archive.backups`` on a real API server, with the operator's published permissions."""

from __future__ import annotations

import asyncio

import yaml
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.harness import apply_secret, new_harness
from support.servers.documents import blocks

from kingbus_operator.planning.observed import dig


def test_cron_job_follows_the_spec_and_restarts_no_pod(namespace: Namespace) -> None:
    backups = yaml.safe_load(blocks("docs/kubernetes.md", "## Backup", "yaml")[0])["spec"]["archive"]["backups"]

    async def scenario() -> None:
        body = with_field(minimal_cluster(), "spec.archive", {"url": "az://binlogs/orders"})
        async with new_harness(namespace, body=body) as it:

            async def change(value):
                patch = {"spec": {"archive": {"backups": value}}}
                await it.admin.merge_patch("BinlogCluster", namespace.name, "orders", patch)
                await it.settle()

            async def pods():
                return [dig(pod, "metadata", "uid") for pod in await it.admin.list("Pod", namespace.name)]

            await it.settle()
            before = await pods()
            await change(backups)
            assert (await it.condition("Degraded"))["reason"] == "BackupCredentialsSecretMissing"
            await apply_secret(it.admin, namespace.name, "orders-backup", **{"my.cnf": "[client]"})
            created = await it.get("CronJob", "orders-backup")
            await it.settle()
            assert (await it.condition("Degraded"))["status"] == "False"
            assert await it.get("CronJob", "orders-backup") == created
            assert dig(created, "spec", "schedule") == backups["schedule"]
            assert not [event for event in await it.events() if event.startswith("ChangedOnAdmission")]

            await change({"schedule": "0 25 * * *"})  # only the API server knows that there is no such hour
            assert "orders-backup" in str((await it.condition("Degraded"))["message"])
            assert (await it.condition("Ready"))["status"] == "True"

            await change(None)
            assert await it.admin.get("CronJob", namespace.name, "orders-backup") is None
            assert await pods() == before

    asyncio.run(scenario())
