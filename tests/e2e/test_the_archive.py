"""`spec.archive` with a real object store, and `spec.bootstrap.archive` when all volumes are lost."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import UTC, datetime
from pathlib import Path

import pytest
import yaml
from kube.world import changed
from servers.documents import blocks
from servers.object_store import ObjectStore

from e2e.world import Stage, environment, items, kubectl

SECTION = "docs/kubernetes.md", "### When all volumes are lost"


@pytest.fixture
def store(tmp_path: Path) -> Iterator[ObjectStore]:
    store = ObjectStore(tmp_path / "store").start()
    yield store
    store.stop()


def test_a_replica_goes_on_when_all_volumes_were_lost(stage: Stage, store: ObjectStore) -> None:
    address, settings = environment("E2E_ADDRESS"), store.settings()
    stage.secret("orders-archive", credentials=Path(str(settings["credentials_file"])).read_text())
    archive = {
        "url": settings["url"],
        "endpoint": f"http://{address}:{stage.pool.proxy(store.port, address).port}",
        "credentialsSecretRef": {"name": "orders-archive"},
        "interval": "1s",
    }
    manifest = changed(stage.manifest(), "spec.archive", archive)
    stage.apply(manifest)
    stage.wait_settled(3)
    stage.replica()
    stage.source.sql("FLUSH BINARY LOGS")
    stage.converges()
    now = f"{datetime.now(UTC):%Y-%m-%dT%H:%M:%SZ}"
    stage.wait(lambda: str(stage.status().get("lastRecoverableTime", "")) > now, "all to be recoverable")
    assert stage.condition("Archived")["status"] == "True"
    # Only the archive has the past from now on.
    stage.source.sql(f"PURGE BINARY LOGS TO '{stage.source.binary_logs()[-1]}'")
    lost = stage.status()["clusterId"]

    for line in blocks(*SECTION)[0].splitlines():
        kubectl(*shlex.split(line)[1:], "-n", stage.where)
    assert not items("pvc", stage.where)
    stage.workload.small()
    bootstrap = yaml.safe_load(blocks(*SECTION, "yaml")[0])["spec"]["bootstrap"]
    stage.apply(changed(manifest, "spec.bootstrap", bootstrap))

    stage.wait_settled(3)
    assert stage.status()["clusterId"] != lost
    assert "the archive reaches up to" in stage.log("orders-0")
    stage.replica()
    stage.converges()
    stage.wait(lambda: stage.condition("Archived").get("status") == "True", "the new cluster to store")
