"""Another system promotes a replica that has received less than the cluster. Status's commands are run as printed."""

import os
import re
import sys
import zlib
from dataclasses import dataclass
from pathlib import Path

import pytest
from support.commands import kingbus, run
from support.nodes.status import source_status, status_rows, wait_source_status
from support.servers.switching import follow, promote
from support.testbeds.chain import SOURCE

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until

STRICT = {"gtid-strict-mode": 1}
OPERATOR = STRICT | {"log-slave-updates": "OFF"}
"""mariadb-operator's settings. It also clears the position of the replica that it promotes."""
LOST = ["lost 1", "lost 2", "lost 3"]


@dataclass
class Crash:
    """A node, its replica, and the promoted server, which lacks the rows `LOST`."""

    node: object
    replica: Server
    new: Server
    gtids: str  # of those rows
    directory: Path

    def shell(self, command):
        directories = [Path(sys.executable).parent, self.new.binaries.server.parent, os.environ["PATH"]]
        environment = {
            "PATH": os.pathsep.join(map(str, directories)),
            "HOME": str(self.directory),
            "KINGBUS_ADMIN": f"http://127.0.0.1:{self.node.admin_port}",
        }
        return run("bash", "-o", "pipefail", "-c", command, env=environment, cwd=self.directory).stdout

    def rows(self):
        """Return the rows of `kingbus status` by their names."""
        return status_rows(self.node)

    def assert_continues(self, on_replica):
        wait_source_status(self.node, state="connected", missing_transactions=None)
        write(self.new, "last")
        wait_until(lambda: "last" in written(self.replica), 90, "the last row", found=lambda: str(status(self.replica)))
        assert written(self.replica) == sorted(["first", "last", *LOST, *on_replica])


def write(server, *rows):
    server.sql(*(f"INSERT INTO shop.orders (what) VALUES ('{row}')" for row in rows))


def written(server):
    return sorted(text(what) for (what,) in server.sql("SELECT what FROM shop.orders"))


def crash(pool, flavor, *, options=None, then=(), replica_options=None):
    """Kill the primary, promote its lagging replica, write the rows `then` there, and move the address."""
    old, new = (pool.server(SOURCE[flavor], options) for _ in range(2))
    old.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (what VARCHAR(20) PRIMARY KEY, padding LONGBLOB)")
    write(old, "first")
    follow(new, old)
    service, keys = pool.proxy(old.port), pool.directory / "keys.pem"
    keys.write_text("".join(server.public_key.read_text() for server in (old, new) if server.public_key))
    source = {"endpoints": [f"127.0.0.1:{service.port}"], "public_key_file": str(keys) if old.public_key else None}
    node = pool.node(old, {"source": source | {"retry": {"max": "300ms"}}})
    replica = pool.server(SOURCE[flavor], replica_options)
    replicate(replica, Upstream(node.port))
    wait_caught_up(old, new)
    promote(new)
    write(old, LOST[0])
    old.sql("FLUSH BINARY LOGS", f"INSERT INTO shop.orders VALUES ('{LOST[1]}', REPEAT('x', 5000000))")
    write(old, LOST[2])
    wait_caught_up(old, replica)
    writer, last = (
        re.fullmatch(r"(.*?[:-])(?:1-)?(\d+)", executed_gtids(old)).groups()
        if flavor is Flavor.MYSQL
        else (f"0-{old.server_id}-", executed_gtids(old).rpartition("-")[2])
    )
    gtids = f"{writer}{int(last) - 2}{'-' if flavor is Flavor.MYSQL else '..'}{last}"
    old.kill()
    if options is OPERATOR:
        new.sql("SET GLOBAL gtid_slave_pos = ''")
    if then:
        write(new, *then)
    service.target_port = new.port
    wait_source_status(node, state="refused")
    (pool.directory / ".my.cnf").write_text("[client]\nuser = root\n")
    return Crash(node, replica, new, gtids, pool.directory)


