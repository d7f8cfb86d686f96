"""Runs ``source restore-accounts``. A release of the chart kingbus-mysql also gets back root and its other accounts."""

from collections.abc import Callable
from typing import Final

from kingbus_node.cli.kubectl.arguments import parse
from kingbus_node.cli.kubectl.cluster import Cluster, print_error
from kingbus_node.jobs.cluster_files.kubectl import Kubectl
lazy from kingbus_node.dbserver.standby_accounts import STANDBY_HOST

_ROOT_HOSTS: Final = ("%", "localhost")  # fills and backups use the first, the probe and the preStop hook the second
_KEEP_JOB: Final = 86400  # seconds after its end


def run_restore_accounts(kubectl: Kubectl, cluster: Cluster, words: list[str], run_here: Callable[[], int]) -> int:
    """Run the command, which `run_here` takes from `words`, and return its exit code. Raises KubectlError."""
    typed = parse(words).values
    if cluster.is_database_chart and "defaults_file" not in typed:  # the login is root's, from its Secret
        words += [f"--login-host={host}" for host in _root_hosts(cluster)]
    repeats_job = cluster.is_database_chart and not typed.get("dry_run")
    if repeats_job:
        print_error("After the repair, a Job creates the accounts of the chart's values again.")
    code = run_here()
    if repeats_job and code == 0:
        _repeat_application_job(kubectl, cluster.name)
    return code


def _root_hosts(cluster: Cluster) -> tuple[str, ...]:
    """Return the host parts of the chart's root. In a database that has moved here, the others are the old source's."""
    conditions = cluster.resource["status"].get("conditions", ())
    has_moved = any(one["type"] == "Standby" and one["reason"] != "OwnSource" for one in conditions)
    return (STANDBY_HOST,) if has_moved else _ROOT_HOSTS


def _repeat_application_job(kubectl: Kubectl, release: str) -> None:
    """Start a copy of the Job that creates the application's accounts. The Job itself belongs to Helm."""
    selector = f"--selector=app.kubernetes.io/name=kingbus-mysql,app.kubernetes.io/instance={release}"
    jobs = [job for job in kubectl.get("jobs", selector)["items"] if "-application-" in job["metadata"]["name"]]
    if not jobs:
        print_error(f"{release} has no Job for its accounts. If its values name any, upgrade the release to create it.")
        return
    spec = max(jobs, key=lambda job: job["metadata"]["creationTimestamp"])["spec"]
    generated = {"controller-uid", "job-name"}  # by the API server, with and without a prefix
    labels = spec["template"]["metadata"]["labels"]
    kept = {name: value for name, value in labels.items() if name.rpartition("/")[2] not in generated}
    spec["template"]["metadata"]["labels"] = kept
    del spec["selector"]
    copy = {
        "apiVersion": "batch/v1",
        "kind": "Job",
        "metadata": {"generateName": f"{release}-accounts-"},
        "spec": spec | {"ttlSecondsAfterFinished": _KEEP_JOB},
    }
    name = kubectl.document("create", "--filename=-", body=copy)["metadata"]["name"]
    print_error(f"Started the Job {name}, which creates the application's accounts once the source takes writes.")
