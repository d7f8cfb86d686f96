"""Runs the manifests of deploy/restore as pods."""

import json
import os
import re

import yaml
from support.paths import ROOT

from e2e.helpers import Sandbox, environment, items, kubectl, try_kubectl
from kingbus_operator.planning.observed import dig

MYSQL_IMAGE = os.environ.get("E2E_IMAGE_MYSQL", "mysql:8.4")


def manifest(name):
    """Read a manifest of deploy/restore, with the test's images."""
    text = (ROOT / "deploy" / "restore" / f"{name}.yaml").read_text()
    text = re.sub(r"image: kingbus:\S+", f"image: {environment('E2E_IMAGE')}", text)
    return yaml.safe_load(text.replace("mysql:8.4", MYSQL_IMAGE))


def restore(stage: Sandbox, port: int, until: str, option_file: str) -> None:
    """Run pod.yaml, edited for the server on this port and this target."""
    pod = manifest("pod")
    (container,) = pod["spec"]["containers"]
    edited = {"--into": f"{environment('E2E_ADDRESS')}:{port}", "--until": until}
    options = dict(item.split("=") for item in container["args"][1:]) | edited
    container["args"][1:] = map("=".join, options.items())
    stage.secret("orders-restore", **{"my.cnf": option_file})
    settings = dig(stage.get("configmap", "orders-config"), "data", "kingbus.yaml")
    kubectl("create", "configmap", "orders-restore", "-n", stage.namespace, f"--from-literal=kingbus.yaml={settings}")
    kubectl("apply", "-n", stage.namespace, "-f", "-", text=json.dumps(pod))
    ends = {"Succeeded", "Failed"}
    phase = stage.wait(lambda: {dig(stage.get("pod", "orders-restore"), "status", "phase")} & ends, "the restore")
    assert phase == {"Succeeded"}, _logs(stage, "orders-restore")


def start_drill(stage: Sandbox, query: str) -> None:
    """Apply drill.yaml with this query, and start one job of it."""
    cron = manifest("drill")
    cron["spec"]["suspend"] = True
    (drill,) = cron["spec"]["jobTemplate"]["spec"]["template"]["spec"]["containers"]
    drill["env"] = [{"name": "QUERY", "value": query}]
    kubectl("apply", "-n", stage.namespace, "-f", "-", text=json.dumps(cron))
    kubectl("create", "job", "-n", stage.namespace, "drill", "--from=cronjob/orders-drill")


def job_output(stage: Sandbox, job: str, container: str) -> str:
    """Wait for a job to end, assert that it succeeded at the first try, and return a container's log."""

    def outcome():
        status = stage.get("job", job).get("status", {})
        return {key for key in ("succeeded", "failed") if status.get(key)}

    ended = stage.wait(outcome, f"job {job} to end")
    pods = [str(dig(pod, "metadata", "name")) for pod in items("pods", stage.namespace, f"job-name={job}")]
    assert ended == {"succeeded"}, "".join(_logs(stage, pod) for pod in pods)
    return stage.log(pods[0], "-c", container)


def _logs(stage: Sandbox, pod: str) -> str:
    return try_kubectl("logs", pod, "-n", stage.namespace, "--all-containers", "--prefix")
