"""Who or what holds up a replica's applier or a flush, with and without performance_schema."""

import time
from contextlib import ExitStack, closing
from functools import partial

import pymysql
import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0
from support.failover.worker_deadlock import deadlock
from support.workloads.long_query import long_query
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.busy_tables import BusyTables
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.managed import applier_blockers
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.dbserver.managed.worker_deadlocks import ApplierKeeper
from kingbus_node.dbserver.open_tables import await_flushable
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, PARALLEL_APPLY, accounts
from kingbus_node.demo.servers.releases import RELEASES
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

WRITE = "UPDATE shop.orders SET count = count + 1"
OTHERS = (MYSQL_8_0, "mysql-9.7", "mariadb-11.8")


@pytest.fixture(scope="module", params=[MYSQL, MARIADB, *(pytest.param(one, marks=pytest.mark.long) for one in OTHERS)])
def pair(request, module_pool):
    """Yield a source and its replica, which applies in parallel. Only a MySQL replica has performance_schema."""
    parallel = PARALLEL_APPLY[RELEASES[request.param].flavor]
    source = module_pool.server(request.param, parallel)
    replica = module_pool.server(request.param, {**parallel, "performance-schema": int("mysql" in request.param)})
    source.sql(
        *accounts(source.binaries),
        "CREATE DATABASE shop",
        "CREATE TABLE shop.orders (id INT PRIMARY KEY, count INT)",
        "INSERT INTO shop.orders VALUES (1, 0)",
    )
    replicate(replica, Upstream(source.port))
    wait_caught_up(source, replica)
    yield source, replica
    replica.kill()
    source.kill()


def connect(server):
    return Login("root").connect(Address("127.0.0.1", server.port))


def connect_as_node(server, directory):
    (password := directory / "password").write_text(ADMIN_PASSWORD)
    address = Address("127.0.0.1", server.port)
    settings = SourceSettings(
        endpoints=(address,), user=ADMIN_USER, password_file=password, public_key_file=server.public_key
    )
    return connect_admin(address, settings, "")


@pytest.mark.parametrize(
    ("lock", "change", "looks_idle"),
    [
        (("BEGIN", "SELECT * FROM shop.orders"), "ALTER TABLE shop.orders FORCE", False),
        (("BEGIN", "SELECT * FROM shop.orders LOCK IN SHARE MODE"), WRITE, False),
        (("LOCK TABLES shop.orders READ LOCAL",), WRITE, True),
        pytest.param(("FLUSH LOCAL TABLES WITH READ LOCK",), WRITE, True, marks=pytest.mark.long),
    ],
    ids=["transaction", "row", "table", "server"],
)
def test_applier_goes_on_once_its_blocker_is_ended(pair, lock, change, looks_idle, tmp_path, monkeypatch):
    monkeypatch.setattr(applier_blockers, "_BLOCKED_TIMEOUT", 0.1)
    source, replica = pair
    for sees_locks in (False, True) if replica.public_key else (False,):
        if replica.public_key:
            grant = "GRANT {} TO {}" if sees_locks else "REVOKE {} FROM {}"
            replica.sql("SET sql_log_bin = 0", grant.format("SELECT ON *.*", ADMIN_USER))
        with connect_as_node(replica, tmp_path) as admin, replica.connect() as holder, replica.connect() as idle:
            for statement in lock:
                holder.query(statement)
            source.sql(change)
            watch = applier_blockers.ApplierWatch(admin)
            look = partial(watch.blockers, admin.poll().gtids.executed)
            wait_until(look, 60, "a blocker", interval=0.2)  # InnoDB updates its list only after a pause of 0.1 s
            with replica.connect():  # a newcomer is no suspect
                ended = {session.id for session in watch.end(look(), time.monotonic() + 60)}
            assert ended == {holder.thread_id(), *([idle.thread_id()] if looks_idle and not sees_locks else [])}
            wait_caught_up(source, replica)


