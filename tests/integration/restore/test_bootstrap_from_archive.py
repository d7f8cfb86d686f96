"""After all disks are lost, a new cluster bootstraps from the archive, and the replicas resume."""

import shlex
from collections.abc import Sequence
from pathlib import Path

import pytest
from click.testing import CliRunner
from integration.restore.total_loss import lose_disks
from support import outputs
from support.jobs.archives import TINY_STORAGE, verify_archive, wait_archived
from support.manual.documents import blocks
from support.nodes.processes import NodeProcess
from support.object_stores.object_store import ObjectStore
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli.app import main
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import START_FENCED, accounts, failover_settings
from kingbus_node.demo.servers.replication import FilePosition, Upstream, executed_gtids, replicate, status
from kingbus_node.demo.waiting import wait_until
from kingbus_node.failover.protection import Reason

PAGE = "docs/tasks/restore-a-cluster.md"
BOOTSTRAP, SOURCES = blocks(PAGE, "## Run it")


def run_cli(line: str, nodes: Sequence[NodeProcess]) -> str:
    """Run a command line against the first node and return its output."""
    for node in nodes:
        line = line.replace(f"{node.name}:7401", node.raft_address)
    done = CliRunner().invoke(
        main, [*shlex.split(line, comments=True)[1:], "--admin", f"http://127.0.0.1:{nodes[0].admin_port}"]
    )
    assert done.exit_code == 0, done.output
    return done.output


def is_retrying(replica: Server, node: NodeProcess) -> bool:
    """Return whether the replica has reconnected after a retryable error for being ahead of the node."""
    now = status(replica)
    assert now is not None
    assert not now.broken, now
    return node.log.read_text().count("may not have reached this node yet") > 1


@pytest.mark.long(but="mariadb")
def test_replicas_ahead_of_archive_resume_after_bootstrap(pool: Pool, store: ObjectStore, flavor: Flavor) -> None:
    source = pool.server(SOURCE[flavor])
    workload = Workload(source).create()
    to_store, to_source = pool.proxy(store.port), pool.proxy(source.port)
    archive = store.settings(to_store.port, url=f"s3://binlogs/lost-{flavor}")
    endpoints = {"endpoints": [f"127.0.0.1:{to_source.port}"]}
    cluster = pool.cluster(source, 3, {"archive": archive, "storage": TINY_STORAGE, "source": endpoints})
    first, second, third = (Chain(pool, workload, node) for node in cluster.nodes)
    replicas = [first.replica(), second.replica(FilePosition())]
    for _ in range(3):
        workload.flush_logs()
        workload.small()
        first.wait_node()
        wait_archived(first.node)
    stored = executed_gtids(source)
    to_store.target_port = 1  # a closed port
    to_store.cut_now()
    workload.small()
    workload.flush_logs()
    workload.small()
    first.converge(*replicas)

    lose_disks(cluster.nodes)
    to_store.target_port, to_source.target_port = store.port, 1
    init, *others = BOOTSTRAP.splitlines()
    printed = run_cli(init, cluster.nodes)
    assert "the archive ends at" in " ".join(printed.split())
    assert "the cluster has 1 of 3 expected voters" in str(first.node.status(local=True))
    outputs.check(PAGE, "## Run it", printed, {f"127.0.0.1:{to_source.port}": "db1:3306"})
    for line in others:
        run_cli(line, cluster.nodes)

    wait_until(
        lambda: all(map(is_retrying, replicas, cluster.nodes, strict=False)),
        90,
        "the replicas to be put off, while the source is away",
    )
    assert first.node.executed_gtids() == stored
    to_source.target_port = source.port
    workload.small()
    third.converge(*replicas, third.replica())
    _, files = third.node.request("GET", "/v1/binlogs")
    assert isinstance(files, list)
    assert [one["name"] for one in files] == source.binary_logs()
    wait_archived(first.node)
    found = verify_archive(first.node)
    assert (found.returncode, "no problems" in found.stdout) == (0, True), found.stdout + found.stderr


def test_old_source_stays_fenced_after_unarchived_failover(pool: Pool, store: ObjectStore, tmp_path: Path) -> None:
    old, new = servers = [pool.server(SOURCE[Flavor.MYSQL], START_FENCED[Flavor.MYSQL]) for _ in range(2)]
    old.sql(*accounts(old.binaries))
    to_store = pool.proxy(store.port)
    failover = failover_settings(tmp_path, servers, [old.port, new.port], "manual")
    node = pool.node(old, {"archive": store.settings(to_store.port, url="s3://binlogs/managed"), "source": failover})
    replicate(new, Upstream(node.port))
    start, switch = SOURCES.replace("db2:3306", f"127.0.0.1:{new.port}").splitlines()

    def primaries() -> list[Server]:
        return [one for one in servers if node.http_status(f"/v1/source/primary/127.0.0.1:{one.port}") == 200]

    def wait_protection(words: str) -> None:
        wait_until(lambda: words in str(node.status()["protected"]), 60, words, found=lambda: str(node.status()))

    def bootstrap() -> None:
        printed = run_cli("kingbus init --from-archive", [node])
        assert "replication is stopped. The last known source" in " ".join(printed.split())
        wait_protection("kingbus source start")
        assert primaries() == []

    wait_protection("'protected'")
    wait_archived(node)
    assert "set raft.listen" in str(node.request("POST", "/v1/init", {"from_archive": True}))
    lose_disks([node])
    bootstrap()
    run_cli(start, [node])
    wait_protection("'protected'")
    assert primaries() == [old]

    old.sql("CREATE DATABASE archived")  # the claim on the archive lasts until new binlogs are archived
    wait_archived(node)
    to_store.target_port = 1
    to_store.cut_now()
    old.kill()
    wait_protection(Reason.WAS_PROTECTED)
    run_cli("kingbus source promote", [node])
    new.sql("CREATE DATABASE acknowledged")
    lose_disks([node])
    old.start()
    to_store.target_port = store.port
    bootstrap()
    run_cli(switch, [node])
    wait_until(
        lambda: (primaries(), node.executed_gtids()) == ([new], executed_gtids(new)), 60, "the new one to be the source"
    )
    assert old.value("SELECT @@read_only") == 1
