"""Binlogs in a real object store are served like local ones."""

import pytest
from support.jobs.archives import TINY_STORAGE, verify_archive
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.replication import FilePosition
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize("flavor", Flavor)
@pytest.mark.long(but="mysql")
def test_locally_purged_binlogs_are_served_from_archive(pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
    settings = {"archive": store.settings(url=f"s3://binlogs/served-{flavor}"), "storage": TINY_STORAGE}
    chain = Chain.start(pool, flavor, settings=settings)
    for _ in range(3):
        chain.workload.everything()
        chain.workload.flush_logs()
    chain.wait_node()
    log = chain.node.data / "log"
    wait_until(lambda: not (log / f"{1:020d}.log").exists(), 60, "the oldest binlogs to leave the disk")
    _, files = chain.node.request("GET", "/v1/binlogs")
    assert isinstance(files, list)
    assert [one["name"] for one in files] == chain.source.binary_logs()
    chain.converge(chain.replica(), chain.replica(FilePosition()))
    assert list((log / "archived").iterdir())
    chain.node.stop()
    chain.node.start()
    chain.converge(chain.replica())
    found = verify_archive(chain.node)
    assert (found.returncode, "no problems" in found.stdout) == (0, True), found.stdout + found.stderr