@pytest.mark.long(but="mariadb-10.11")
def test_wait_for_a_row_lock_counts_only_since_the_applier_last_changed_a_row(pair, tmp_path, monkeypatch):
    monkeypatch.setattr(applier_blockers, "_BLOCKED_TIMEOUT", 0.1)
    source, replica = pair
    source.sql("CREATE TABLE shop.stock (id INT PRIMARY KEY, n INT)", "INSERT INTO shop.stock VALUES (1, 0), (2, 0)")
    wait_caught_up(source, replica)
    waits_again = "SELECT 1 FROM information_schema.INNODB_TRX WHERE trx_state = 'LOCK WAIT' AND trx_rows_modified"
    with connect_as_node(replica, tmp_path) as admin, replica.connect() as first, replica.connect() as second:
        for row, holder in enumerate((first, second), 1):
            holder.begin()
            holder.query(f"SELECT * FROM shop.stock WHERE id = {row} FOR UPDATE")
        source.sql("UPDATE shop.stock SET n = 1")
        look = partial(applier_blockers.ApplierWatch(admin).blockers, admin.poll().gtids.executed)
        wait_until(look, 60, "a blocker", interval=0.2)
        first.rollback()
        wait_until(lambda: replica.value(waits_again), 60, "the second row", interval=0.2)
        assert look() is None
        blockers = wait_until(look, 60, "the next blocker", interval=0.2)
        assert [session.id for session in blockers.sessions] == [second.thread_id()]
    wait_caught_up(source, replica)


def test_error_is_that_of_the_first_worker_although_a_later_one_fails_too(pair, tmp_path):
    source, replica = pair
    source.sql("CREATE TABLE shop.items (id INT PRIMARY KEY)")
    wait_caught_up(source, replica)
    replica.sql("SET sql_log_bin = 0", "INSERT INTO shop.items VALUES (1)")
    waiting = "SELECT COUNT(*) FROM information_schema.INNODB_TRX WHERE trx_state = 'LOCK WAIT'"
    with connect_as_node(replica, tmp_path) as admin:
        admin.poll(is_routine=True)
        with replica.connect() as holds_later:
            holds_later.begin()
            holds_later.query("SELECT * FROM shop.orders FOR UPDATE")
            with replica.connect() as holds_first:
                holds_first.begin()
                holds_first.query("SELECT * FROM shop.items FOR UPDATE")
                source.sql("INSERT INTO shop.items VALUES (1)")
                failed = executed_gtids(source).replace(":1-", ":")
                source.sql(WRITE)
                wait_until(lambda: replica.value(waiting) == 2, 60, "two workers to wait", interval=0.2)
            wait_until(lambda: status(replica).sql_error, 60, "the first error")
        wait_until(lambda: status(replica).sql_running == "No", 60, "the applier to stop")
        upstream = admin.poll(is_routine=True).upstream
        replica.sql("SET sql_log_bin = 0", "DELETE FROM shop.items", "START REPLICA")
        wait_caught_up(source, replica)
        assert upstream.has_data_error, upstream.error
        assert replica.flavor is Flavor.MARIADB or f"'{failed}'" in upstream.error
        assert admin.poll(is_routine=True).quick_skip == ""


@pytest.mark.parametrize(
    "maintenance",
    [
        ("OPTIMIZE LOCAL TABLE shop.jobs",),
        pytest.param(("FLUSH TABLES shop.jobs FOR EXPORT", "UNLOCK TABLES"), marks=pytest.mark.long),
        pytest.param(("SET sql_log_bin = 0", "ALTER TABLE shop.jobs FORCE"), marks=pytest.mark.long),
    ],
    ids=["optimize", "export", "alter"],
)
@pytest.mark.parametrize("is_optimistic", [False, True], ids=["after_ddl", "optimistic"])
def test_maintenance_that_deadlocks_with_the_workers_succeeds(pair, maintenance, is_optimistic, tmp_path, monkeypatch):
    monkeypatch.setattr(applier_blockers, "_BLOCKED_TIMEOUT", 0.1)
    source, replica = pair
    source.sql("DROP TABLE IF EXISTS shop.jobs", "CREATE TABLE shop.jobs (id INT PRIMARY KEY)")
    if is_optimistic:  # MariaDB retries such a transaction after any error, but not the first one after DDL
        source.sql(WRITE)
    wait_caught_up(source, replica)
    with connect_as_node(replica, tmp_path) as admin:
        keep = keeper_of(admin)
        keep()
        with deadlock(source, replica, "shop.orders", "shop.jobs", maintenance) as work:
            # MySQL needs no help.
            wait_until(lambda: keep() and work.done(), 60, "the maintenance to end", interval=0.2)
            work.result()
        wait_caught_up(source, replica)
        polled = admin.poll(is_routine=True)
    assert (polled.upstream.error, polled.quick_skip, polled.repeated_gtid) == ("", "", "")
    for table in ("shop.orders", "shop.jobs"):
        assert replica.sql(f"SELECT * FROM {table}") == source.sql(f"SELECT * FROM {table}")


