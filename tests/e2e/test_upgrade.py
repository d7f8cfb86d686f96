"""Upgrade from the previous release, with data and under load, using only the manual's commands."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator

import pytest
from support.kube.api import with_field
from support.manual.documents import blocks
from support.paths import ROOT
from support.servers.account import credentials
from support.tools import helm

from e2e import previous_release
from e2e.helpers import CHART, SYSTEM_NAMESPACE, Release, Sandbox, kubectl
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER

CRD = "binlogclusters.kingbus.io"


@pytest.fixture
def former(release: Release, neighbour: Release, image: str, next_image: str) -> Iterator[None]:
    """Replace this release with a fresh installation of the previous one."""
    if os.environ["KINGBUS_E2E"] == "given" or (sources := previous_release.sources()) is None:
        pytest.skip("there is no image of the earlier release: git's history and a cluster made here are needed")
    repository = f"image.repository={image.rpartition(':')[0]}"
    options = ("--namespace", SYSTEM_NAMESPACE, "--wait", "--timeout", "115s", "--set", repository)
    for each in (neighbour, release):
        each.uninstall()
    try:
        kubectl("delete", "crd", CRD)
        done = helm.run("install", release.name, sources / previous_release.CHART, *options)
        assert done.returncode == 0, done.stderr + release.diagnostics()
        yield
    finally:
        kubectl("apply", "--server-side", "--force-conflicts", "-f", str(CHART / "crds"))
        release.install(image)
        neighbour.install(next_image)


def _run_shell(commands: str) -> None:
    """Run shell commands with helm on the PATH."""
    path = f"{helm.ensure().parent}:{os.environ['PATH']}"
    subprocess.run(["sh", "-exc", commands], cwd=ROOT, env={**os.environ, "PATH": path}, check=True, timeout=180)


def test_upgrade_from_previous_release(former: None, stage: Sandbox, image: str) -> None:
    del former
    # The previous release cannot handle mutating admission, and its pods have no resource requests.
    kubectl("label", "namespace", stage.namespace, "platform-")
    kubectl("delete", "resourcequota", "team", "-n", stage.namespace)
    kubectl("delete", "secret", "orders-source", "-n", stage.namespace)
    stage.secret("orders-source", username=REPLICATION_USER, password=REPLICATION_PASSWORD)  # it has no publicKey
    access = {"usersSecretRef": {"name": "orders-replicas"}}  # and no access.users
    manifest = with_field(stage.manifest(), "spec.access", access)
    del manifest["spec"]["bootstrap"]  # and no such field
    stage.apply(manifest)
    stage.wait_settled(3)
    stage.add_replica()
    stage.workload.everything()
    stage.source.sql("FLUSH BINARY LOGS")
    stage.assert_converges()
    # From here on, only Kingbus has the older binlogs.
    stage.source.sql(f"PURGE BINARY LOGS TO '{stage.source.binary_logs()[-1]}'")

    with stage.load():
        for commands in blocks("docs/tasks/kubernetes-upgrade.md", "## Run it"):
            _run_shell(commands)
        stage.wait(lambda: stage.images() == {image}, "every pod to run this release")
        stage.wait_settled(3)

    stage.add_replica()
    stage.assert_converges()
    _add_public_key(stage)


def _add_public_key(stage: Sandbox) -> None:
    """Follow the status's advice to add the source's public key, needed once a restart clears its login cache."""
    stage.wait(lambda: "as publicKey" in str(stage.condition("SourceConnected").get("message")), "the advice")
    pods = set(stage.restarts())
    stage.secret("orders-source", **credentials(stage.source))
    stage.wait(lambda: not pods & set(stage.restarts()), "pods that know the key")
    stage.wait_settled(3)
    stage.source.stop()
    stage.source.start()
    stage.assert_converges()
