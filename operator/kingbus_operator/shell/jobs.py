"""Reads a cluster's Jobs: the one that fills a server, and the unfinished ones of its backup CronJob."""

from datetime import datetime

from kingbus_operator.api.types import Json
from kingbus_operator.kube.client import Api
from kingbus_operator.planning.actions import DeleteBackupJob
from kingbus_operator.planning.backup_jobs import stall_reason
from kingbus_operator.planning.observed import JobView, dig, dig_list

_JOB_LABEL = "batch.kubernetes.io/controller-uid"


async def read_job(api: Api, namespace: str, name: str) -> JobView | None:
    """Return a Job with its pods, if it exists. Raises ApiError."""
    if (job := await api.get("Job", namespace, name)) is None:
        return None
    return JobView(job, await api.list("Pod", namespace, {_JOB_LABEL: str(dig(job, "metadata", "uid"))}))


async def stalled_backup_jobs(api: Api, namespace: str, cron_job: Json, now: datetime) -> list[DeleteBackupJob]:
    """Return the deletions of the jobs that block `cron_job` without running. Raises ApiError."""
    found = []
    for reference in dig_list(cron_job, "status", "active"):
        name = str(dig(reference, "name"))
        uid = str(dig(reference, "uid"))
        # Pods first: one that is gone by now has been counted in the job's status.
        pods = await api.list("Pod", namespace, {_JOB_LABEL: uid})
        job = await api.get("Job", namespace, name)
        if job is None or dig(job, "metadata", "ownerReferences", 0, "uid") != dig(cron_job, "metadata", "uid"):
            continue
        if reason := stall_reason(job, pods, now):
            found.append(DeleteBackupJob(name, uid, reason))
    return found
