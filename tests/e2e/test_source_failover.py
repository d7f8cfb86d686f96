"""An application that writes through the Service `<name>-source` survives the loss of the source's pod.

No commit is lost. The servers have a readiness probe that logs in, which a fenced server fails.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from support.kube.api import with_field

from e2e.helpers import PASSWORD, READER, KubectlError, Sandbox, delete_namespace, environment, kubectl
from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER
from kingbus_node.demo.servers.managed import (
    ADMIN_PASSWORD,
    ADMIN_USER,
    APPLICATION,
    START_FENCED,
    accounts,
)
from kingbus_node.demo.servers.releases import ServerBinaries, ensure
from kingbus_node.demo.workload.ledger import TABLE, Ledger
from kingbus_operator.api.types import Json

SCRIPT = """
set -e
[ -d /data/mysql ] || cp -r {template}/. /data/
touch /data/my.cnf
while [ -e /data/hold ]; do sleep 0.2; done
exec {server} --defaults-file=/data/my.cnf --user=root --datadir=/data --socket=/tmp/mysql.sock --port=3306 \\
  --log-bin=binlog --secure-file-priv=NULL \\
  --server-id=$((1 + ${{HOSTNAME##*-}})) --gtid-mode=ON --enforce-gtid-consistency=ON --mysqlx=OFF \\
  --performance-schema=OFF --innodb-buffer-pool-size=64M --innodb-use-native-aio=OFF --skip-name-resolve {options}
"""
FENCE = "SET GLOBAL offline_mode = ON"


class Databases:
    """A StatefulSet of `mysql-0` and `mysql-1` in its own namespace, with binaries mounted from the host."""

    def __init__(self, where: str, binaries: ServerBinaries) -> None:
        self.where = where
        self._client = binaries.server.with_name("mysql")
        self.probe = [str(self._client), "-h127.0.0.1", f"-u{APPLICATION}", "-e", "SELECT 1"]
        template = next(binaries.directory.glob("template-*"))
        self.key = (template / "public_key.pem").read_text().rstrip("\0")
        options = " ".join(f"--{name}={value}" for name, value in START_FENCED[Flavor.MYSQL].items())
        script = SCRIPT.format(template=template, server=binaries.server, options=options)
        kubectl("create", "namespace", where)
        kubectl("apply", "-n", where, "-f", "-", text=json.dumps(self._manifests(binaries.directory, script)))

    def _manifests(self, programs: Path, script: str) -> Json:
        labels = {"app": "mysql"}
        ports = [{"name": "mysql", "port": 3306}]
        service = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": labels, "ports": ports}
        fence_command = [str(self._client), "-h127.0.0.1", "-uroot", "-e", FENCE]
        container = {
            "name": "mysql",
            "image": environment("E2E_IMAGE"),
            "command": ["sh", "-c", script],
            "securityContext": {"runAsUser": 0},
            "readinessProbe": {"exec": {"command": self.probe}, "periodSeconds": 2, "timeoutSeconds": 10},
            "lifecycle": {"preStop": {"exec": {"command": fence_command}}},
            "volumeMounts": [
                {"name": "data", "mountPath": "/data"},
                {"name": "programs", "mountPath": str(programs), "readOnly": True},
            ],
        }
        volumes = [
            {"name": "data", "emptyDir": {}},
            {"name": "programs", "hostPath": {"path": str(programs), "type": "Directory"}},
        ]
        template = {"metadata": {"labels": labels}, "spec": {"containers": [container], "volumes": volumes}}
        spec = {
            "serviceName": "mysql",
            "replicas": 2,
            "podManagementPolicy": "Parallel",
            "selector": {"matchLabels": labels},
            "template": template,
        }
        found = [
            {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "mysql"}, "spec": service},
            {"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "mysql"}, "spec": spec},
        ]
        return {"apiVersion": "v1", "kind": "List", "items": found}

    def host(self, number: int) -> str:
        """Return the server's DNS name within the cluster."""
        return f"mysql-{number}.mysql.{self.where}.svc"

    def sql(self, number: int, *statements: str) -> str:
        """Run statements, and return the output of `mysql -N`. Raises KubectlError."""
        text = "; ".join(statements)
        return self.run(number, str(self._client), "-h127.0.0.1", "-uroot", "-N", "-e", text)

    def run(self, number: int, *command: str) -> str:
        """Run a command in a server's container. Raises KubectlError."""
        return kubectl("exec", f"mysql-{number}", "-n", self.where, "--", *command)

    def resolves(self, number: int) -> bool:
        """Return whether the server has a DNS name."""
        try:
            # An absolute name: the search path ends outside the cluster, where no DNS may answer.
            return bool(socket.getaddrinfo(f"{self.host(number)}.cluster.local.", 3306))
        except socket.gaierror as error:
            return error.errno != socket.EAI_NONAME

    def answers(self, number: int) -> bool:
        try:
            return self.sql(number, "SELECT 1").strip() == "1"
        except KubectlError:
            return False


@pytest.fixture
def databases(stage: Sandbox) -> Iterator[Databases]:
    if os.environ.get("E2E_USE_KUBECONFIG") == "1":
        pytest.skip("the servers' programs are on this machine, and not on that cluster's")
    made = Databases(f"{stage.namespace}-databases", ensure("mysql-8.4"))
    try:
        yield made
    finally:
        delete_namespace(made.where)


def test_application_survives_loss_of_source_pod(stage: Sandbox, databases: Databases) -> None:
    stage.wait(lambda: databases.answers(0) and databases.answers(1), "two servers")
    databases.sql(1, *accounts(ensure("mysql-8.4")), "CREATE DATABASE ledger")
    databases.sql(1, f"CREATE TABLE {TABLE} (list INT, entry BIGINT, PRIMARY KEY (list, entry))")
    stage.secret("orders-source", username=REPLICATION_USER, password=REPLICATION_PASSWORD, publicKey=databases.key)
    stage.secret("orders-source-admin", username=ADMIN_USER, password=ADMIN_PASSWORD)
    manifest = with_field(stage.manifest(), "spec.source.endpoints", [{"host": databases.host(1)}])
    failover = {
        "mode": "Automatic",
        "after": "3s",
        "candidates": [{"host": databases.host(0)}],
        "adminSecretRef": {"name": "orders-source-admin"},
    }
    stage.apply(with_field(manifest, "spec.source.failover", failover))
    stage.wait_settled(3)
    upstream = (
        f"SOURCE_HOST = '{stage.name}.{stage.namespace}.svc', SOURCE_USER = '{READER}', SOURCE_PASSWORD = '{PASSWORD}'"
    )
    follow = f"CHANGE REPLICATION SOURCE TO {upstream}, SOURCE_SSL = 1, SOURCE_AUTO_POSITION = 1"
    databases.sql(0, "SET GLOBAL read_only = 1", follow, "START REPLICA")
    stage.wait(lambda: stage.condition("Protected").get("status") == "True", "the source to be protected")
    assert stage.condition("SourceRoutable")["status"] == "True"

    with Ledger(3306, APPLICATION, host=f"{stage.name}-source.{stage.namespace}.svc") as ledger:
        stage.wait(lambda: ledger.progress > 3, "an application to write")
        kubectl("scale", "statefulset", "mysql", "-n", databases.where, "--replicas=1")  # removes mysql-1
        gone = "get", "pods", "-n", databases.where, "-o", "name"
        stage.wait(lambda: "mysql-1" not in kubectl(*gone), "the source's pod to be gone")
        before = ledger.progress
        stage.wait(lambda: ledger.progress > before + 3, "the application to write again")

    held = databases.sql(0, f"SELECT list, MAX(entry), COUNT(*) FROM {TABLE} GROUP BY list")
    rows = [tuple(map(int, line.split())) for line in held.splitlines()]
    assert ledger.compare(ledger.confirmed, rows) == []

    restart_behind_a_service_that_hides_fenced_servers(stage, databases)


def restart_behind_a_service_that_hides_fenced_servers(stage: Sandbox, databases: Databases) -> None:
    """Show that the source stays fenced without `publishNotReadyAddresses`, and follow the condition's advice."""
    hide = json.dumps({"spec": {"publishNotReadyAddresses": False}})
    kubectl("patch", "service", "mysql", "-n", databases.where, "-p", hide)
    databases.run(0, "touch", "/data/hold")  # or the server is back before its name has left the DNS cache
    with suppress(KubectlError):  # the client ends with the container
        databases.sql(0, FENCE, "SHUTDOWN")
    stage.wait(lambda: not databases.resolves(0), "the server to lose its name")

    def released() -> bool:
        with suppress(KubectlError):
            databases.run(0, "rm", "-f", "/data/hold")
        return databases.answers(0)

    stage.wait(released, "the server to start")
    stage.wait(lambda: stage.condition("SourceRoutable")["status"] == "False", "the Service to be reported")
    with pytest.raises(KubectlError, match="offline mode"):
        databases.run(0, *databases.probe)
    databases.run(0, f"{databases.probe[0]}admin", "-h127.0.0.1", f"-u{APPLICATION}", "ping")  # the liveness probe
    assert not databases.resolves(0)

    (advice,) = re.findall(r"`kubectl (.*?)`", str(stage.condition("SourceRoutable")["message"]))
    kubectl(*shlex.split(advice))
    kubectl("wait", "-n", databases.where, "--for=condition=Ready", "--timeout=170s", "pod/mysql-0")
    stage.wait(lambda: databases.sql(0, "SELECT @@read_only").strip() == "0", "the source to take writes")
