"""Run the manual's tasks for a cluster without failover on one cluster, with MySQL and with MariaDB, and check that
the restored server has every row.

Only the names differ: each machine is a directory with a loopback address, and the servers have other ports.
"""

import subprocess
from pathlib import Path

import pytest
from support.manual.documents import blocks
from support.manual.reader import Reader
from support.manual.shell import Shell
from support.paths import ROOT
from support.testbeds.chain import SOURCE
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until

RUN, CHECK = "## Run it", "## Check the result"
GROW = "docs/tasks/grow-to-three-nodes.md"
PASSWORD = "docs/tasks/change-a-password.md"
CERTIFICATES = "docs/tasks/renew-certificates.md"
MONITOR = "docs/tasks/monitor.md"
PURGE = "docs/tasks/free-disk-space.md"
QUORUM = "docs/tasks/recover-from-lost-quorum.md"
PROMOTE = "docs/tasks/promote-a-replica-by-hand.md"
REPLACE = "docs/tasks/replace-a-node.md"
BACKUP = "docs/tasks/back-up-without-an-archive.md"


def all_blocks(page: str) -> list[str]:
    return blocks(page, (ROOT / page).read_text().partition("\n")[0])


@pytest.mark.parametrize(
    "page",
    [
        *(GROW, CERTIFICATES, PROMOTE, REPLACE, BACKUP),
        *(f"docs/tasks/{name}.md" for name in ("retire-a-replica", "retire-a-server", "turn-failover-off", "upgrade")),
    ],
)
def test_blocks_stop_at_first_failed_command(page: str, tmp_path: Path) -> None:
    """By default a shell continues, and could replace a working password or promote a replica that lacks rows."""
    programs = "kingbus mysql mysqldump mysqlbinlog mariadb-dump mariadb-binlog scp ssh rm mv cluster/update.sh"
    failing = "".join(f"{name}() {{ echo {name} >> called; return 1; }}\n" for name in programs.split())
    for number in (1, 2, 3):
        (tmp_path / f"cluster/node-{number}.example").mkdir(parents=True)
    assert all_blocks(page)
    for block in all_blocks(page):
        (tmp_path / "called").write_text("")
        subprocess.run(["bash", "-c", failing + block], cwd=tmp_path, check=False, capture_output=True, timeout=30)
        assert len((tmp_path / "called").read_text().splitlines()) <= 1, block


