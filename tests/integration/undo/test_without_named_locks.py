"""Commands on a server that refuses GET_LOCK, as Percona XtraDB Cluster does in strict mode."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
from support.errors import refused
from support.jobs.undo_site import UndoSite

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.demo.waiting import wait_until
from kingbus_node.jobs.copies.dump import Dump
from kingbus_node.jobs.recovery.undo import run
from kingbus_node.jobs.recovery.undo.writer import Writer
from kingbus_node.util.addresses import Address

HOLDERS = "SELECT ID FROM information_schema.PROCESSLIST WHERE LOCATE('/* kingbus_undo */', INFO) = 1"


@pytest.fixture(scope="module", params=["mariadb-10.11", pytest.param("mysql-8.4", marks=pytest.mark.long)])
def started(module_pool, request):
    return UndoSite.start(module_pool, request.param)


@pytest.fixture
def site(started, monkeypatch):
    query = ServerConnection.query

    def strict(self, sql):
        if "GET_LOCK(" in sql:
            raise QueryError(1105, "strict mode forbids GET_LOCK")
        return query(self, sql)

    monkeypatch.setattr(ServerConnection, "query", strict)
    started.emptied().run("CREATE TABLE t (n INT); INSERT INTO t VALUES (1), (2)")  # no key stops a second undo
    yield started
    wait_until(lambda: not started.run(HOLDERS), 60, "the lock to be freed")


def account(site):
    (file := site.directory / "dba.cnf").write_text("[client]\nuser=root\n")
    return Login.read(file), Address("127.0.0.1", site.source.port)


def test_dump_needs_no_named_lock(site):
    with Dump(*account(site)) as dump:
        assert b"INSERT INTO `t`" in b"".join(dump.chunks(1 << 20))


def test_undo_is_refused_while_another_runs(site, monkeypatch):
    names = site.mistake("DELETE FROM t")
    with closing(DbaSession(*account(site), job=Job.UNDO)) as other, site.unchanged(), monkeypatch.context() as patch:
        other.lock(name="kingbus_undo")
        patch.setattr(run, "_LOCK_WAIT", 0)
        assert f"KILL {site.source.value(HOLDERS)}" in site.undo(*names, code=1)["stderr"]
    assert [site.undo(*names)["rows"] for _ in range(2)] == [2, 0]
    assert site.run("SELECT n FROM t ORDER BY n") == [(1,), (2,)]


def test_simultaneous_commands_take_turns(site):
    def increment(session):
        with closing(session):
            session.lock(120, "kingbus_undo")
            session.run(f"INSERT INTO d.t VALUES ({session.value('SELECT MAX(n) + 1 + SLEEP(0.1) FROM d.t')})")

    with ThreadPoolExecutor(4) as pool:
        list(pool.map(increment, [DbaSession(*account(site), job=Job.UNDO) for _ in range(4)]))
    assert site.run("SELECT MAX(n) FROM t") == [(6,)]


def test_undo_that_has_lost_its_lock_does_not_commit(site, monkeypatch):
    names, write = site.mistake("DELETE FROM t"), Writer.write

    def lose_lock(*arguments):
        site.run(f"KILL {site.source.value(HOLDERS)}")
        wait_until(lambda: not site.run(HOLDERS), 60, "the lock to be freed")
        return write(*arguments)

    monkeypatch.setattr(Writer, "write", lose_lock)
    with site.unchanged():
        assert "held this command's lock" in site.undo(*names, code=1)["stderr"]


def test_server_is_not_filled_without_the_lock_that_nodes_see(site):
    with closing(DbaSession(*account(site), job=Job.FILL)) as session, refused(Reason.IN_USE):
        session.lock()
