"""The CronJob of ``spec.archive.backups`` on a real API server, with the operator's published permissions."""

import asyncio
from datetime import timedelta
from pathlib import Path

import yaml
from support.kube.api import Namespace, minimal_cluster, with_field
from support.kube.harness import apply_secret, new_harness
from support.kube.shell import KubeShell
from support.manual.documents import blocks

from kingbus_operator.kube.resources import path
from kingbus_operator.planning.observed import dig

SECTION = "docs/tasks/kubernetes-archive-and-backups.md", "### Schedule backups"


async def start_job(it, name, pod_status):
    """Do what the controllers and the kubelet would: give the CronJob an active job, and that a pod."""
    namespace, cron_job = it.namespace.name, await it.get("CronJob", "orders-backup")
    owner = {"apiVersion": "batch/v1", "kind": "CronJob", "name": "orders-backup", "uid": cron_job["metadata"]["uid"]}
    metadata = {"name": name, "namespace": namespace}
    spec = dig(cron_job, "spec", "jobTemplate", "spec")
    job = await it.admin.create(
        {"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata | {"ownerReferences": [owner]}, "spec": spec}
    )
    template = job["spec"]["template"]
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": template["metadata"] | metadata, "spec": template["spec"]}
    await it.admin.create(pod)
    active = [*cron_job["status"].get("active", []), {"name": name, "uid": job["metadata"]["uid"]}]
    for kind, target, status in (("Pod", name, pod_status), ("CronJob", "orders-backup", {"active": active})):
        where = path(kind, namespace, target, "status")
        await it.admin._call("PATCH", where, {}, {"status": status}, "application/merge-patch+json")


def test_cron_job_follows_the_spec_and_restarts_no_pod(namespace: Namespace, tmp_path: Path) -> None:
    backups = yaml.safe_load(blocks(*SECTION, "yaml")[0])["spec"]["archive"]["backups"]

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
            shell = KubeShell(namespace.plane, tmp_path, namespace.name)
            shell.follow(*SECTION, 1)

            await change({"schedule": "0 25 * * *"})  # only the API server knows that there is no such hour
            assert "orders-backup" in str((await it.condition("Degraded"))["message"])
            assert (await it.condition("Ready"))["status"] == "True"

            await change(None)
            assert await it.admin.get("CronJob", namespace.name, "orders-backup") is None
            assert await pods() == before

    asyncio.run(scenario())


def test_job_that_cannot_start_is_deleted_and_a_long_one_is_not(namespace: Namespace) -> None:
    backups = {"schedule": "@daily", "credentialsSecretRef": {"name": "orders-backup"}}
    body = with_field(minimal_cluster(replicas=1), "spec.archive", {"url": "az://binlogs/orders", "backups": backups})

    async def scenario() -> None:
        async with new_harness(namespace, body=body) as it:
            await it.settle()
            waiting = {"name": "kingbus", "image": "x", "imageID": "", "ready": False, "restartCount": 0}
            waiting["state"] = {"waiting": {"reason": "ImagePullBackOff"}}
            await start_job(it, "stuck", {"phase": "Pending", "containerStatuses": [waiting]})
            await start_job(it, "long", {"phase": "Running"})
            await it.reconcile()
            assert len(await it.admin.list("Job", namespace.name)) == 2
            it.now += timedelta(hours=2)
            await it.reconcile()
            assert [dig(job, "metadata", "name") for job in await it.admin.list("Job", namespace.name)] == ["long"]
            (deleted,) = [event for event in await it.events() if event.startswith("BackupJobDeleted")]
            assert "ImagePullBackOff" in deleted

    asyncio.run(scenario())
