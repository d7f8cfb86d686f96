"""Runs Helm against an API server that has no kubelet, and with it the Jobs of its hooks."""

import json
import shlex
import sys
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from kingbus_node.demo.waiting import wait_until
from support.kube.shell import KubeShell
from support.paths import ROOT

_TIMEOUT = 120


def run_helm(
    shell: KubeShell, arguments: str, operator_code: Path = ROOT / "operator", program: Path | str = "helm"
) -> list[str]:
    """Run Helm, and return the names of the Jobs that it has waited for. `operator_code` stands for their image."""
    names = []
    with ThreadPoolExecutor(1) as thread:
        helm = thread.submit(shell.run, f"{program} {arguments} --timeout {_TIMEOUT}s")

        def has_ended() -> bool:
            for job in json.loads(shell.run("kubectl get jobs -o json"))["items"]:
                if "helm.sh/hook" in job["metadata"].get("annotations", {}) and not job["status"]:
                    run_job(shell, job, operator_code)
                    _mark_complete(shell, job)
                    names.append(job["metadata"]["name"])
            return helm.done()

        wait_until(has_ended, 2 * _TIMEOUT, f"helm {arguments}", interval=0.2)
        helm.result()
    return names


def run_job(shell: KubeShell, job: dict[str, Any], operator_code: Path = ROOT / "operator") -> None:
    """Run a Job's program with the rights of its ServiceAccount, and as often as Kubernetes would try."""
    pod = job["spec"]["template"]["spec"]
    (container,) = pod["containers"]
    arguments = [word.replace("$$", "$") for word in container["args"]]
    command = shlex.join([sys.executable, *container["command"][1:], *arguments])
    shell.run(
        f"token=$(kubectl create token {pod['serviceAccountName']})\n"
        f"cp kubeconfig job.kubeconfig; export KUBECONFIG=$PWD/job.kubeconfig PYTHONPATH={operator_code}\n"
        'kubectl config set-credentials job --token="$token"; kubectl config set-context --current --user=job\n'
        + " || ".join([command] * (job["spec"]["backoffLimit"] + 1))
    )


def _mark_complete(shell: KubeShell, job: dict[str, Any]) -> None:
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    conditions = [{"type": kind, "status": "True"} for kind in ("SuccessCriteriaMet", "Complete")]
    patch = json.dumps({"status": {"succeeded": 1, "startTime": now, "completionTime": now, "conditions": conditions}})
    shell.run(f"kubectl patch job {job['metadata']['name']} --subresource=status --type=merge -p '{patch}'")
