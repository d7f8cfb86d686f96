"""Kingbus connects to a MariaDB whose commits already wait for a semi-sync replica, and lets them finish.

Once two commits wait, MariaDB blocks the statements that list or show its binlogs.
"""

import threading
from contextlib import contextmanager

import pytest
from support.servers import semi_sync

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, text
from kingbus_node.demo.servers.replication import executed_gtids
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.changes.setup import probe_source
from kingbus_node.util.addresses import Address

pytestmark = pytest.mark.parametrize("release", ["mariadb-10.11", pytest.param("mariadb-11.8", marks=pytest.mark.long)])


def start_source(pool, release):
    source = pool.server(release, semi_sync.OPTIONS[Flavor.MARIADB])
    source.sql("CREATE DATABASE w", "CREATE TABLE w.t (a INT PRIMARY KEY)")
    return source


@contextmanager
def waiting_commits(source):
    """Start three commits that wait. On exit, assert that an acknowledgement, and no timeout, has ended each."""
    semi_sync.wait_without_replicas(source)
    # Commits without a replica have switched semi-sync off.
    source.sql("SET GLOBAL rpl_semi_sync_master_enabled = OFF", "SET GLOBAL rpl_semi_sync_master_enabled = ON")
    unacknowledged = semi_sync.variable(source, "no_tx")
    writers = []

    def committing():
        states = (text(row[6]) for row in source.sql("SHOW PROCESSLIST") if row[7] and "INSERT" in text(row[7]))
        return sum("semi-sync" in state or "ommit" in state for state in states)

    for number in (1, 2, 3):
        writers.append(threading.Thread(target=source.sql, args=(f"INSERT INTO w.t VALUES ({number})",), daemon=True))
        writers[-1].start()
        wait_until(lambda: committing() == len(writers), 60, "the commit to start")
        wait_until(lambda: semi_sync.variable(source, "wait_sessions") == "1", 60, "the first commit to wait")
    yield
    wait_until(lambda: not any(writer.is_alive() for writer in writers), 60, "the commits to be acknowledged")
    assert source.sql("SELECT COUNT(*) FROM w.t") == [(3,)]
    assert semi_sync.variable(source, "no_tx") == unacknowledged


@pytest.mark.parametrize("start", ["earliest", "current"])
def test_setup_and_first_connection_end_the_wait(pool, release, start):
    source = start_source(pool, release)
    password = pool.directory / "password"
    password.write_text(REPLICATION_PASSWORD)
    with waiting_commits(source):
        description, _ = probe_source(Address("127.0.0.1", source.port), REPLICATION_USER, password, 3306)
        assert description.startswith("mariadb")
        node = pool.node(source, {"source": {"start": start}})
    wait_until(lambda: node.executed_gtids() == executed_gtids(source), 60, "the node to have every GTID")


def test_switch_finds_purged_gtids_and_ends_the_wait(pool, release):
    former = pool.server(release)
    former.sql("CREATE DATABASE before_the_switch")
    node = pool.node(former)
    wait_until(lambda: node.executed_gtids() == "0-1-1", 60, "the node to have the first GTID")

    # This server continues the former one, but its binlog starts two transactions later.
    source = start_source(pool, release)
    source.sql("RESET MASTER", "SET SESSION gtid_seq_no = 4", "CREATE DATABASE after_the_gap")
    with waiting_commits(source):
        switch = {"endpoints": [f"127.0.0.1:{source.port}"], "force": True}
        status, refusal = node.request("POST", "/v1/source/switch", switch)
        assert status == 409
        assert "after 0-1-1, up to 0-2-3" in str(refusal)
        assert node.request("POST", "/v1/source/switch", switch | {"accept_purged": True})[0] == 200
    wait_until(lambda: "0-2-7" in node.executed_gtids(), 60, "the node to have the commits", found=node.executed_gtids)
