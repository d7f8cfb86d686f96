"""Every served byte is verified against a checksum made on arrival, and a node repairs its own corruption.

The tests change a byte in a segment file that a replica will read. With binlog checksums, the replica would notice and
stop permanently. Without them, the corruption would go undetected.
"""

import json
import os
import urllib.request
from pathlib import Path

import pytest
from support.commands import kingbus
from support.nodes.processes import NodeProcess
from support.testbeds.cluster_chain import ClusterChain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.store.catalogue import CATALOGUE_NAME
from kingbus_node.store.durable import FileHandle
from kingbus_node.store.entry import Flag
from kingbus_node.store.segment import read_header, walk

GOOD, BAD = b"pay 1000 to Mary", b"pay 9000 to Mary"
CORRUPTION_ERROR = b"corrupt in this node's log"
STABLE_LEADER: Settings = {"raft": {"election_timeout": "4s"}}


def start(
    pool: Pool, checksum: str, *, size: int = 3, flavor: Flavor = Flavor.MYSQL, **storage: object
) -> ClusterChain:
    """Start a source that has written GOOD, and a cluster that has stored it."""
    settings: Settings = {**STABLE_LEADER, "storage": {"min_free_bytes": 0, **storage}}
    ensemble = ClusterChain.start(pool, flavor, size=size, options={"binlog_checksum": checksum}, settings=settings)
    ensemble.source.sql(
        "CREATE DATABASE bank", "CREATE TABLE bank.orders (id INT PRIMARY KEY, what VARCHAR(100))",
        f"INSERT INTO bank.orders VALUES (1, '{GOOD.decode()}')",
    )  # fmt: skip
    ensemble.workload.small()
    ensemble.settle()
    return ensemble


def segment_paths(node: NodeProcess) -> list[Path]:
    return sorted((node.data / "log").glob("*.log"))


def corrupt(node: NodeProcess, before: bytes = GOOD, after: bytes = BAD) -> Path:
    """Overwrite the payment's row in the node's log."""
    for path in segment_paths(node):
        at = path.read_bytes().rfind(before)  # the row event, which MariaDB precedes with the statement
        if at >= 0:
            with path.open("r+b") as file:
                file.seek(at)
                file.write(after)
            return path
    raise AssertionError(f"{node!r} does not hold {before!r}")


def payment(replica: Server) -> str:
    """Return the payment as the replica has it, or '' if it has not arrived."""
    if not replica.sql("SHOW DATABASES LIKE 'bank'") or not replica.sql("SHOW TABLES IN bank"):
        return ""
    return "".join(text(row[0]) for row in replica.sql("SELECT what FROM bank.orders WHERE id = 1"))


def corruptions(node: NodeProcess) -> float:
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as answer:
        lines = answer.read().decode().splitlines()
    return next(float(line.split()[1]) for line in lines if line.startswith("kingbus_store_corruptions_total"))


def verify_findings(node: NodeProcess) -> list[object]:
    """Return the corruptions that `kingbus verify` reports."""
    done = kingbus(node, "verify", "-o", "json", check=False)
    found: list[object] = json.loads(done.stdout)["damages"]
    return found


@pytest.mark.parametrize("flavor", list(Flavor), ids=str)
@pytest.mark.parametrize("checksum", ["NONE", "CRC32"])
@pytest.mark.long(but="NONE-mysql")
def test_single_node_never_serves_corrupt_bytes(pool: Pool, checksum: str, flavor: Flavor) -> None:
    ensemble = start(pool, checksum, size=1, flavor=flavor)
    (node,) = ensemble.cluster.nodes
    corrupt(node)
    replica = ensemble.replica(node)
    wait_until(lambda: b"this cluster has no other node" in node.log.read_bytes(), 90, "the node to say what to do")
    wait_until(lambda: node.log.read_bytes().count(CORRUPTION_ERROR) > 1, 90, "the replica to connect again")
    now = status(replica)
    assert now is not None
    assert not now.broken
    assert payment(replica) == ""
    assert corruptions(node) == 1
    assert node.is_ready(), "the rest is served"
    corrupt(node, BAD, GOOD)
    ensemble.converge(replica)
    assert payment(replica) == GOOD.decode()


