"""An administrator's first week on stock MySQL, as the manual prints it, on three nodes and under writes."""

import re
import shutil
from collections import Counter
from contextlib import closing
from pathlib import Path
from urllib.error import HTTPError

import pymysql
import pytest
from pymysql.constants import ER
from support.jobs.adding_replicas import supervised
from support.manual.documents import blocks
from support.manual.installed import machine, starts
from support.manual.week import Administrator
from support.workloads.repeating import repeating

from kingbus_node.demo.nodes.forwarder import Forwarder
from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.instance import connect
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.demo.workload.ledger import Ledger

ORDERS = [(1, "tea"), (2, "coffee"), (3, "cocoa")]
CDC = "orders-cdc"
KINDS_OF_COMMAND = r"kingbus |cluster/install\.sh$|\. cluster/env$|openssl rand |ssh .* systemctl "


@pytest.fixture
def dba(pool, tmp_path):
    """Return the administrator of db1, which has an application and no GTIDs."""
    dba = Administrator(pool, "mysql-8.4", tmp_path)
    source = dba.servers["db1"]
    Ledger.create(source)
    source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT PRIMARY KEY, item VARCHAR(9))",
        "CREATE TABLE shop.card_numbers (id INT PRIMARY KEY)",
        f"INSERT INTO shop.orders VALUES {', '.join(map(str, ORDERS))}",
        "CREATE USER app",
        "GRANT SELECT, INSERT ON ledger.* TO app",
    )
    assert source.value("SELECT @@gtid_mode") == "OFF"
    yield dba
    dba.shell.end()


@pytest.mark.long
@pytest.mark.timeout(1800)
def test_first_week_needs_few_commands_no_sql_and_few_restarts(dba, store):
    days = (
        start_and_add_a_replica,
        turn_failover_on,
        lambda dba: add_an_archive_and_a_backup(dba, store),
        add_a_cdc_user,
        fail_over_and_back,
        undo_a_delete,
        change_all_passwords,
        restart_both_servers,
        add_and_retire_a_server,
        replace_a_disk,
    )
    with closing(Forwarder(dba.source_address)) as balancer, Ledger(balancer.port, "app", clients=2, pause=0.1) as app:
        for day in days:
            day(dba)
            done = app.progress
            wait_until(lambda done=done: app.progress > done, 120, f"writes after {dba.commands[-1]}")

    db1, source, db3 = dba.servers.values()
    assert app.lost_commits(source) == []
    for replica in (db1, db3):
        wait_caught_up(source, replica)
        assert (differences(source, replica), executed_gtids(replica)) == ([], executed_gtids(source))
    assert read_as_cdc(dba.hosts[0], (dba.cluster / f"{CDC}.password").read_text()) == ORDERS

    assert len(dba.commands) <= 25, dba.commands
    assert [command for command in dba.commands if not re.match(KINDS_OF_COMMAND, command)] == []
    assert (dba.sql, len(dba.yaml)) == ([], 1)
    node_starts = starts(dba.shell)
    assert len(node_starts) == 3
    assert sum(node_starts) - 3 <= 7, node_starts
    print(f"{len(dba.commands)} commands, {sum(node_starts) - 3} node restarts", *dba.commands, sep="\n")


def start_and_add_a_replica(dba):
    dba.follow("set-up-a-cluster", "## 1. Prepare the source")
    dba.follow("set-up-a-cluster", "## 2. Start the nodes")
    with supervised(dba.new_server("db2")):
        dba.follow("add-a-replica", db3="db2", db2="db1")
    dba.wait_healthy("db1")


def turn_failover_on(dba):
    dba.follow("add-a-candidate", options="--rejoin rewind")
    dba.wait_healthy("db1", "db2")


def add_an_archive_and_a_backup(dba, store):
    (section,) = blocks("docs/tasks/set-up-the-archive.md", "## Run it", "yaml")
    real = store.settings(url=f"s3://binlogs/week-{dba.servers['db1'].port}")
    shutil.copy(real["credentials_file"], dba.cluster / "bucket")
    dba.type(re.search(r"openssl rand .* > ", section)[0] + "cluster/archive.keys")
    section = section.replace("s3://binlogs/orders", real["url"])
    with (dba.cluster / "kingbus.yaml").open("a") as file:
        file.write(section.replace("https://minio.example.com:9000", real["endpoint"]))
    assert real["endpoint"] in (dba.cluster / "kingbus.yaml").read_text()
    dba.follow("set-up-the-archive")
    assert "Created backup" in dba.follow("take-a-backup", index=0)
    dba.wait_healthy("db1", "db2")


def add_a_cdc_user(dba):
    dba.follow("filter-tables")
    password = (dba.cluster / f"{CDC}.password").read_text()
    assert [read_as_cdc(host, password) for host in dba.hosts] == [ORDERS] * 3
    with pytest.raises(pymysql.MySQLError) as refusal:
        read_as_cdc(dba.hosts[0], password, "card_numbers")
    assert refusal.value.args[0] == ER.TABLEACCESS_DENIED_ERROR


