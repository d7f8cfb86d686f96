"""Status, its page and the metrics name the last failover and the servers that need work, until those are retired."""

import re
import time
import urllib.request

import pytest
from support.commands import kingbus
from support.failover.faults import promote_with_retry
from support.failover.testbed import MARIADB, MYSQL
from support.tools.browser import browser

from kingbus_node.demo.waiting import wait_until


def wait_status(node, pattern):
    """Wait until `kingbus status` prints a match, and return its output. Its count of problems must always be right."""
    printed = ""

    def matches():
        nonlocal printed
        printed = kingbus(node, "status", check=False).stdout
        more = re.search(r"\(and (\d+) more problems?\)", printed)
        listed = len(re.findall(r"^Problem \d", printed, re.MULTILINE))
        assert listed in ((int(more[1]) + 1,) if more else (0, 1)), printed
        return re.search(pattern, printed)

    wait_until(matches, 90, f"status to say {pattern!r}", interval=0.3, found=lambda: printed)
    return printed


def metric(node, name):
    with urllib.request.urlopen(f"http://127.0.0.1:{node.admin_port}/metrics", timeout=30) as response:
        found = re.search(rf"^kingbus_{name} (\S+)$", response.read().decode(), re.MULTILINE)
    return found and float(found[1])


def wait_counts(stage, *, down, errant):
    def counts():
        leader = stage.cluster.wait_leader()
        return metric(leader, "managed_servers_down"), metric(leader, "managed_servers_errant")

    wait_until(lambda: counts() == (down, errant), 60, "the metrics", interval=0.2, found=lambda: str(counts()))


def configure(stage, endpoint, candidates, after):
    """Restart the nodes with these servers in their configuration."""
    failover = stage.settings["failover"] | {"candidates": [*map(stage.name, candidates)], "after": after}
    stage.restart_with(**stage.settings | {"endpoints": [stage.name(endpoint)], "failover": failover})


@pytest.mark.namespaces
@pytest.mark.timeout(600)
@pytest.mark.long
def test_status_names_failover_and_dead_former_source_until_it_is_retired(begin, tmp_path):
    stage = begin(MYSQL, servers=3, mode="automatic")
    first, second, third = stage.servers
    old, new, last = map(stage.name, stage.servers)
    configure(stage, first, [second, third], after="1h")
    stage.wait_protected()
    follower = stage.cluster.followers(stage.cluster.wait_leader())[0]
    assert "Last failover" not in wait_status(follower, "Healthy")

    started = int(time.time())
    first.kill()
    assert "source promote" not in wait_status(follower, r"Kingbus will fail over automatically in 3[56]\d\d s")
    promote_with_retry(stage, second)
    printed = wait_status(follower, f"(?s)Degraded: the former source {old} is down.*Protected +yes")
    assert re.search(rf"Last failover +\S+Z from {old} to {new} \(by command\): the source was unreachable", printed)
    assert "Last promotion" not in printed
    assert kingbus(follower, "status", "--check", check=False).returncode == 1
    failover = follower.status()["last_failover"]
    assert started <= failover["time"] <= time.time()
    assert metric(follower, "source_last_failover_timestamp_seconds") == failover["time"]
    wait_counts(stage, down=1, errant=0)
    with browser(tmp_path / "browser.log") as page:
        page.open(f"http://127.0.0.1:{follower.admin_port}/")
        page.wait_for(f"UTC from {old} to {new} (by command)")
        page.wait_for(f"{old}\tformer source\tdown")

    configure(stage, second, [third], after="1h")
    wait_status(follower, "(?s)Healthy.*Protected +yes")
    wait_counts(stage, down=0, errant=0)
    for node in stage.cluster.nodes:
        wait_until(lambda node=node: node.is_ready() and node.status()["last_failover"] == failover, 60, "the record")

    configure(stage, third, [], after="3s")  # the source is in neither list
    stage.wait_protected()
    second.kill()
    wait_status(follower, rf"Last failover +\S+Z from {new} to {last} \(automatic\)")

    def managed():
        return [server["server"] for server in follower.status()["servers"]]

    wait_until(lambda: managed() == [last], 60, "the former source to be retired", found=lambda: str(managed()))
    wait_counts(stage, down=0, errant=0)


def test_status_follows_former_source_from_detached_to_errant(begin):
    stage = begin(MARIADB, nodes=1, mode="automatic")
    (node,), (first, second) = stage.cluster.nodes, stage.servers
    one, two = map(stage.name, stage.servers)
    promote_with_retry(stage, second)
    assert "Last failover" not in wait_status(node, rf"Last promotion +\S+Z from {one} to {two}")
    assert metric(node, "source_last_failover_timestamp_seconds") is None
    stage.wait_protected()

    stage.cut_off(second)
    wait_status(node, "Kingbus will not fail over automatically: .*(a single node|no other node confirms)")
    promote_with_retry(stage, first)
    stage.heal()
    printed = wait_status(node, f"the former source {two} is not a replica. Run `kingbus source rejoin {two} --admin")
    assert re.search(rf"Last failover +\S+Z from {two} to {one}", printed)

    second.sql("SET GLOBAL rpl_semi_sync_master_enabled = OFF", "CREATE DATABASE stray")
    first.sql("CREATE DATABASE later")  # so that it also lacks a transaction
    errant = second.value("SELECT @@gtid_binlog_pos")
    printed = wait_status(node, rf"(?s)(?=.*promoted: {two} has errant).*former source {two} has errant")
    assert errant in printed
    assert set(re.findall("`kingbus (source rejoin .*?) --admin", printed)) == {f"source rejoin {two} --rewind"}
    wait_counts(stage, down=0, errant=1)