@pytest.mark.parametrize("pair", [MARIADB], indirect=True)
def test_maintenance_is_cancelled_if_a_worker_may_have_changed_a_myisam_table(pair, tmp_path, monkeypatch):
    monkeypatch.setattr(applier_blockers, "_BLOCKED_TIMEOUT", 0.1)
    source, replica = pair
    source.sql("CREATE TABLE shop.tasks (id INT PRIMARY KEY)", "CREATE TABLE shop.notes (n INT) ENGINE = MyISAM")
    wait_caught_up(source, replica)
    with connect_as_node(replica, tmp_path) as admin:
        keep = keeper_of(admin)
        keep()
        source.sql("INSERT INTO shop.notes VALUES (1)")  # no poll sees it committed before the deadlock
        with deadlock(source, replica, "shop.orders", "shop.tasks", ["ALTER TABLE shop.tasks FORCE"]) as work:
            wait_until(lambda: keep() and work.done(), 60, "the maintenance to end", interval=0.2)
            with pytest.raises(pymysql.OperationalError, match="1317"):
                work.result()
    wait_caught_up(source, replica)
    assert replica.value("SELECT COUNT(*) FROM shop.notes") == 1


def keeper_of(admin):
    """Return a function that does a poller's work once, and checks that the poll shows no error."""
    keeper = ApplierKeeper(Address("127.0.0.1", 1), admin)

    def keep():
        polled = admin.poll(is_routine=True)
        assert not polled.upstream.problem
        keeper.check(polled, is_lagging=True, may_change=True)
        return True

    return keep


@pytest.mark.long(but="mysql-8.4")
def test_flush_waits_for_a_long_query_and_a_lock_but_not_for_brief_queries_that_overlap(pair):
    for server in pair:
        with closing(connect(server)) as connection:
            with long_query(server, "shop.orders") as session:
                use = await_flushable(connection, 0.2)
                is_told = server.value("SELECT @@performance_schema")
                assert (use.table, use.session) == (("shop", "orders"), str(session) if is_told else "")
                assert await_flushable(connection, 0.2, ("shop", "other")) is None
            with server.connect() as holder:
                holder.query("LOCK TABLES shop.orders READ")
                assert await_flushable(connection, 0.2)
            with ExitStack() as stack:
                for _ in range(8):
                    client = stack.enter_context(server.connect())
                    client.query("SET TIMESTAMP = 1")  # the process list then shows each query as decades old
                    stack.enter_context(repeating(partial(client.query, "SELECT SLEEP(0.05) FROM shop.orders"), 0.01))
                wait_until(lambda: await_flushable(connection, 1) is None, 60, "a moment for a flush")


def test_table_of_a_long_query_stays_usable_after_table_locks_and_read_only(pair, tmp_path):
    source, _ = pair
    with long_query(source, "shop.orders"), closing(connect(source)) as connection:
        tables = BusyTables(connection, partial(connect, source))
        tables._starved.add(("shop", "orders"))  # as if writers had overtaken a request, so that a flush is next
        requests = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Com_flush', 'Com_lock_tables')"
        before = source.sql(requests)
        with tables.hold(1):
            wait_until(lambda: source.sql(requests) != before, 60, "the request for a lock")
        with connect_as_node(source, tmp_path) as admin:
            admin.set_read_only()
            admin.make_writable()
        source.sql("SET lock_wait_timeout = 2", WRITE)
