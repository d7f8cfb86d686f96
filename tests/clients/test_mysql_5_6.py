"""MySQL 5.6 as a replica and as a source."""

from pathlib import Path

import pytest
from support.manual.compatibility import Reads, Works
from support.nodes.processes import NodeProcess
from support.servers.mysql56 import VERSION, Mysql56
from support.testbeds.fixtures import Pool

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.waiting import wait_until

pytestmark = [pytest.mark.thorough, pytest.mark.timeout(600)]
NAME = f"MySQL {VERSION} replica"


def write(source: Server, start: int, *, rounds: int = 3) -> None:
    """Write rows, updates, DDL and rotations that every version since 5.6 understands."""
    plain = [
        "SET NAMES utf8mb4 COLLATE utf8mb4_general_ci",
        "SET SESSION collation_server = utf8mb4_general_ci",
    ]
    if not isinstance(source, Mysql56):
        plain.append("SET SESSION default_collation_for_utf8mb4 = utf8mb4_general_ci")
    for number in range(start, start + rounds):
        source.sql(
            *plain,
            "CREATE DATABASE IF NOT EXISTS old CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci",
            "USE old",
            "CREATE TABLE IF NOT EXISTS t (id INT PRIMARY KEY, t VARCHAR(50), d DATETIME(3), x DECIMAL(20, 5),"
            " b LONGBLOB) CHARACTER SET utf8mb4 COLLATE utf8mb4_general_ci",
            f"INSERT INTO t VALUES ({number * 10}, 'ä€😀', NOW(3), 1.5, REPEAT('x', 100000)), ({number * 10 + 1}, NULL,"
            " NULL, -3, NULL)",
            "BEGIN",
            f"UPDATE t SET t = 'changed' WHERE id = {number * 10}",
            f"DELETE FROM t WHERE id = {number * 10 + 1}",
            "COMMIT",
            "FLUSH BINARY LOGS",
        )


def converge(source: Server, node: NodeProcess, replica: Mysql56) -> None:
    """Wait until the replica has the same data as the source."""

    def reached() -> bool:
        problem = replica.problem()
        assert not problem, problem
        try:
            return not differences(source, replica)
        except AssertionError:
            raise
        except Exception:  # noqa: BLE001  (a table that is not there yet)
            return False

    wait_until(reached, 90, f"{replica!r} to be as {source!r}", found=lambda: f"{replica.problem()} {node.log_tail()}")


def readable_source(pool: Pool) -> Server:
    """Start a MySQL 9.7 whose binlog 5.6 can read: its query events use no newer collations."""
    return pool.server(
        "mysql-9.7",
        {"character-set-server": "utf8mb4", "collation-server": "utf8mb4_general_ci", "binlog-row-metadata": "MINIMAL"},
    )


@pytest.mark.parametrize("gtid", [True, False], ids=["gtid", "file"])
def test_5_6_replica_follows_9_7_source(gtid: bool, pool: Pool, tmp_path: Path, works: Works) -> None:
    source = readable_source(pool)
    node = pool.node(source)
    with Mysql56(tmp_path / "replica", server_id=56) as replica:
        replica.follow(node.port, gtid=gtid, file=source.binary_logs()[0])
        write(source, 1)
        converge(source, node, replica)
        node.kill()
        write(source, 10)
        node.start()
        converge(source, node, replica)
    works(NAME, "auto-position" if gtid else "file and position", "MySQL 9.7.4")


@pytest.mark.parametrize("gtid", [True, False], ids=["gtid", "file"])
def test_5_6_replica_follows_5_6_source(gtid: bool, pool: Pool, tmp_path: Path, works: Works, reads: Reads) -> None:
    with Mysql56(tmp_path / "source", server_id=57) as source:
        node = pool.node(source)
        with Mysql56(tmp_path / "replica", server_id=56) as replica:
            replica.follow(node.port, gtid=gtid, file=source.binary_logs()[0])
            write(source, 1)
            converge(source, node, replica)
            source.kill()
            source.start()
            write(source, 10)
            converge(source, node, replica)
    works(NAME, "auto-position" if gtid else "file and position", f"MySQL {VERSION}")
    reads(source, "old event formats, with a kill")


def wait_outcome(source: Server, replica: Mysql56) -> str:
    """Wait for the outcome, and return "equal" or the error that stopped the replica."""
    found: list[str] = []

    def decided() -> bool:
        try:
            problem = replica.problem() or ("" if differences(source, replica) else "equal")
        except Exception as broken:  # noqa: BLE001  (a table that is not there yet, or a server that has crashed)
            problem = "" if replica.running else f"crashed: {broken}"
        found.append(problem)
        return bool(problem)

    wait_until(decided, 90, f"{replica!r} to be as {source!r}, or to stop", found=replica.log_tail)
    return found[-1]


@pytest.mark.parametrize("gtid", [True, False], ids=["gtid", "file"])
def test_5_6_replica_applies_everything_before_tagged_gtid_and_stops(gtid: bool, pool: Pool, tmp_path: Path) -> None:
    """There is no control run against a real 9.7, which has no authentication plugin that 5.6 supports."""
    source = readable_source(pool)
    node = pool.node(source)
    with Mysql56(tmp_path / "replica", server_id=56) as replica:
        replica.follow(node.port, gtid=gtid, file=source.binary_logs()[0])
        write(source, 1)
        converge(source, node, replica)
        source.sql("SET gtid_next = 'AUTOMATIC:tag'", "INSERT INTO old.t (id) VALUES (1)")
        assert wait_outcome(source, replica).startswith("Relay log read failure: Could not parse relay log event entry")
        assert replica.sql("SELECT COUNT(*) FROM old.t WHERE id = 1") == [(0,)]
        source.sql("DELETE FROM old.t WHERE id = 1")
        assert differences(source, replica) == []
