"""Unusable sources and unservable requests get a clear refusal, and replication resumes once the cause is fixed."""

import pytest
from support.commands import kingbus
from support.manual.compatibility import Reads
from support.nodes.processes import NodeProcess
from support.nodes.status import wait_source_refused
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import FilePosition, replicate, status
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message


def source_of(node: NodeProcess) -> tuple[str, str]:
    """Return the source's state and error from the node's status."""
    source = node.status()["source"]
    assert isinstance(source, dict)
    return str(source["state"]), str(source["error"])


def wait_connected(node: NodeProcess) -> None:
    wait_until(lambda: source_of(node)[0] == "connected", 30, "the connection", found=lambda: str(source_of(node)))


@pytest.mark.long(but="mariadb")
def test_a_wrong_password_is_refused_until_it_is_right(pool: Pool, flavor: Flavor, reads: Reads) -> None:
    source = pool.server(SOURCE[flavor])
    source.sql("ALTER USER repl@'%' IDENTIFIED BY 'another'")
    node = pool.node(source, ready=False)
    wait_source_refused(node, "Access denied for user 'repl'")
    assert "replication" not in source_of(node)[1].replace("replication user", "")
    source.sql("ALTER USER repl@'%' IDENTIFIED BY 'replication'")
    wait_connected(node)
    reads(source, "a wrong password: refused until it is right")


def test_a_missing_privilege_is_refused_until_it_is_granted(pool: Pool, flavor: Flavor) -> None:
    source = pool.server(SOURCE[flavor])
    source.sql("REVOKE REPLICATION SLAVE ON *.* FROM repl@'%'")
    node = pool.node(source, ready=False)
    wait_source_refused(node, "REPLICATION SLAVE")
    source.sql("GRANT REPLICATION SLAVE ON *.* TO repl@'%'")
    wait_connected(node)


def test_the_sources_own_server_id_is_refused(pool: Pool, flavor: Flavor) -> None:
    source = pool.server(SOURCE[flavor])
    node = pool.node(source, {"source": {"server_id": source.server_id}}, ready=False)
    wait_source_refused(node, f"has server_id {source.server_id}, the same as this cluster")


def test_a_source_without_a_binlog_is_refused(pool: Pool, flavor: Flavor) -> None:
    source = pool.server(SOURCE[flavor], {"log-bin": "OFF", "skip-log-bin": None})
    node = pool.node(source, ready=False)
    wait_source_refused(node, "has binary logging disabled")


@pytest.mark.long(but="mysql")
def test_a_source_of_another_flavor_than_configured_is_refused(pool: Pool, flavor: Flavor) -> None:
    other = Flavor.MARIADB if flavor is Flavor.MYSQL else Flavor.MYSQL
    node = pool.node(pool.server(SOURCE[flavor]), {"source": {"flavor": str(other)}}, ready=False)
    wait_source_refused(node, f"but source.flavor is {other}")


@pytest.mark.long(but="mysql")
def test_mixed_binlog_format_warns_and_replicates(pool: Pool, flavor: Flavor) -> None:
    chain = Chain.start(pool, flavor, options={"binlog-format": "MIXED"})
    assert "binlog_format = MIXED, expected ROW" in chain.node.log.read_text()
    chain.workload.small()
    chain.converge(chain.replica())


@pytest.mark.long(but="mariadb")
def test_a_source_that_purged_what_the_node_needs_is_refused(chain: Chain) -> None:
    chain.workload.everything()
    chain.wait_node()
    chain.node.stop()
    chain.workload.everything()
    chain.workload.flush_logs()
    last = chain.source.binary_logs()[-1]

    def purged() -> bool:
        """The source keeps files that MariaDB's recovery needs, or that a dump it still considers alive is reading."""
        chain.source.sql(f"PURGE BINARY LOGS TO '{last}'")
        return chain.source.binary_logs() == [last]

    wait_until(purged, 60, f"all files before {last} to be purged")
    chain.node.start(ready=False)
    wait_source_refused(chain.node, "purged")
    if chain.source.flavor is Flavor.MYSQL:  # on MariaDB, the refusal is the server's own
        (advice,) = Message(read_message(source_of(chain.node)[1])).commands
        assert advice.words == ("source", "switch", f"127.0.0.1:{chain.source.port}", "--accept-purged")
        kingbus(chain.node, *advice.words)
        wait_connected(chain.node)


@pytest.mark.parametrize("rounds", [1, 3], ids=["has less", "has more"])
@pytest.mark.long(but="mysql-has less")
def test_a_source_that_was_reset_is_refused(rounds: int, chain: Chain) -> None:
    """It has different transactions under the same GTIDs, and none of them may reach a replica."""
    chain.workload.everything()
    chain.source.sql("DROP DATABASE w")
    chain.wait_node()
    before = chain.node.executed_gtids()
    chain.node.stop()
    chain.source.sql("RESET BINARY LOGS AND GTIDS" if chain.source.flavor is Flavor.MYSQL else "RESET MASTER")
    workload = Workload(chain.source).create()
    for _ in range(rounds):
        workload.everything()
    chain.node.start(ready=False)
    wait_source_refused(chain.node, "reset")
    assert chain.node.executed_gtids() == before


@pytest.mark.long(but="mariadb")
def test_replica_that_needs_gtids_before_start_gets_error_1236(pool: Pool, flavor: Flavor) -> None:
    source = pool.server(SOURCE[flavor])
    workload = Workload(source).create()
    workload.everything()
    node = pool.node(source, {"source": {"start": "current"}})
    chain = Chain(pool, workload, node)
    workload.small()
    replica = chain.replica()
    expected = (
        "Cannot replicate because the source purged required binary logs"
        if flavor is Flavor.MYSQL
        else "Could not find GTID state requested by slave in any binlog files"
    )
    wait_until(lambda: io_error(replica) or None, 30, "an error")
    assert "1236" in io_error(replica)
    assert expected in io_error(replica)


@pytest.mark.parametrize(
    ("start", "expected"),
    [
        (FilePosition("binlog.000009"), "Could not find first log file name in binary log index file"),
        (FilePosition("binlog.000001", 99_999_999), "position"),
        (FilePosition("binlog.000001", 300), "1236"),
    ],
)
@pytest.mark.long(but="mariadb-*")
def test_invalid_file_or_position_gets_error_1236(start: FilePosition, expected: str, chain: Chain) -> None:
    replica = chain.pool.server(SOURCE[chain.source.flavor])
    replicate(replica, chain.upstream, start)
    wait_until(lambda: io_error(replica) or None, 30, "an error")
    assert "1236" in io_error(replica)
    assert expected in io_error(replica)


def io_error(replica: Server) -> str:
    now = status(replica)
    return now.io_error if now else ""
