"""Why commits wait. Only I/O that does not finish makes the disk stuck, which is what starts a failover.

The servers have a small buffer pool and no performance_schema, and the account has only PROCESS beyond replication.
"""

import threading
from contextlib import closing

import pytest
from support.failover.bad_disk import broken_disk, with_breakable_disk
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0, execute_quietly

from kingbus_node.demo.servers.instance import REPLICATION_USER
from kingbus_node.demo.waiting import wait_until

OPTIONS = {"sync-binlog": 1, "innodb-flush-log-at-trx-commit": 1, "innodb-buffer-pool-size": "8M"}
RELEASES = [MYSQL, *(pytest.param(other, marks=pytest.mark.long) for other in (MYSQL_8_0, MARIADB))]
INSERT = "INSERT INTO shop.plain (body) VALUES ('x')"
TEN_ROWS = " UNION ".join(f"SELECT {number}" for number in range(10))
OVERFLOW_THE_POOL = f"INSERT INTO shop.plain (body) SELECT REPEAT('x', 2000000) FROM ({TEN_ROWS}) ten"


def create_tables(server):
    columns = "id SERIAL PRIMARY KEY, body LONGTEXT"
    tables = f"CREATE TABLE shop.plain ({columns})", f"CREATE TABLE shop.docs ({columns}, FULLTEXT (body))"
    server.sql("CREATE DATABASE shop", *tables, INSERT)


@pytest.fixture
def watched(pool, release):
    """A source, and a node that watches its commits."""
    source = with_breakable_disk(pool.new_server(release, OPTIONS))
    source.sql(f"GRANT PROCESS ON *.* TO {REPLICATION_USER}@'%'")
    create_tables(source)
    node = pool.node(source)
    wait_until(lambda: node.status()["source"]["commit_stall_seconds"] == 0, 60, "the first sample")
    return source, node


def start(client, statement):
    """Run a statement that may last until the pool kills its server."""

    def run():
        with client:
            execute_quietly(client, statement)

    threading.Thread(target=run, daemon=True).start()


def wait_cause(node, cause, seconds=5):
    def is_reported():
        source = node.status()["source"]
        return source["commits_wait_for"] == cause and source["commit_stall_seconds"] >= seconds

    wait_until(is_reported, 90, f"the cause {cause}", interval=0.5, found=lambda: node.status()["source"])
    return node.status()["verdict"]["text"]


def start_fulltext_commit(source):
    """Commit six million words, which InnoDB indexes after the binlog has them, and queue other commits behind."""
    client, words = source.connect(), " ".join(f"{number:x}" for number in range(0x1000, 0x1000 + 60_000))
    client.begin()
    client.query(f"INSERT INTO shop.docs (body) SELECT '{words}' FROM ({TEN_ROWS}) a, ({TEN_ROWS}) b")
    start(client, "COMMIT")
    for _ in range(3):
        start(source.connect(), INSERT)


@pytest.mark.parametrize("volume", ["data", *(pytest.param(one, marks=pytest.mark.long) for one in ("binlog", "redo"))])
@pytest.mark.parametrize("release", RELEASES)
def test_one_hung_volume_is_reported_as_the_disk(watched, volume):
    source, node = watched
    if volume == "data":
        source.sql("SET sql_log_bin = 0", OVERFLOW_THE_POOL)
    client = source.connect()
    with broken_disk(source, f"hung-{volume}"):
        start(client, "UPDATE shop.plain SET body = LEFT(body, 1)" if volume == "data" else INSERT)
        assert "commits are waiting for the source's disk" in wait_cause(node, "disk")


@pytest.mark.parametrize("release", RELEASES)
def test_fulltext_commit_is_reported_but_not_as_the_disk(watched):
    source, node = watched
    start_fulltext_commit(source)
    assert "commits are waiting inside the source" in wait_cause(node, "server")


@pytest.mark.long
@pytest.mark.parametrize("lock", ["SELECT * FROM shop.plain FOR UPDATE", "LOCK TABLES shop.plain READ"])
@pytest.mark.parametrize("release", [MYSQL, MARIADB])
def test_row_or_table_lock_that_stops_all_writes_is_reported(watched, lock):
    source, node = watched
    with closing(source.connect()) as holder:
        holder.begin()
        holder.query(lock)
        start(source.connect(), "DELETE FROM shop.plain")
        assert "waiting for a row or table lock" in wait_cause(node, "transaction")
    wait_cause(node, None, 0)


@pytest.mark.long
def test_source_with_a_hung_data_volume_is_replaced(begin):
    settings = {"options": OPTIONS, "failover": {"stalled_after": "5s"}, "launch": with_breakable_disk}
    stage = begin(MYSQL, mode="automatic", **settings)
    source, other = stage.servers
    create_tables(source)
    client = source.connect()
    with broken_disk(source, "hung-data"):
        start(client, OVERFLOW_THE_POOL)
        assert stage.wait_source(other_than=source, timeout=120) is other
        source.kill()
    assert "waited for its disk" in stage.cluster.wait_leader().status()["last_failover"]["reason"]


@pytest.mark.long
def test_fulltext_commit_starts_no_failover(begin):
    stage = begin(MYSQL, mode="automatic", options=OPTIONS, failover={"stalled_after": "5s"})
    source, _ = stage.servers
    create_tables(source)
    start_fulltext_commit(source)
    wait_cause(leader := stage.cluster.wait_leader(), "server", 15)
    assert leader.status()["next_failover"] is None
    assert stage.source() is source
