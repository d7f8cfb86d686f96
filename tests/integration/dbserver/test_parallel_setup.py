"""Setting up parallel apply changes only defaults, takes effect on a running replica, and can be taken back."""

import re
from contextlib import closing
from functools import partial

import pytest
from support.commands import run

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.chosen_settings import read_chosen
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.dbserver.dba.parallel_setup import restore_parallel_apply, run_set_up, set_up_parallel_apply
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import working_settings
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.facts.variables import read_persisted, read_variables
from kingbus_node.dbserver.markers import INSTALL_LOCK
from kingbus_node.dbserver.parallel_apply import MARIADB_THREADS, MYSQL_WORKERS, PARALLEL_VARIABLES, THREADS, WORKERS
from kingbus_node.dbserver.parallel_change import plan_end_of_write_sets, plan_set_up, restoring_script
from kingbus_node.dbserver.parallel_safety import DEPENDENCY_TRACKING, SourceLog, worker_hazard
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.fill import change_back
from kingbus_node.util.addresses import Address

MYSQL_RELEASES = ["mysql-8.0", *(pytest.param(name, marks=pytest.mark.long) for name in ("mysql-8.4", "mysql-9.7"))]
MARIADB_RELEASES = [pytest.param(name, marks=pytest.mark.long) for name in ("mariadb-10.11", "mariadb-11.8")]
RELEASES = [*MYSQL_RELEASES, *MARIADB_RELEASES]
EARLY, FIXED = Dialect.of("8.4.2"), Dialect.of("8.4.7")


class Notes(Observer):
    def __init__(self):
        super().__init__()
        self.lines = []

    def note(self, text):
        self.lines.append(str(text))


def log_in(server):
    address = Address("127.0.0.1", server.port)
    return closing(DbaSession(Login("root", b""), address, Notes(), job=Job.PREPARE))


def safe_source(session):
    return SourceLog("ROW", "0") if session.dialect.is_mariadb else FIXED


def workers_variable(server):
    return THREADS if server.flavor is Flavor.MARIADB else WORKERS


def wanted_workers(server):
    return MARIADB_THREADS if server.flavor is Flavor.MARIADB else MYSQL_WORKERS


def running_workers(server):
    if server.flavor is Flavor.MARIADB:
        return server.value("SELECT COUNT(*) FROM information_schema.PROCESSLIST WHERE COMMAND = 'Slave_worker'")
    return server.value("SELECT COUNT(*) FROM performance_schema.replication_applier_status_by_worker")


def settings(session):
    return dict(read_variables(session, PARALLEL_VARIABLES)), dict(read_persisted(session))


def await_rows(replica, count):
    wait_until(lambda: replica.value("SELECT COUNT(*) FROM shop.orders") == count, 60, f"{count} rows")


@pytest.mark.parametrize("release", RELEASES)
def test_parallel_apply_is_set_up_and_restored_on_a_running_replica(pool, release):
    source, replica = pool.server(release), pool.server(release)
    replicate(replica, Upstream(source.port))
    source.sql("CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT PRIMARY KEY, body LONGBLOB)")
    wait_caught_up(source, replica)
    with log_in(replica) as session, closing(source.connect()) as application:
        dialect, before = session.dialect, settings(session)
        cursor = application.cursor()
        cursor.execute("SET SESSION binlog_format = 'STATEMENT'")
        cursor.execute("CREATE TEMPORARY TABLE shop.cart (id INT)")
        cursor.execute("INSERT INTO shop.cart VALUES (1)")
        cursor.execute("INSERT INTO shop.orders (id) SELECT id FROM shop.cart")
        await_rows(replica, 1)
        script = restoring_script(dialect, plan_set_up(session, safe_source(session)).originals)

        set_up_parallel_apply(session, safe_source(session))

        found = partial(running_workers, replica)
        wait_until(lambda: found() == wanted_workers(replica), 60, "the workers", found=found)
        assert any("my.cnf" in line for line in session.observer.lines) == dialect.is_mariadb
        assert session.variables().get(DEPENDENCY_TRACKING, "COMMIT_ORDER") == "COMMIT_ORDER"
        assert not plan_set_up(session, safe_source(session)).statements
        cursor.execute("INSERT INTO shop.orders (id) SELECT id + 1 FROM shop.cart")
        await_rows(replica, 2)

        restore_parallel_apply(session)

        assert settings(session) == before
        cursor.execute("INSERT INTO shop.orders (id) SELECT id + 2 FROM shop.cart")
        await_rows(replica, 3)

        # Neither the restoration nor the script counts as the DBA's choice, and a stopped applier stays stopped.
        set_up_parallel_apply(session, safe_source(session))
        assert session.variables()[workers_variable(replica)] == str(wanted_workers(replica))
        replica.sql(*script)
        assert settings(session) == before
        assert read_channels(session)[0].applying
        replica.sql(dialect.stop_replica(thread="SQL_THREAD"))
        set_up_parallel_apply(session, safe_source(session))
        assert session.variables()[workers_variable(replica)] == str(wanted_workers(replica))
        (channel,) = read_channels(session)
        assert (channel.receiving, channel.applying) == (True, False)

        # Workers need no free connection, and take an event that is larger than their queue.
        queue = "slave_parallel_max_queued" if dialect.is_mariadb else "replica_pending_jobs_size_max"
        replica.sql(f"SET GLOBAL {queue} = 1024, GLOBAL max_connections = 10", dialect.start_replica())
        source.sql("INSERT INTO shop.orders VALUES (4, REPEAT('x', 2000000))")
        await_rows(replica, 4)


