"""Sources that are set up in ways that binlog servers stumble over, and chains longer than one node."""

from pathlib import Path

import pytest
from support.manual.compatibility import Reads
from support.servers.keyring import with_keyring
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import Options
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up

ENCRYPTED = "binlog encrypted at rest"


def check(chain: Chain, reads: Reads, mode: str) -> None:
    """Run the full workload, and assert that a replica converges and all files are equal."""
    replica = chain.replica()
    chain.workload.everything()
    chain.converge(replica)
    assert_files_equal(chain)
    reads(chain.source, mode)


@pytest.mark.long
def test_source_with_custom_log_bin_path_and_name(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    options: Options = {"log-bin": "../db-1_binary-log-with-quite-a-long-name"}
    check(Chain.start(pool, flavor, options=options), reads, "log_bin elsewhere, under another name")


@pytest.mark.long(but="mariadb")
def test_a_source_that_is_itself_a_replica(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    """Its binlog holds transactions of several servers, with their server ids and UUIDs."""
    origin = pool.server(SOURCE[flavor])
    workload = Workload(origin).create()
    source = pool.server(SOURCE[flavor])
    replicate(source, Upstream(origin.port))
    wait_caught_up(origin, source)
    chain = Chain(pool, Workload(source), pool.node(source))
    replica = chain.replica()
    workload.everything()
    wait_caught_up(origin, source)
    source.sql("CREATE DATABASE own", "CREATE TABLE own.t (id INT PRIMARY KEY)", "INSERT INTO own.t VALUES (1), (2)")
    chain.converge(replica)
    assert_files_equal(chain)
    reads(source, "itself a replica")


@pytest.mark.long(but="mariadb")
def test_a_node_is_the_source_of_another_node(chain: Chain) -> None:
    """The second node's files equal the first node's, and therefore the source's."""
    endpoint = f"127.0.0.1:{chain.node.port}"
    ids: Settings = {"source": {"endpoints": [endpoint], "server_id": 900_200}, "serve": {"server_id": 900_201}}
    second = Chain(chain.pool, chain.workload, chain.pool.node(chain.source, ids))
    with chain.workload.in_background():
        replica = second.replica()
        chain.workload.everything()
        chain.node.kill()
        chain.workload.everything()
        chain.node.start()
    second.converge(replica)
    assert_files_equal(second)


@pytest.mark.long
def test_semi_sync_replica_converges(pool: Pool, flavor: Flavor) -> None:
    """The replica may send acknowledgements. Nothing waits for them, because it only receives committed events."""
    options: dict[Flavor, Options] = {
        Flavor.MYSQL: {"plugin-load-add": "semisync_replica.so", "loose-rpl-semi-sync-replica-enabled": "ON"},
        Flavor.MARIADB: {"rpl-semi-sync-slave-enabled": "ON"},
    }
    chain = Chain.start(pool, flavor)
    replica = chain.replica(options=options[flavor])
    chain.workload.everything()
    chain.converge(replica)


@pytest.mark.long(but="mysql")
def test_prepared_xa_transactions_complete_after_crash(chain: Chain, reads: Reads) -> None:
    replica = chain.replica()
    chain.source.sql("CREATE TABLE w.branches (name VARCHAR(20) PRIMARY KEY)")
    for name in ("'committed'", "'rolled back'"):
        chain.source.sql(
            "USE w", f"XA START {name}", f"INSERT INTO branches VALUES ({name})", f"XA END {name}", f"XA PREPARE {name}"
        )
    chain.source.kill()
    chain.node.kill()
    chain.source.start()
    chain.node.start(ready=False)
    chain.source.sql("XA COMMIT 'committed'", "XA ROLLBACK 'rolled back'")
    chain.workload.small()
    chain.converge(replica)
    assert chain.source.sql("SELECT * FROM w.branches") == [("committed",)]
    assert_files_equal(chain)
    reads(chain.source, "XA transactions prepared before a crash, ended after it")


@pytest.mark.parametrize("size", [4096, 1 << 20])
@pytest.mark.long(but="mariadb-1048576")
def test_source_with_small_max_binlog_size(size: int, pool: Pool, flavor: Flavor, reads: Reads) -> None:
    """Most transactions then cause a rotation, and a large one overshoots the limit by far."""
    check(Chain.start(pool, flavor, options={"max-binlog-size": size}), reads, "small files, many rotations")


@pytest.mark.long(but="mariadb")
def test_a_source_whose_row_images_are_minimal(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    chain = Chain.start(pool, flavor, options={"binlog-row-image": "MINIMAL"})
    check(chain, reads, "binlog_row_image=MINIMAL")


def test_a_mariadb_source_that_compresses_all_events(pool: Pool, reads: Reads) -> None:
    options: Options = {"log-bin-compress": "ON", "log-bin-compress-min-len": 10}
    check(Chain.start(pool, Flavor.MARIADB, options=options), reads, "compressed events (log_bin_compress)")


def test_a_mysql_source_whose_binlog_is_encrypted_at_rest(pool: Pool, reads: Reads) -> None:
    """The server needs a keyring component, so it runs from a directory with a manifest that loads one."""
    source = with_keyring(pool.new_server("mysql-9.7", {"binlog-encryption": "ON"})).start()
    chain = Chain(pool, Workload(source).create(), pool.node(source, {"storage": {"encrypted_volume": True}}))
    check(chain, reads, ENCRYPTED)
    name = source.binary_logs()[0]
    assert (source.data / name).read_bytes()[:4] == b"\xfdbin"
    assert source.table("SHOW BINARY LOGS")[0]["Encrypted"] == "Yes"


@pytest.mark.parametrize("release", ["mariadb-10.11", "mariadb-11.8"])
@pytest.mark.long(but="mariadb-10.11")
def test_a_mariadb_source_whose_binlog_is_encrypted_at_rest(
    release: str, pool: Pool, tmp_path: Path, reads: Reads
) -> None:
    keys = tmp_path / "keys.txt"
    keys.write_text("1;0123456789abcdef0123456789abcdef\n")
    keys.chmod(0o644)
    source = pool.server(
        release,
        {
            "plugin-load-add": "file_key_management",
            "file-key-management-filename": str(keys),
            "encrypt-binlog": "ON",
        },
    )
    chain = Chain(pool, Workload(source).create(), pool.node(source, {"storage": {"encrypted_volume": True}}))
    replica = chain.replica(release=release)
    chain.workload.everything()
    chain.node.kill()
    chain.workload.everything()
    chain.node.start()
    chain.converge(replica)
    reads(source, ENCRYPTED)


@pytest.mark.long
def test_mysql_source_with_hundreds_of_server_uuids(pool: Pool, reads: Reads) -> None:
    """As after many failovers: some UUIDs are old and purged, some have gaps, and some first appear later."""
    before = ",\n".join(f"{uuid(n)}:1-{n * 3}:{n * 3 + 2}-{n * 3 + 9}" for n in range(1, 301))
    start = ("RESET BINARY LOGS AND GTIDS", f"SET GLOBAL gtid_purged = '{before}'")
    source, replica = pool.server(SOURCE[Flavor.MYSQL]), pool.server(SOURCE[Flavor.MYSQL])
    source.sql(*start)
    replica.sql(*start)
    chain = Chain(pool, Workload(source).create(), pool.node(source))
    replicate(replica, chain.upstream)
    source.sql("CREATE TABLE w.t (id INT PRIMARY KEY, who INT)")
    for n in range(280, 330):
        for number in (n * 3 + 1, 5000, 4998):
            source.sql(
                f"SET gtid_next = '{uuid(n)}:{number}'",
                "BEGIN",
                f"INSERT INTO w.t VALUES ({n * 10000 + number}, {n})",
                "COMMIT",
            )
        if n % 10 == 0:
            chain.workload.flush_logs()
            chain.node.kill()
            chain.node.start()
    chain.workload.everything()
    chain.converge(replica)
    assert_files_equal(chain)
    assert executed_gtids(replica) == executed_gtids(source) == chain.node.executed_gtids()
    reads(source, "sets of hundreds of UUIDs, with gaps")


def uuid(n: int) -> str:
    return f"{n:08x}-aab4-11df-86ab-c80aa9429562"


def test_mariadb_source_with_many_domains_and_server_ids(pool: Pool, reads: Reads) -> None:
    chain = Chain.start(pool, Flavor.MARIADB)
    replica = chain.replica()
    chain.source.sql("CREATE TABLE w.t (id INT PRIMARY KEY)")
    for n in range(60):
        chain.source.sql(
            f"SET SESSION gtid_domain_id = {n % 20}",
            f"SET SESSION server_id = {1000 + n}",
            f"INSERT INTO w.t VALUES ({n})",
        )
        if n % 20 == 10:
            chain.workload.flush_logs()
            chain.node.kill()
            chain.node.start()
    chain.workload.everything()
    chain.converge(replica)
    assert_files_equal(chain)
    reads(chain.source, "many domains and server ids")
