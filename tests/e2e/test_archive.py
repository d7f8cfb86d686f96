"""`spec.archive` with a real object store: the manifests of deploy/restore, and the loss of all volumes."""

from __future__ import annotations

import shlex
import subprocess
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml
from support.kube.api import with_field
from support.servers.documents import blocks
from support.servers.object_store import ObjectStore

from e2e import restore_pods
from e2e.helpers import Sandbox, environment, items, kubectl
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_operator.api.types import Json

SECTION = "docs/kubernetes.md", "### When all volumes are lost"


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    store = ObjectStore(tmp_path / "store").start()
    yield store
    store.stop()


@pytest.fixture
def manifest(stage: Sandbox, store: ObjectStore) -> Json:
    """Start a cluster that archives to the store, and return its manifest."""
    address, settings = environment("E2E_ADDRESS"), store.settings()
    stage.secret("orders-archive", credentials=Path(str(settings["credentials_file"])).read_text())
    archive = {
        "url": settings["url"],
        "endpoint": f"http://{address}:{stage.pool.proxy(store.port, address).port}",
        "credentialsSecretRef": {"name": "orders-archive"},
        "interval": "1s",
    }
    manifest = with_field(stage.manifest(), "spec.archive", archive)
    stage.apply(manifest)
    stage.wait_settled(3)
    return manifest


def now() -> str:
    return f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"


def next_second(stage: Sandbox) -> str:
    """Wait for the next whole second, and return it."""
    before = now()
    return stage.wait(lambda: now() > before and now(), "the next second")


def dump(stage: Sandbox) -> str:
    """Dump the source with the documented options."""
    options = shlex.split(blocks("docs/restore.md", "### From mysqldump")[0].partition(">")[0])[3:]
    program = stage.source.binaries.server.with_name("mysqldump")
    command = [program, "--no-defaults", "-h127.0.0.1", f"-P{stage.source.port}", "-uroot", *options]
    return subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout


def test_archive_restores_server_and_cluster_that_lost_all_volumes(stage: Sandbox, manifest: Json) -> None:
    """One test for both, because a cluster takes a minute to start and another to report its archive."""
    stage.set_quota(10)  # the drill asks for as much memory as six nodes
    stage.add_replica()
    stage.source.sql(
        "CREATE DATABASE shop", "CREATE TABLE shop.orders (id SERIAL)", "CREATE TABLE shop.log (id SERIAL)"
    )
    stage.source.sql("INSERT INTO shop.orders VALUES ()", "INSERT INTO shop.log VALUES ()")
    backup = dump(stage)
    stage.source.sql("FLUSH BINARY LOGS", "INSERT INTO shop.log VALUES ()", "INSERT INTO shop.orders VALUES ()")
    before_the_accident = table_sums(stage.source), executed_gtids(stage.source)
    until = next_second(stage)
    next_second(stage)
    stage.source.sql("DROP TABLE shop.log", "INSERT INTO shop.orders VALUES ()")
    stage.assert_converges()
    written = now()
    restore_pods.store_backup(stage, backup)
    restored = stage.server()
    restore_pods.shell("mysql -h restored", stage, restored.port, backup)
    stage.wait(lambda: str(stage.status().get("lastRecoverableTime", "")) > written, "all to be recoverable")
    assert stage.condition("Archived")["status"] == "True"

    with restore_pods.drill(stage, "SELECT COUNT(*) FROM shop.orders"):
        restore_pods.run_restore_pod(stage, until)
        _apply, *commands = blocks("docs/restore.md", "## On Kubernetes")[0].splitlines()
        restore_pods.shell("\n".join(commands), stage, restored.port)
        assert (table_sums(restored), executed_gtids(restored)) == before_the_accident
        assert restore_pods.drill_output(stage).endswith("COUNT(*)\n3\n")

    # From here on, only the archive has the older binlogs.
    stage.source.sql(f"PURGE BINARY LOGS TO '{stage.source.binary_logs()[-1]}'")
    lost = stage.status()["clusterId"]

    for line in blocks(*SECTION)[0].splitlines():
        kubectl(*shlex.split(line)[1:], "-n", stage.namespace)
    assert not items("pvc", stage.namespace, "app.kubernetes.io/instance=orders")
    stage.workload.small()
    bootstrap = yaml.safe_load(blocks(*SECTION, "yaml")[0])["spec"]["bootstrap"]
    stage.apply(with_field(manifest, "spec.bootstrap", bootstrap))

    stage.wait_settled(3)
    assert stage.status()["clusterId"] != lost
    assert "the archive ends at" in stage.log("orders-0")
    stage.add_replica()
    stage.assert_converges()
    stage.wait(lambda: stage.condition("Archived").get("status") == "True", "the new cluster to store")