@pytest.mark.parametrize("release", RELEASES)
@pytest.mark.long(but="mysql-8.0")
def test_a_default_that_was_set_explicitly_stays_but_not_one_that_a_restore_has_changed_back(pool, release):
    server = pool.server(release)
    name = workers_variable(server)
    default = server.value(f"SELECT @@GLOBAL.{name}")

    def restore(session):
        variables = session.variables()
        wanted = working_settings(session, variables, parallel=session.dialect.is_mariadb)
        parallel = {name: value for name, value in wanted.items() if "parallel" in name or "checkpoint" in name}
        assert parallel
        server.sql(*(f"SET GLOBAL {name} = {value}" for name, value in parallel.items()))
        change_back(session, {name: variables[name] for name in parallel}, "DO 0")

    with log_in(server) as session:
        restore(session)
        assert name in plan_set_up(session, safe_source(session)).values

    server.stop()
    server.options = {**server.options, "slave-parallel-workers" if "9." not in release else name: default}
    server.start()
    with log_in(server) as session:
        assert read_chosen(session) == {name}
        restore(session)
        assert name not in plan_set_up(session, safe_source(session)).values
        assert plan_set_up(session, safe_source(session)).keeps_few_workers
        assert name in plan_set_up(session, safe_source(session), overrides=True).values


@pytest.mark.parametrize("release", MYSQL_RELEASES)
def test_values_of_the_dba_outlast_the_set_up_and_its_restoration(pool, release):
    server = pool.server(release)
    with log_in(server) as session, closing(server.connect()) as installer:
        installer.cursor().execute(f"DO GET_LOCK('{INSTALL_LOCK}', 0)")
        set_up_parallel_apply(session, safe_source(session))
        assert "installing a plugin" in session.observer.lines[0]
        installer.cursor().execute("DO RELEASE_ALL_LOCKS()")

        for statement in (f"SET GLOBAL {WORKERS} = 4", f"SET PERSIST {WORKERS} = {MYSQL_WORKERS}"):
            server.sql(statement)
            before = settings(session)
            assert WORKERS not in plan_set_up(session, safe_source(session)).values
            restore_parallel_apply(session)
            assert settings(session) == before

        server.sql(f"SET PERSIST {WORKERS} = 2")
        before = settings(session)
        run_set_up(session, plan_set_up(session, safe_source(session), overrides=True))
        if DEPENDENCY_TRACKING in session.variables():  # release 0.5.0 has also set write sets, and they alone end
            tuned = settings(session)
            server.sql(f"SET PERSIST {DEPENDENCY_TRACKING} = 'WRITESET'")
            assert not plan_end_of_write_sets(session).statements
            server.sql(f"SET PERSIST_ONLY report_user = '{tuned[1]['report_user']} tracking'")
            server.sql(*plan_end_of_write_sets(session).statements)
            assert settings(session) == tuned
    server.stop()
    server.start()
    with log_in(server) as session:
        assert session.variables()[WORKERS] == str(MYSQL_WORKERS)
        restore_parallel_apply(session)
        assert settings(session) == before

        run_set_up(session, plan_set_up(session, safe_source(session), overrides=True))
        server.sql(f"SET PERSIST {WORKERS} = 64")
        restore_parallel_apply(session)
        assert set(read_persisted(session).values()) == {"64"}  # under both of its names


@pytest.mark.parametrize("release", ["mysql-8.4", pytest.param("mysql-9.7", marks=pytest.mark.long)])
def test_releases_on_the_list_make_an_insert_wait_for_create_table_select(pool, release):
    source = pool.server(release)
    source.sql(
        "CREATE DATABASE d", "CREATE TABLE d.t (id INT PRIMARY KEY) SELECT 1 AS id", "INSERT INTO d.t VALUES (2)"
    )
    events = run(source.binaries.binlog, source.data / source.binary_logs()[-1]).stdout
    *_, (_, creation), (awaited, _) = re.findall(r"last_committed=(\d+)\s+sequence_number=(\d+)", events)
    with log_in(source) as session:
        assert (awaited == creation) == (worker_hazard(session.dialect) is None)

        # The number of workers follows the source's release, and then returns to what it was.
        for own, fast in ((None, MYSQL_WORKERS), (8, 8)):
            if own:
                source.sql(f"SET PERSIST {WORKERS} = {own}")
            before = settings(session)
            for writer, workers in ((EARLY, 1), (FIXED, fast), (EARLY, 1)):
                set_up_parallel_apply(session, writer)
                assert session.variables()[WORKERS] == read_persisted(session)[WORKERS] == str(workers)
                assert not plan_set_up(session, writer).statements
            restore_parallel_apply(session)
            assert settings(session) == before