@pytest.mark.timeout(900)
@pytest.mark.parametrize("shell", Flavor, ids=str, indirect=True)
@pytest.mark.long
def test_cluster_tasks_work_on_one_cluster(shell: Shell, pool: Pool) -> None:
    db1, db2, db3 = shell.source, *(pool.server(SOURCE[shell.source.flavor]) for _ in range(2))
    reader = Reader(shell, db1=db1, db2=db2, db3=db3)
    reader.type("kingbus source prepare db1:3306")
    reader.type("kingbus setup node-1.example\ncluster/install.sh\n. cluster/env")
    first = shell.directory / "cluster" / f"{shell.network}1"
    shell.use_files(f"{first}/token", f"{first}/peer/ca.crt")
    replicate(db2, Upstream(3306, password=(first / "repl.password").read_text(), host=f"{shell.network}1"))
    db1.sql("CREATE DATABASE shop", "CREATE TABLE shop.t (a INT PRIMARY KEY)", "INSERT INTO shop.t VALUES (1)")

    reader.set_up(GROW, RUN)
    shell.wait_voters(3)
    reader.watch(GROW, CHECK, until=r"(?s)follower.*follower")

    renew_certificates(reader, first)
    change_passwords(reader, first)
    db1.sql("FLUSH BINARY LOGS", "FLUSH BINARY LOGS", "INSERT INTO shop.t VALUES (2)")
    wait_caught_up(db1, db2)
    purge(reader)
    reader.watch(MONITOR, CHECK, until="^Healthy")
    recover_from_lost_quorum(reader)

    db1.sql("SET GLOBAL read_only = ON")
    reader.follow(PROMOTE, RUN)
    if db1.flavor is Flavor.MARIADB:
        db1.sql("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
    db2.sql("INSERT INTO shop.t VALUES (3)", "CREATE DATABASE other")
    replicate(db1, Upstream(3306, password=(first / "repl.password").read_text().strip(), host=f"{shell.network}2"))
    wait_caught_up(db2, db1)
    reader.servers.update(db1=db2, db2=db1)

    reader.set_up(REPLACE, "## 1. Add the new host")  # with a certificate from the new CA
    shell.wait_voters(4)
    reader.follow(REPLACE, "## 2. Remove the old node")
    shell.wait_voters(3)
    assert "node-3" not in reader.watch(REPLACE, CHECK, until=r"(?s)follower.*follower")

    reader.follow(BACKUP, RUN)
    db2.sql(
        "INSERT INTO shop.t VALUES (4)", "CREATE TABLE other.t (a INT PRIMARY KEY)", "INSERT INTO other.t VALUES (1)"
    )
    db2.sql("ALTER USER kingbus IDENTIFIED BY 'newer'")
    wait_until(lambda: shell.executed() == executed_gtids(db2), 120, "the cluster to have it, too")
    reader.type(reader.blocks(BACKUP, RUN)[-1])
    reader.follow(BACKUP, "### Restore")
    assert differences(db2, db3) == []


def renew_certificates(reader: Reader, first: Path) -> None:
    old = (first / "peer/ca.crt").read_text()
    reader.follow(CERTIFICATES, RUN)
    assert old not in (first / "peer/ca.crt").read_text()
    for number in (1, 2, 3):
        reader.shell.wait(f"node {number} to use its new certificate", number, ready=True)
    reader.watch(CERTIFICATES, CHECK, until="^Healthy")


def change_passwords(reader: Reader, first: Path) -> None:
    old = (first / "repl.password").read_bytes()
    assert "stays valid" not in reader.type("kingbus passwords rotate --all --replica db2:3306")
    assert (first / "repl.password").read_bytes() != old
    reader.watch(PASSWORD, CHECK, until="^Healthy")
    logged = b"".join(file.read_bytes() for file in reader.servers["db1"].directory.rglob("binlog.0*"))
    assert b"ALTER USER" in logged
    assert (first / "source.password").read_bytes().strip() not in logged


def purge(reader: Reader) -> None:
    """Repeat the purge: a node keeps files until it has learnt that its replica has left them."""
    reader.watch(PURGE, RUN, until=r"^Oldest left +binlog\.000003$")
    wait_until(lambda: "binlog.000002" not in reader.type("kingbus binlogs list"), 120, "the files to be purged")
    reader.watch(PURGE, CHECK, until="^Healthy")


def recover_from_lost_quorum(reader: Reader) -> None:
    shell, lost = reader.shell, "node-2.example node-3.example"
    before = shell.status()["cluster_id"]
    stop = "kill $pid; while kill -0 $pid 2>/dev/null; do sleep 0.1; done"
    reader.type(f"for host in {lost}; do pid=$(cat machines/$host/pid); {stop}; rm -r machines/$host/data; done")
    shell.wait("the node that is left to know that it is alone", leader=None)
    wait_until(lambda: "a quorum needs 2 of 3" in str(shell.status().get("waiting_for")), 120, "it to say so")
    reader.watch(QUORUM, "## 1. Bring the nodes back", until="^Down")

    heading = "## 2. If most disks are lost permanently"
    reader.follow(QUORUM, heading, 0)
    shell.wait("it to serve again", ready=True)
    assert shell.status()["cluster_id"] != before
    reader.type(f"for host in {lost}; do ssh -n root@$host systemctl start kingbus; done")
    reader.follow(QUORUM, heading, 1)
    shell.wait_voters(3)
    reader.watch(QUORUM, CHECK, until="^Healthy")
