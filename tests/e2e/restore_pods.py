"""Runs the manifests of deploy/restore as pods."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import yaml
from support.paths import ROOT

from e2e.helpers import Sandbox, environment, items, kubectl, try_kubectl
from kingbus_operator.planning.observed import dig

# What the entrypoint of the official image does with MYSQL_ALLOW_EMPTY_PASSWORD, reduced to what the drill needs.
ENTRYPOINT = """
test "$MYSQL_ALLOW_EMPTY_PASSWORD"
server="mysqld --no-defaults --basedir=/opt/mysql --datadir=/var/lib/mysql --secure-file-priv=NULL"
server="$server --performance-schema=OFF --innodb-use-native-aio=OFF"
$server "$@" --initialize-insecure
exec $server "$@"
"""


def manifest(name):
    """Read a manifest of deploy/restore."""
    return yaml.safe_load((ROOT / "deploy" / "restore" / f"{name}.yaml").read_text())


def run_restore_pod(stage: Sandbox, until: str) -> None:
    """Apply pod.yaml with the test's image and this restore target."""
    pod = manifest("pod")
    (container,) = pod["spec"]["containers"]
    container["image"] = environment("E2E_IMAGE")
    container["args"] = [f"--until={until}" if item.startswith("--until=") else item for item in container["args"]]
    kubectl("apply", "-n", stage.namespace, "-f", "-", text=json.dumps(pod))


def store_backup(stage: Sandbox, dump: str) -> None:
    """Create the claim that the drill reads, with the dump on it."""
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    _claim(stage, "orders-backup", spec)
    pod = manifest("pod")
    pod["metadata"]["name"] = "backup"
    (container,) = pod["spec"]["containers"]
    del container["args"], container["readinessProbe"]
    container["image"] = environment("E2E_IMAGE")
    container["volumeMounts"] = [{"name": "backup", "mountPath": "/backup"}]
    pod["spec"]["volumes"] = [{"name": "backup", "persistentVolumeClaim": {"claimName": "orders-backup"}}]
    container["command"] = ["sleep", "infinity"]
    pod["spec"]["terminationGracePeriodSeconds"] = 1
    kubectl("apply", "-n", stage.namespace, "-f", "-", text=json.dumps(pod))
    kubectl("wait", "-n", stage.namespace, "--for=condition=Ready", "--timeout=170s", "pod/backup")
    kubectl("exec", "-i", "-n", stage.namespace, "backup", "--", "sh", "-c", "cat > /backup/backup.sql", text=dump)
    kubectl("delete", "pod", "-n", stage.namespace, "backup")


@contextmanager
def drill(stage: Sandbox, query: str) -> Iterator[None]:
    """Apply drill.yaml with these images and this query, and start one job of it."""
    cron = manifest("drill")
    cron["spec"]["suspend"] = True
    pod = cron["spec"]["jobTemplate"]["spec"]["template"]["spec"]
    (binlogs, server), (client,) = pod["initContainers"], pod["containers"]
    binlogs["image"] = environment("E2E_IMAGE")
    server["image"] = client["image"] = "mysql:8.4"
    client["env"] = [{"name": "QUERY", "value": query}]
    volume = f"{stage.namespace}-mysql"
    try:
        if environment("KINGBUS_E2E") == "local":
            _without_registry(stage, volume, pod, server, client)
        kubectl("apply", "-n", stage.namespace, "-f", "-", text=json.dumps(cron))
        kubectl("create", "job", "-n", stage.namespace, "drill", "--from=cronjob/orders-drill")
        yield
    finally:
        kubectl("delete", "pv", volume, "--ignore-not-found", "--wait=false")


def drill_output(stage: Sandbox) -> str:
    """Wait for the job to end, assert that it succeeded, and return what its query printed."""

    def outcome():
        conditions = dig(stage.get("job", "drill"), "status", "conditions") or []
        return {item["type"] for item in conditions if item["status"] == "True"} & {"Complete", "Failed"}

    ended = stage.wait(outcome, "the drill to end")
    (pod,) = items("pods", stage.namespace, "job-name=drill")
    name = str(dig(pod, "metadata", "name"))
    assert ended == {"Complete"}, try_kubectl("logs", name, "-n", stage.namespace, "--all-containers", "--prefix")
    return stage.log(name, "-c", "drill")


def shell(script: str, stage: Sandbox, port: int, text: str = "") -> None:
    """Run documented commands in the stage's namespace, against the server on this port."""
    client = stage.source.binaries.server.with_name("mysql")
    prelude = f"""
        kubectl() {{ command kubectl -n {stage.namespace} "$@"; }}
        mysql() {{ shift 2; {client} --no-defaults -h 127.0.0.1 -P {port} -u root "$@"; }}
    """
    command = ["bash", "-ec", prelude + script]
    result = subprocess.run(command, input=text, capture_output=True, text=True, timeout=240, check=False)
    assert result.returncode == 0, (
        result.stdout + result.stderr + try_kubectl("logs", "orders-restore", "-n", stage.namespace)
    )


def _without_registry(stage, volume, pod, server, client):
    """Replace MySQL's image, which the local cluster cannot pull, with ours and a volume of this machine's MySQL."""
    common = {"accessModes": ["ReadOnlyMany"], "storageClassName": ""}
    programs = {"path": str(stage.source.binaries.directory / "root"), "type": "Directory"}
    spec = {**common, "capacity": {"storage": "1Gi"}, "hostPath": programs}
    stage.apply({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": volume}, "spec": spec})
    _claim(stage, "mysql", {**common, "volumeName": volume, "resources": {"requests": {"storage": "1Gi"}}})
    pod["volumes"].append({"name": "mysql", "persistentVolumeClaim": {"claimName": "mysql", "readOnly": True}})
    for container in (server, client):
        container["image"] = environment("E2E_IMAGE")
        container["env"].append({"name": "PATH", "value": "/usr/bin:/bin:/opt/mysql/bin"})
        container["volumeMounts"].append({"name": "mysql", "mountPath": "/opt/mysql", "readOnly": True})
    server["command"] = ["sh", "-ec", ENTRYPOINT, "entrypoint"]


def _claim(stage, name, spec):
    metadata = {"name": name, "namespace": stage.namespace}
    stage.apply({"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": metadata, "spec": spec})