@pytest.mark.long(but="mysql")
def test_cluster_continues_once_the_missing_transactions_are_applied(pool, flavor):
    newer = ["newer"] if flavor is Flavor.MYSQL else []
    it = crash(pool, flavor, then=newer)
    missing, rows = source_status(it.node)["missing_transactions"], it.rows()
    assert (missing["gtids"], missing["count"], missing["reused"]) == (it.gtids, 3, "")
    assert rows["Missing"] == f"3 transactions on {missing['endpoint']}: {it.gtids}"
    assert rows["Command 1"] in kingbus(it.node, "source", "show").stdout

    saved = it.directory / f"missing-{zlib.crc32(it.gtids.encode()):08x}.binlog"  # another gap gets another file
    assert it.shell(rows["Save them"]) == f"Saved 3 transactions to {saved.name}\n"
    assert saved.stat().st_mode & 0o777 == 0o600
    assert (
        "already exists" in kingbus(it.node, "binlogs", "export", "--missing", "--to", str(saved), check=False).stderr
    )
    if flavor is Flavor.MARIADB:
        it.new.sql(re.search(r"Run (SET GLOBAL .*?) there", rows["Option 1"])[1])
    else:
        assert "It has newer writes" in rows["Option 1"]
    it.shell(rows["Command 1"])
    it.assert_continues(newer)
    assert written(it.new) == written(it.replica)

    assert "lists no transactions" in kingbus(it.node, "binlogs", "export", "--missing", check=False).stderr
    it.shell(f"kingbus binlogs export --gtids {it.gtids} --to - | cmp - {saved.name}")
    for wrong, error in ((f"{it.gtids}0", "do not have all of"), ("1-2", "Invalid value for --gtids")):
        refused = kingbus(it.node, "binlogs", "export", "--gtids", wrong, "--to", str(it.directory / "no"), check=False)
        assert error in refused.stderr
    assert not list(it.directory.glob("no*.part")) + list(it.directory.glob("no"))


@pytest.mark.parametrize(
    "options", [STRICT, STRICT | {"log-slave-updates": "OFF"}, OPERATOR], ids=["logging", "not-logging", "operator"]
)
@pytest.mark.long(but="operator")
def test_forced_switch_loses_no_write_that_reused_a_sequence_number(pool, options):
    it = crash(pool, Flavor.MARIADB, options=options, then=["new 1", "new 2"], replica_options=STRICT)
    rows, first = it.rows(), int(re.search(r"(\d+)\.\.", it.gtids)[1])
    assert rows["Missing"].endswith(it.gtids)
    assert rows["Reused"].endswith(f" 0-{it.new.server_id}-{first}..{first + 1}")
    assert "Option 2" not in rows, "the source would refuse them, or a dump would skip its own writes"
    assert it.shell(rows["Save them"]).startswith("Saved 3 ")
    assert it.shell("mariadb-binlog -v missing-*.binlog").count("### INSERT INTO") == 3

    it.shell(rows["Command 1"])
    wait_until(
        lambda: "out-of-order" in status(it.replica).broken,
        90,
        "the strict replica to stop",
        found=lambda: str(status(it.replica)),
    )
    it.replica.sql("SET GLOBAL gtid_strict_mode = OFF", "START SLAVE")
    it.assert_continues(["new 1", "new 2"])


@pytest.mark.long
def test_cluster_continues_without_the_missing_transactions(pool, flavor):
    options = STRICT if flavor is Flavor.MARIADB else None
    it = crash(pool, flavor, options=options, replica_options=options)
    rows = it.rows()
    if flavor is Flavor.MARIADB:
        it.new.sql(re.search(r"run (SET GLOBAL .*?) on it", rows["Option 2"])[1])
    it.shell(rows["Command 2"])
    it.assert_continues([])
    assert written(it.new) == ["first", "last"]
