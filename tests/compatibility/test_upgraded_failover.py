"""A cluster that the last release has set up keeps its failover, although its admin account cannot compare servers."""

import json
import re
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.manual.installed import machine
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.servers.stock import StockServer
from support.testbeds.fixtures import Pool

from compatibility.observe import TIMEOUT
from compatibility.versions import LATEST, released_code
from kingbus_node.api.problem_codes import ProblemCode
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until

NODES = (1, 2, 3)


@pytest.fixture
def servers(pool: Pool) -> list[StockServer]:
    return [pool.add(StockServer(ensure("mysql-8.4"), pool.directory / name)) for name in ("db1", "db2")]


@pytest.fixture
def shell(servers: list[StockServer], tmp_path: Path) -> Iterator[Shell]:
    shell = Shell(tmp_path, servers[0])
    yield shell
    shell.end()


@pytest.mark.timeout(600)
def test_upgraded_cluster_promotes_before_its_first_comparison(shell: Shell, servers: list[StockServer]) -> None:
    db1, db2 = servers
    reader = Reader(shell, db1=db1, db2=db2)
    db1.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (id INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")

    def status():
        return json.loads(reader.type("kingbus status -o json 2>/dev/null || true"))

    def wait_status(condition, what):
        def met():
            return found if condition(found := status()) else None

        return wait_until(met, TIMEOUT, what, found=lambda: reader.type("kingbus status || true"))

    def is_protected(found):
        return (found["protected"] or {}).get("state") == "protected"

    def cannot_compare(found):
        return ProblemCode.COMPARISON_FAILS in [one["code"] for one in found["verdict"]["findings"]]

    def is_proved(found):
        return any(one["proved"] for one in found["servers"])

    for number in NODES:
        (machine(shell, number) / "etc/kingbus").mkdir(parents=True)
        (machine(shell, number) / "release").write_text(str(released_code(LATEST)))
    reader.type(
        f"export PYTHONPATH={released_code(LATEST)}\n"
        "kingbus source prepare db1:3306 --candidate db2:3306\n"
        "kingbus setup node-1.example node-2.example node-3.example\n"
        "cluster/install.sh\n. cluster/env\n"
        "kingbus replicas add db2:3306 --from db1:3306 --method dump\n"
        "unset PYTHONPATH"
    )
    wait_status(is_protected, "the release to protect the source")
    assert db1.value("SELECT Select_priv FROM mysql.user WHERE User = 'kingbus_admin'") == "N"

    for number in NODES:
        (machine(shell, number) / "release").unlink()
        reader.type(f"ssh -n root@{shell.network}{number} 'systemctl restart kingbus'\nkingbus wait nodes")
        wait_status(is_protected, f"protection with {number} upgraded nodes")
    found = wait_status(cannot_compare, "the leader to find that it cannot compare")
    assert (found["verdict"]["state"], is_protected(found), is_proved(found)) == ("degraded", True, False)

    db1.sql("INSERT INTO shop.t VALUES (2)")
    reader.type("kingbus source promote db2:3306")
    db2.sql("INSERT INTO shop.t VALUES (3)")
    wait_caught_up(db2, db1)
    assert db1.sql("SELECT id FROM shop.t") == [(1,), (2,), (3,)]
    assert not is_proved(wait_status(lambda found: is_protected(found) and cannot_compare(found), "protection again"))

    printed = " ".join(reader.type("kingbus status || true").split())
    advice = re.search(r"admin account lacks .*?`(kingbus [^`]+)`", printed)
    assert advice, printed
    reader.type(advice[1])
    wait_status(lambda found: is_proved(found) and found["verdict"]["state"] == "healthy", "the first comparison")
