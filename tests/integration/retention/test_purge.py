"""A purge removes the same files and GTIDs as on a real server, and replicas get the same errors."""

import json

import pymysql
import pytest
from pymysql.err import MySQLError as ClientError
from support.commands import kingbus
from support.jobs.archives import wait_purged_locally
from support.nodes.processes import NodeProcess
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Server, text
from kingbus_node.demo.servers.replication import Upstream, replicate, status
from kingbus_node.demo.waiting import wait_until


def query(node: NodeProcess, statement: str) -> list[list[str]]:
    """Run a statement on the node, and return the rows as text."""
    connection = pymysql.connect(host="127.0.0.1", port=node.port, user=REPLICATION_USER, password=REPLICATION_PASSWORD)
    with connection, connection.cursor() as cursor:
        cursor.execute(statement)
        return [[text(value) for value in row] for row in cursor.fetchall()]


def logs(node: NodeProcess) -> list[str]:
    return [row[0] for row in query(node, "SHOW BINARY LOGS")]


def io_error(replica: Server) -> str:
    now = status(replica)
    return now.io_error if now else ""


def refusal(replica: Server) -> str:
    """Wait until the replica is refused with error 1236, and return the message."""
    wait_until(lambda: "1236" in io_error(replica), 60, "error 1236", found=lambda: io_error(replica))
    return io_error(replica)


def three_files(chain: Chain) -> list[str]:
    for _ in range(2):
        chain.workload.small()
        chain.workload.flush_logs()
    chain.workload.small()
    chain.wait_node()
    return chain.source.binary_logs()


@pytest.mark.long(but="mariadb")
def test_a_purge_at_the_node_is_the_same_as_at_the_source(chain: Chain) -> None:
    files = three_files(chain)
    assert logs(chain.node) == files
    purge = f"PURGE BINARY LOGS TO '{files[-2]}'"
    query(chain.node, purge)
    assert logs(chain.node) == files[-2:]

    def purged_at_source() -> bool:
        """MariaDB keeps a file for as long as an engine might need it to recover."""
        chain.source.sql(purge)
        return chain.source.binary_logs() == files[-2:]

    wait_until(purged_at_source, 60, "the source to purge", found=lambda: str(chain.source.binary_logs()))
    if chain.source.flavor is Flavor.MYSQL:
        gone = "SELECT @@GLOBAL.gtid_purged"
        assert query(chain.node, gone)[0][0] == text(chain.source.value(gone)) != ""
    behind_node, behind_source = (chain.pool.server(SOURCE[chain.source.flavor]) for _ in range(2))
    replicate(behind_node, chain.upstream)
    replicate(behind_source, Upstream(chain.source.port))
    error = refusal(behind_node)
    assert error == refusal(behind_source)
    assert chain.source.flavor is Flavor.MARIADB or "the missing transactions are '" in error
    chain.node.stop()
    chain.node.start()
    assert logs(chain.node) == files[-2:]


@pytest.mark.long(but="mysql")
def test_purge_names_disconnected_replica_that_it_cuts_off(chain: Chain) -> None:
    replica = chain.replica()
    chain.converge(replica)
    word = "REPLICA" if chain.source.flavor is Flavor.MYSQL else "SLAVE"
    position = chain.source.sql("SHOW BINARY LOGS")[-1]

    def left() -> dict[str, object] | None:
        (one,) = json.loads(kingbus(chain.node, "replicas", "list", "--all", "-o", "json").stdout)
        return None if one["connected"] else one

    replica.sql(f"STOP {word}")
    one = wait_until(left, 60, "the replica to have left")
    assert (one["file"], one["position"], one["error"]) == (text(position[0]), position[1], None)
    chain.node.stop()
    chain.node.start()
    assert left() == one
    files = three_files(chain)
    purge = ("binlogs", "purge", "--to", files[-1])
    assert str(one["id"]) in kingbus(chain.node, *purge, "--dry-run").stdout
    refused = kingbus(chain.node, *purge, check=False)  # nobody can be asked
    assert (refused.returncode, str(one["id"]) in refused.stderr, logs(chain.node)) == (1, True, files)
    assert str(one["id"]) in kingbus(chain.node, *purge, "--yes").stderr
    assert logs(chain.node) == files[-1:]
    replica.sql(f"START {word}")
    assert "1236" in refusal(replica)
    error = wait_until(lambda: (left() or {}).get("error"), 60, "the refusal to be known")
    assert str(error) in refusal(replica)


@pytest.mark.long(but="mariadb")
def test_purge_before_date_keeps_the_current_file(chain: Chain) -> None:
    files = three_files(chain)
    query(chain.node, "PURGE BINARY LOGS BEFORE '2001-01-01'")
    assert logs(chain.node) == files
    query(chain.node, "PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY")
    assert logs(chain.node) == files[-1:]
    chain.workload.small()
    chain.wait_node()
    with pytest.raises(ClientError, match="Target log not found in binlog index") as caught:
        query(chain.node, f"PURGE BINARY LOGS TO '{files[0]}'")
    assert caught.value.args[0] == 1373


@pytest.mark.long(but="mariadb")
def test_size_retention_purges_without_breaking_connected_replica(pool: Pool, flavor: Flavor) -> None:
    """Far more is written than retained, but a replica that keeps up misses nothing."""
    keep = {"max_bytes": 1 << 20, "max_age": None}
    settings = {"storage": {"min_free_bytes": 0, "segment_bytes": 128 << 10, "retention": keep}}
    chain = Chain.start(pool, flavor, settings=settings)
    replica = chain.replica()
    chain.converge(replica)  # nothing is kept for one that has not connected yet
    for _ in range(8):
        chain.workload.blobs((200_000, 300_000))
        chain.workload.flush_logs()
    chain.converge(replica)

    def stored() -> int:
        storage = chain.node.status()["storage"]
        assert isinstance(storage, dict)
        return int(storage["bytes"])

    wait_until(lambda: stored() <= 1 << 20, 60, "old binlogs to go", found=lambda: str(stored()))
    assert len(logs(chain.node)) < len(chain.source.binary_logs())
    chain.workload.small()
    chain.converge(replica)
    assert "1236" in refusal(chain.replica())


def test_disconnected_replica_keeps_binlogs_and_status_shows_expiry(pool: Pool) -> None:
    retention = {"max_bytes": "200KB", "keep_for_replicas_for": "6h"}
    chain = Chain.start(pool, Flavor.MYSQL, settings={"storage": {"segment_bytes": "64KiB", "retention": retention}})
    replica = chain.replica()
    chain.converge(replica)
    replica.sql("STOP REPLICA")
    chain.node.stop()
    remembered = chain.node.data / "replicas.json"
    (known,) = json.loads(remembered.read_text())
    remembered.write_text(json.dumps([known | {"last_seen": known["last_seen"] - 1800}]))
    chain.node.start()
    for _ in range(3):
        chain.workload.blobs((250_000,))
        chain.workload.flush_logs()

    def health() -> str:
        return str(chain.node.status()["verdict"])

    wait_until(lambda: "(user repl) needs are purged in 5 h" in health(), 60, "a warning", found=health)
    replica.sql("START REPLICA")
    chain.converge(replica)
    wait_purged_locally(chain.node)