@pytest.mark.parametrize("checksum", ["NONE", "CRC32"])
@pytest.mark.long(but="CRC32")
def test_repair_from_peer_is_transparent_to_replicas(pool: Pool, checksum: str) -> None:
    ensemble = start(pool, checksum)
    leader = ensemble.leader
    nodes = [leader, ensemble.cluster.followers(leader)[0]]
    for node in nodes:
        corrupt(node)
        replica = ensemble.replica(node)
        wait_caught_up(ensemble.source, replica, 90)
        assert payment(replica) == GOOD.decode()
        assert corruptions(node) == 1
        assert b"is intact again" in node.log.read_bytes()
        assert CORRUPTION_ERROR not in node.log.read_bytes(), "the replica did not notice"
        assert verify_findings(node) == []
        ensemble.converge(replica)
    ensemble.assert_files_equal()


def test_leader_resumes_ingest_despite_corrupt_file_header(pool: Pool) -> None:
    ensemble = start(pool, "CRC32")
    leader = ensemble.leader
    path = segment_paths(leader)[-1]
    file = FileHandle(path, os.O_RDONLY)
    entries = walk(file, read_header(file, int(path.stem)).data_start, int(path.stem), file.size())
    heads = (one for one in entries if not isinstance(one, str) and one.header.flags & Flag.FILE_START)
    with path.open("r+b") as damaged:
        entry = next(heads)
        damaged.seek(entry.offset + entry.header.size - 3)
        damaged.write(b"!")
    for row in ensemble.source.sql("SHOW PROCESSLIST"):
        if "Binlog Dump" in text(row[4]):
            ensemble.source.sql(f"KILL {int(text(row[0]))}")
    ensemble.workload.small()
    ensemble.settle()
    wait_until(lambda: b"is intact again" in leader.log.read_bytes(), 90, "the mending", found=leader.log_tail)


def test_binlog_export_waits_for_repair(pool: Pool) -> None:
    ensemble = start(pool, "NONE")
    node = ensemble.follower
    corrupt(node)
    name = text(ensemble.source.sql("SHOW BINARY LOGS")[-1][0])
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/v1/binlogs/{name}", timeout=60) as answer:
        exported = answer.read()
    assert GOOD in exported
    assert BAD not in exported


def test_corrupt_file_catalogue_is_rebuilt(pool: Pool) -> None:
    """The catalogue is derived from the log, so no peer is needed."""
    ensemble = start(pool, "CRC32", size=1)
    node = ensemble.leader
    for _ in range(3):
        ensemble.source.sql("FLUSH BINARY LOGS")
        ensemble.workload.small()
    ensemble.settle()
    names = [text(row[0]) for row in ensemble.source.sql("SHOW BINARY LOGS")]
    corrupt_catalogue(node)
    ensemble.converge(ensemble.replica(node))
    corrupt_catalogue(node)
    ensemble.assert_files_equal()
    corrupt_catalogue(node)

    def purged() -> bool:
        """Retry the purge, because the replica may not have reported its position yet."""
        node.command("POST", "/v1/binlogs/purge", {"to": names[2]})
        with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/v1/binlogs", timeout=60) as answer:
            return [file["name"] for file in json.load(answer)] == names[2:]

    wait_until(purged, 60, "the purge")


def corrupt_catalogue(node: NodeProcess) -> None:
    """Corrupt all file records of the catalogue, but not its header."""
    path = node.data / "log" / CATALOGUE_NAME
    path.write_bytes(path.read_bytes()[:512] + b"!" * (path.stat().st_size - 512))


def test_truncated_segments_are_repaired_after_restart(pool: Pool) -> None:
    ensemble = start(pool, "NONE", segment_bytes="64KiB")
    ensemble.workload.blobs((100_000, 100_000, 100_000))
    ensemble.workload.random_transactions(seed=1, count=100)
    ensemble.settle()
    node = ensemble.follower
    node.stop()
    first, second, *_, newest = segment_paths(node)
    for path, size in ((first, 0), (second, second.stat().st_size // 2)):
        assert path != newest
        with path.open("r+b") as file:
            file.truncate(size)
    node.start()
    replica = ensemble.replica(node)
    ensemble.converge(replica)
    wait_until(lambda: node.log.read_bytes().count(b"is intact again") == 2, 90, "both to be mended")
    assert verify_findings(node) == []
    ensemble.assert_files_equal()


def test_scrub_finds_and_repairs_corruption(pool: Pool) -> None:
    ensemble = start(pool, "NONE", scrub="1s")
    node = ensemble.follower
    path = corrupt(node)
    wait_until(lambda: b"is intact again" in node.log.read_bytes(), 90, "the scrub to find it", found=node.log_tail)
    assert GOOD in path.read_bytes()
    assert corruptions(node) >= 1