def read_as_cdc(host, password, table="orders"):
    with closing(connect(3306, host=host, user=CDC, password=password.strip())) as node, node.cursor() as cursor:
        cursor.execute(f"SELECT * FROM shop.{table} ORDER BY id")
        return list(cursor.fetchall())


def fail_over_and_back(dba):
    dba.servers["db1"].kill()
    dba.follow("promote-a-candidate")
    dba.start_server("db1")
    dba.wait_healthy("db2", "db1")
    dba.follow("promote-a-candidate", db2="db1")
    dba.wait_healthy("db1", "db2")


def undo_a_delete(dba):
    source = dba.servers["db1"]
    source.sql("DELETE FROM shop.orders")  # the mistake
    gtids = executed_gtids(source)

    def is_on_all_nodes():
        logs = [dba.get(host, "/v1/status?local=true")["gtid"]["executed"] for host in dba.hosts]
        return all(source.value(f"SELECT GTID_SUBSET('{gtids}', '{log}')") for log in logs)

    wait_until(is_on_all_nodes, 120, "the mistake to reach the nodes")
    (gtid,) = re.findall(r"kingbus binlogs undo (\S+)", dba.follow("undo-a-mistake", index=0))
    dba.follow("undo-a-mistake", index=1, BAD_GTID=gtid)
    assert source.sql("SELECT * FROM shop.orders ORDER BY id") == ORDERS


def change_all_passwords(dba):
    def secrets():
        files = [*dba.cluster.glob("*.password"), dba.cluster / "token"]
        return {file.name: file.read_text() for file in files}

    def refused_logins():
        return sum(server.log.read_text().count("Access denied") for server in dba.servers.values())

    old, logins = secrets(), Logins(dba)
    denied = refused_logins()
    with repeating(logins.try_all, 0.5):
        with repeating(lambda: logins.try_cdc(old[f"{CDC}.password"]), 0.5):  # its owner has not been told yet
            dba.follow("change-a-password", index=0)
        dba.follow("change-a-password", index=1)
        dba.wait_healthy("db1", "db2")
    assert logins.failed == []
    assert min(logins.succeeded[kind] for kind in ("source", "node", "cdc", "token")) > 0
    assert refused_logins() == denied

    assert len(old) >= 6
    assert [name for name, secret in secrets().items() if secret == old[name]] == []
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        read_as_cdc(dba.hosts[0], old[f"{CDC}.password"])
    with pytest.raises(pymysql.OperationalError, match="Access denied"):
        dba.servers["db1"].connect(user="kingbus_admin", password=old["admin.password"].strip())
    wait_until(lambda: refused_logins() > denied, 60, "the server to log that refusal, as it would have any other")
    with pytest.raises(HTTPError, match="401"):
        dba.get(dba.hosts[0], "/v1/status", old["token"])


class Logins:
    """Logs in as each node, replica and script would, with the secret that its file has at that moment."""

    def __init__(self, dba):
        self._dba, self.succeeded, self.failed = dba, Counter(), []

    def try_all(self):
        dba = self._dba
        for number, host in enumerate(dba.hosts, 1):
            installed = machine(dba.shell, number) / "etc/kingbus"
            for user, file in (("kingbus", "source.password"), ("kingbus_admin", "admin.password")):
                for server in dba.servers.values():
                    self._log_in("source", installed / file, "127.0.0.1", server.port, user)
            self._log_in("node", dba.cluster / "repl.password", host, 3306, "repl")
            self._try("token", dba.cluster / "token", lambda token, host=host: dba.get(host, "/v1/serving", token))

    def try_cdc(self, password):
        for host in self._dba.hosts:
            assert read_as_cdc(host, password) == ORDERS
            self.succeeded["cdc"] += 1

    def _log_in(self, kind, file, host, port, user):
        self._try(kind, file, lambda password: connect(port, host=host, user=user, password=password.strip()).close())

    def _try(self, kind, file: Path, log_in):
        secret = file.read_text()
        try:
            log_in(secret)
            self.succeeded[kind] += 1
        except (pymysql.MySQLError, OSError) as error:
            self.failed.append(f"{file}: {error}")


def restart_both_servers(dba):
    dba.follow("stop-a-database-server", index=0, db1="db2")
    dba.start_server("db2")
    dba.wait_healthy("db1", "db2")
    dba.follow("stop-a-database-server", index=0)
    dba.start_server("db1")
    dba.wait_healthy("db2", "db1")


def add_and_retire_a_server(dba):
    with supervised(dba.new_server("db3")):
        dba.follow("add-a-candidate", db2="db3")
    dba.wait_healthy("db2", "db1", "db3")
    dba.follow("retire-a-server")
    dba.wait_healthy("db2", "db3")


def replace_a_disk(dba):
    dba.type("ssh -n root@node-1.example systemctl stop kingbus")
    shutil.rmtree(machine(dba.shell, 1) / "data")
    dba.follow("replace-a-node", "### Replace a disk")
    dba.wait_healthy("db2", "db3")
