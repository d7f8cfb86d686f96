"""Each MySQL release as source and as replica, and upgrades from one to the next."""

from pathlib import Path

import pytest
from support.manual.compatibility import Reads
from support.servers.semi_sync import OPTIONS, variable, wait_for_node
from support.servers.switching import switch_to
from support.testbeds.chain import Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import text
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import FilePosition, Upstream, replicate

TLS = ", SOURCE_SSL = 1, GET_SOURCE_PUBLIC_KEY = 0, SOURCE_COMPRESSION_ALGORITHMS = 'zstd'"


@pytest.mark.long(but="mysql-8.0")
@pytest.mark.parametrize("release", ["mysql-8.0", pytest.param("mysql-8.4", marks=pytest.mark.long), "mysql-9.7"])
def test_release_works_as_source_and_replica(release: str, pool: Pool) -> None:
    """Uses TLS, zstd and semi-sync on both sides. One replica uses file and position, and requests the public key."""
    source = pool.server(release, OPTIONS[Flavor.MYSQL])
    node = pool.node(source, {"source": {"tls": {"mode": "required"}, "compression": ["zstd"], "semi_sync": True}})
    chain = Chain(pool, Workload(source).create(), node)
    wait_for_node(source)
    semi_sync = {"plugin-load-add": "semisync_replica.so", "loose-rpl-semi-sync-replica-enabled": "ON"}
    by_gtid = pool.server(release, semi_sync)
    replicate(by_gtid, chain.upstream, options=TLS)
    by_file = chain.replica(FilePosition(), release)
    chain.workload.everything()
    source.kill()
    source.start()
    wait_for_node(source)
    chain.workload.everything()
    chain.converge(by_gtid, by_file)
    assert variable(source, "no_tx") == "0"
    assert text(by_gtid.sql("SHOW STATUS LIKE 'Rpl_semi_sync_replica_status'")[0][1]) == "ON"
    assert_files_equal(chain)


@pytest.mark.timeout(900)
@pytest.mark.long
def test_in_place_upgrade_then_switch_to_newer_release(pool: Pool, tmp_path: Path, reads: Reads) -> None:
    """As the manual prescribes, replicas are upgraded first. One is not, and works until tagged GTIDs appear."""
    source, newer = pool.server("mysql-8.0"), pool.server("mysql-9.7")
    replicate(newer, Upstream(source.port))
    keys = tmp_path / "keys.pem"
    keys.write_text("".join((server.data / "public_key.pem").read_text() for server in (source, newer)))
    chain = Chain(pool, Workload(source).create(), pool.node(source, {"source": {"public_key_file": str(keys)}}))
    old = chain.replica(release="mysql-8.0")
    replicas = [chain.replica(start, "mysql-9.7") for start in (None, FilePosition())]
    chain.workload.everything()
    source.stop()
    source.binaries = ensure("mysql-8.4")
    source.start(timeout=300)  # it upgrades its system tables first
    chain.workload.small()
    chain.converge(old)
    old.stop()
    chain.workload.everything()
    chain.converge(*replicas)
    assert_files_equal(chain)
    reads(source, "in-place upgrade from 8.0")

    chain = switch_to(chain, newer)
    chain.workload.everything()
    chain.converge(*replicas)
    reads(newer, "a switch to a newer version")
