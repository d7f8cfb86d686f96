"""Binlogs in a real object store: read as if they were here, restored to a moment, and stored once whatever happens."""

from __future__ import annotations

import shutil
import time

import pytest
from servers.archives import LITTLE, kingbus, wait_stored
from servers.chain import SOURCE, Chain
from servers.fixtures import Pool
from servers.object_store import ObjectStore
from servers.workload import Workload

from kingbus_node.demo import replication
from kingbus_node.demo.replication import FilePosition, Upstream, replicate, wait_caught_up
from kingbus_node.demo.servers import Flavor
from kingbus_node.demo.waiting import wait_until


@pytest.mark.parametrize("flavor", Flavor)
def test_what_has_left_the_disk_is_served_from_the_store(pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
    settings = {"archive": store.settings(url=f"s3://binlogs/served-{flavor}"), "storage": LITTLE}
    chain = Chain.start(pool, flavor, settings=settings)
    for _ in range(3):
        chain.workload.everything()
        chain.workload.flush_logs()
    chain.wait_node()
    log = chain.node.data / "log"
    wait_until(lambda: not (log / f"{1:020d}.log").exists(), 60, "the oldest binlogs to leave the disk")
    _, files = chain.node.ask("GET", "/v1/binlogs")
    assert isinstance(files, list)
    assert [one["name"] for one in files] == chain.source.binary_logs()
    chain.converge(chain.replica(), chain.replica(FilePosition()))
    assert list((log / "archived").iterdir())
    chain.node.stop()
    chain.node.start()
    chain.converge(chain.replica())
    found = kingbus(chain.node, "archive", "verify")
    assert (found.returncode, "no problems" in found.stdout) == (0, True), found.stdout + found.stderr


def test_leaders_die_and_the_store_is_away_and_each_entry_is_stored_once(pool: Pool, store: ObjectStore) -> None:
    source = pool.server(SOURCE[Flavor.MYSQL])
    workload = Workload(source).create()
    line = pool.proxy(store.port)
    settings = {"archive": store.settings(line.port, url="s3://binlogs/killed"), "storage": LITTLE}
    cluster = pool.cluster(source, 3, settings)
    with workload.in_background():
        for number in range(4):
            leader = cluster.wait_leader()
            if number % 2:
                line.target_port = 1  # nobody answers there
            line.cut_now()
            time.sleep(1)
            leader.kill()
            line.target_port = store.port
            leader.start()
    replica = pool.server(SOURCE[Flavor.MYSQL])
    replicate(replica, Upstream(cluster.wait_leader().port))
    wait_caught_up(source, replica, 120)
    leader = cluster.wait_leader()
    wait_stored(leader)
    found = kingbus(leader, "archive", "verify")
    assert (found.returncode, "no problems" in found.stdout) == (0, True), found.stdout + found.stderr


@pytest.mark.parametrize("flavor", Flavor)
def test_replicas_go_on_when_all_disks_were_lost(pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
    settings = {"archive": store.settings(url=f"s3://binlogs/lost-{flavor}"), "storage": LITTLE}
    chain = Chain.start(pool, flavor, settings=settings)
    replicas = [chain.replica(), chain.replica(FilePosition())]
    chain.workload.everything()
    chain.workload.flush_logs()
    chain.converge(*replicas)
    wait_stored(chain.node)
    chain.workload.small()  # some of it is not stored, and the replicas have it
    chain.converge(*replicas)
    chain.node.kill()
    shutil.rmtree(chain.node.data)
    chain.workload.small()
    told = kingbus(chain.node, "archive", "fetch")
    assert told.returncode == 0, told.stderr
    chain.node.alone = False  # it has no cluster yet, and is not to begin one by itself
    chain.node.start(ready=False)
    status, answer = chain.node.ask("POST", "/v1/init", {"from_this_log": True})
    assert status == 200, answer
    chain.workload.small()
    chain.converge(*replicas)
    chain.converge(chain.replica())  # from the first binlog on
    assert [one.io_error for one in map(replication.status, replicas) if one] == ["", ""]
