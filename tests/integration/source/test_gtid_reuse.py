"""A source restored from a backup reuses the GTIDs of the transactions that it lost. The log holds each GTID once."""

import re

from support.commands import kingbus
from support.nodes.status import source_status, wait_source_status
from support.servers.switching import restart_receiver, restore, snapshot
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until

RESTORED = "aaaaaaaa-0000-0000-0000-000000000001"


def test_restored_source_must_skip_lost_gtids_before_switch(pool: Pool, flavor: Flavor) -> None:
    """The lost transactions are not wanted back. --force is not enough: the refusal gives the statement to run."""
    strict = flavor is Flavor.MARIADB
    chain = Chain.start(pool, flavor, options={"gtid-strict-mode": 1} if strict else None)
    source, replica, endpoint = chain.source, chain.replica(), f"127.0.0.1:{chain.source.port}"
    source.sql("CREATE TABLE w.events (id INT AUTO_INCREMENT PRIMARY KEY, what TEXT)")
    if strict:  # strict mode needs a position for each of the server's domains
        source.sql("SET SESSION gtid_domain_id = 7", "CREATE TABLE w.seven (id INT PRIMARY KEY)")
    before = snapshot(source)
    chain.workload.small(4)
    chain.converge(replica)
    held = chain.node.executed_gtids()
    restore(source, before)

    refused = kingbus(chain.node, "source", "switch", endpoint, "--force", check=False)
    assert refused.returncode == 1, refused.stdout
    assert "would reuse GTIDs that the log holds" in refused.stderr
    assert chain.node.executed_gtids() == held
    wait_source_status(chain.node, state="refused")

    statement = re.search(r"SET GLOBAL [a-z_]+ = '[^']+'", refused.stderr)
    assert statement is not None, refused.stderr
    source.sql(statement[0])
    done = kingbus(chain.node, "source", "switch", endpoint, check=False)
    assert done.returncode == 0, done.stderr
    for what in ("one", "two", "three"):
        source.sql(f"INSERT INTO w.events (what) VALUES ('{what}')")
        wait_caught_up(source, replica)
        restart_receiver(replica)
    wait_caught_up(source, replica)
    assert written(replica) == written(source) == ["one", "two", "three"]
    assert chain.node.executed_gtids() == executed_gtids(source)


def written(server: Server) -> list[str]:
    return [text(what) for (what,) in server.sql("SELECT what FROM w.events ORDER BY id")]


def test_gtids_reused_after_forced_switch_are_refused(pool: Pool) -> None:
    """The source replicates them from a restored upstream server, after a forced switch."""
    chain = Chain.start(pool, Flavor.MYSQL)
    second = chain.source
    second.sql("CREATE TABLE w.events (id INT AUTO_INCREMENT PRIMARY KEY, what TEXT)")
    before = snapshot(second)
    replicated(second, 1, "lost")
    chain.wait_node()
    restore(second, before)
    done = kingbus(chain.node, "source", "switch", f"127.0.0.1:{second.port}", "--force", check=False)
    assert done.returncode == 0, done.stderr
    replicated(second, 1, "new")
    now = wait_source_status(chain.node, state="refused")
    assert now["missing"] == f"{RESTORED}:1"
    assert "which it lacked at the forced switch" in str(now["error"])


def replicated(server: Server, number: int, what: str) -> None:
    """Write a transaction with another server's GTID."""
    server.sql(
        f"SET SESSION gtid_next = '{RESTORED}:{number}'",
        f"INSERT INTO w.events (what) VALUES ('{what}')",
        "SET SESSION gtid_next = 'AUTOMATIC'",
    )


def test_restored_source_that_reused_gtids_is_refused(pool: Pool, flavor: Flavor) -> None:
    """Its GTID set covers the whole log. But the log still has the lost transactions, and no replica would receive the
    new ones.
    """
    chain = Chain.start(pool, flavor)
    source, replica, endpoint = chain.source, chain.replica(), f"127.0.0.1:{chain.source.port}"
    source.sql("CREATE TABLE w.events (id INT AUTO_INCREMENT PRIMARY KEY, what TEXT)")
    before = snapshot(source)
    for what in ("old", "old", "old"):
        source.sql(f"INSERT INTO w.events (what) VALUES ('{what}')")
    chain.converge(replica)
    second = wait_next_second(source)
    held = chain.node.executed_gtids()
    chain.node.pause()
    restore(source, before)
    for what in ("new", "new", "new", "new"):
        source.sql(f"INSERT INTO w.events (what) VALUES ('{what}')")
    assert second < wait_next_second(source)
    chain.node.resume()
    wait_source_status(chain.node, state="refused")
    for _ in range(2):  # file positions show that it differs, and a retry by GTIDs must not accept it
        refused = kingbus(chain.node, "source", "switch", endpoint, check=False)
        assert refused.returncode == 1, refused.stdout
        assert "for a different transaction" in refused.stderr
    assert chain.node.executed_gtids() == held
    assert written(replica) == ["old", "old", "old"]


def test_replay_is_not_suggested_once_source_has_reused_gtids(pool: Pool) -> None:
    """After a replay, the source would have all GTIDs of the log, but different rows for some of them."""
    chain = Chain.start(pool, Flavor.MYSQL)
    source, endpoint = chain.source, f"127.0.0.1:{chain.source.port}"
    source.sql("CREATE TABLE w.events (id INT AUTO_INCREMENT PRIMARY KEY, what TEXT)")
    before = snapshot(source)
    for number in range(9):
        source.sql(f"INSERT INTO w.events (what) VALUES ('old {number}')")
    chain.wait_node()
    chain.node.pause()
    restore(source, before)
    chain.node.resume()
    refused = kingbus(chain.node, "source", "switch", endpoint, check=False)
    assert "replay the transactions from Kingbus" in refused.stderr, "nobody has written to it yet"
    last = text(source.sql("SELECT @@gtid_executed")[0][0]).rpartition("-")
    for _ in range(2):
        source.sql("INSERT INTO w.events (what) VALUES ('new')")
    refused = kingbus(chain.node, "source", "switch", endpoint, check=False)
    assert refused.returncode == 1
    assert f"has reused {last[0].partition(':')[0]}:{int(last[2]) + 2} for a different" in refused.stderr

    def missing():
        return source_status(chain.node)["missing_transactions"] or {"reused": ""}

    wait_until(lambda: missing()["reused"].endswith(f":{int(last[2]) + 2}"), 90, "status to say so", found=missing)
    assert [way["command"] for way in missing()["ways"]] == [f"kingbus source switch {endpoint} --force"]


def wait_next_second(server: Server) -> int:
    """Return the current second and wait for the next: MariaDB records commit times in whole seconds."""
    second = int(text(server.sql("SELECT UNIX_TIMESTAMP()")[0][0]))
    server.sql("SELECT SLEEP(1.1)")
    return second
