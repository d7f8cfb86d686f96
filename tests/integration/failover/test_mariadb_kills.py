"""A fence never makes MariaDB report success for a commit that waits for an acknowledgement."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing

import pymysql
import pytest
from support.failover.hook import run_hook
from support.failover.testbed import MARIADB

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import DeadlineMissedError
from kingbus_node.dbserver.executor import RealExecutor
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.demo.servers.managed import APPLICATION, accounts
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

WRITERS = 30
ER_READ_ONLY_TRANSACTION = 1792
THREAD_POOL = {"thread-handling": "pool-of-threads", "thread-pool-stall-limit": 10}


class Source:
    """A source whose commits nobody acknowledges, and its clients."""

    def __init__(self, server, stack):
        self.server, self.commits = server, []
        server.sql(*accounts(server.binaries), "CREATE DATABASE shop", "CREATE TABLE shop.t (a INT)")
        self._stack = stack
        self.clients = [self.connect(APPLICATION) for _ in range(WRITERS)]
        self._threads = stack.enter_context(ThreadPoolExecutor(2 * WRITERS))
        stack.callback(server.kill)  # ends the threads of a test that has failed
        self.admin().enable_semi_sync()

    def connect(self, user):
        return self._stack.enter_context(closing(self.server.connect(user=user)))

    def admin(self, before_kills=lambda: None):
        """Return a `ManagedServer` that calls `before_kills` between each listing and its kills. It kills slowly, as a
        busy server would.
        """

        class Slow(RealExecutor):
            def run(self, *statements, timeout=None):
                if "KILL" in statements[-1]:
                    before_kills()
                super().run(*(sql.replace("; KILL", "; DO SLEEP(0.01); KILL") for sql in statements), timeout=timeout)

        connection = self._stack.enter_context(closing(Login("root").connect(Address("127.0.0.1", self.server.port))))
        connection.enable_multi_statements()
        return managed_server(Slow(connection), ClusterIdentity(int(connection.value("SELECT CONNECTION_ID()"))))

    def commit(self, clients):
        """Let each client in turn begin to commit."""
        for client in clients:
            self.commits.append(self._threads.submit(client.query, "INSERT INTO shop.t VALUES (1)"))
            state = "%semi-sync ACK%" if len(self.commits) == 1 else "Commit"
            sql = (
                f"SELECT 1 FROM information_schema.PROCESSLIST WHERE ID = {client.thread_id()} AND STATE LIKE '{state}'"
            )
            wait_until(lambda sql=sql: self.server.sql(sql), 60, "a commit to wait", interval=0.005)

    def successes(self):
        """Wait until every client has a result, and count those that were told that they committed."""
        return sum(commit.exception(60) is None for commit in self.commits)


@pytest.fixture(
    params=[
        pytest.param((MARIADB, {}), id=MARIADB),
        pytest.param(("mariadb-11.8", {}), id="mariadb-11.8", marks=pytest.mark.long),
        pytest.param(("mariadb-11.8", THREAD_POOL), id="thread-pool", marks=pytest.mark.long),
    ]
)
def source(request, pool):
    with ExitStack() as stack:
        yield Source(pool.server(*request.param), stack)


@pytest.mark.parametrize("by", ["leader", "hook"])
def test_queued_commit_fails_although_its_statement_was_cancelled_before(source, by):
    source.commit(source.clients)
    source.server.sql(*(f"KILL QUERY {client.thread_id()}" for client in source.clients[20:]))
    if by == "hook":
        run_hook(source.server, wait=0)
    else:
        source.admin().fence()
    assert source.successes() == 0
    source.server.stop()


def test_commits_that_begin_after_the_listing_fail_and_do_not_block_a_shutdown(source):
    source.admin(lambda: source.commits or source.commit(source.clients)).fence()
    assert (len(source.commits), source.successes()) == (WRITERS, 0)
    assert source.server.value("SELECT COUNT(*) FROM shop.t") == 0
    run_hook(source.server, wait=0)
    source.server.stop()


def test_fence_that_misses_its_deadline_half_way_releases_no_commit(source):
    source.commit(source.clients)
    batches = []

    def miss_second_batch():
        if batches:
            raise DeadlineMissedError
        batches.append(1)

    with pytest.raises(DeadlineMissedError):
        source.admin(miss_second_batch).fence()
    assert source.server.value("SELECT COUNT(*) FROM shop.t") == 0
    source.admin().fence()
    assert source.successes() == 0


def test_waiter_stays_while_administrators_keep_logging_in_and_committing(source):
    source.commit(source.clients)
    admin = source.admin(lambda: source.commit([source.connect("root")]))
    admin.fence()
    assert admin.has_active_clients()  # so a rewind leaves semi-sync on
    source.admin().fence()
    assert source.successes() == 0


def test_administrator_who_reconnects_just_before_the_last_kill_sees_no_success(source):
    source.commit(source.clients[:5])
    batches = []

    def reconnect_before_second_batch():
        batches.append(1)
        if len(batches) == 2:
            source.commit([source.connect("root")])

    source.admin(reconnect_before_second_batch).fence()
    assert (len(source.commits), source.successes()) == (6, 0)


def test_privileged_application_is_told_from_an_idle_administrator(source):
    admin = source.admin()
    admin.fence()
    client = source.connect("root")
    assert admin.watch_for_applications() == set()
    client.select_db("shop")
    assert admin.watch_for_applications() == {"root@127.0.0.1"}
    client.select_db("mysql")
    source.commit([client])
    applications = admin.watch_for_applications()
    admin.fence()  # a connection cannot be closed while its commit waits
    assert applications == {"root@127.0.0.1"}
    assert source.successes() == 0


@pytest.mark.parametrize("by", ["leader", "hook"])
def test_drained_source_refuses_privileged_writes_until_the_drain_is_undone(source, by):
    if by == "hook":
        run_hook(source.server, wait=0)
    else:
        source.admin().set_drained(drained=True)
        source.admin().fence_for_shutdown()
    with pytest.raises(pymysql.MySQLError) as refusal:
        source.server.sql("INSERT INTO shop.t VALUES (1)")
    assert refusal.value.args[0] == ER_READ_ONLY_TRANSACTION
    source.connect("root")
    source.admin().fence()  # its own session is read-only too
    source.admin().set_drained(drained=False)
    assert source.server.value("SELECT @@tx_read_only") == 0


def test_killed_sessions_have_dropped_their_temporary_tables_after_the_wait(source):
    admin = source.admin()
    admin.disable_semi_sync()
    for _ in range(WRITERS):
        client = source.connect("root")
        client.query("SET binlog_format = MIXED")
        client.query("CREATE TEMPORARY TABLE shop.cart (a INT)")
    admin.fence()
    admin.await_killed()
    events = source.server.table("SHOW BINLOG EVENTS")
    assert sum("DROP" in event["Info"] and "cart" in event["Info"] for event in events) == WRITERS
