"""A standby sees the ways in which its source can get commits in spite of read_only."""

from contextlib import ExitStack, closing

import pytest

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.external_source import read_external
from kingbus_node.dbserver.external_writers import Replication, Writers
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

pytestmark = pytest.mark.long(but="mariadb*")
BOTH = pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])


def start(pool, release):
    server = pool.server(release)
    server.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.t (id INT PRIMARY KEY)",
        "CREATE USER mover, blind, app, boss",
        "GRANT REPLICATION CLIENT, SELECT, PROCESS /*M! , SLAVE MONITOR */ ON *.* TO mover",
        "GRANT ALL ON shop.* TO app",
        "GRANT ALL ON *.* TO boss",
    )
    return server


def ask(server, user="mover"):
    with closing(Login(user).connect(Address("127.0.0.1", server.port))) as connection:
        return read_external(connection, in_takeover=True)


def wait_for(server, **wanted):
    def found():
        return {name: getattr(ask(server), name) for name in wanted}

    wait_until(lambda: found() == wanted, 30, str(wanted), found=found)


@BOTH
def test_connected_administrators_and_prepared_transactions_are_writers(pool, release):
    server = start(pool, release)
    with ExitStack() as clients:
        app = clients.enter_context(closing(server.connect(user="app")))
        wait_for(server, writers=Writers())
        clients.enter_context(closing(server.connect(user="boss")))
        wait_for(server, writers=Writers(administrators=("boss@127.0.0.1",)))
        for statement in ("XA START 'a'", "INSERT INTO shop.t VALUES (1)", "XA END 'a'", "XA PREPARE 'a'"):
            app.query(statement)
    wait_for(server, writers=Writers(open_transactions=1))
    blind = ask(server, "blind")
    assert (blind.writers, blind.replication) == (None, Replication.UNKNOWN)


@BOTH
def test_channel_counts_whether_it_runs_or_not(pool, release):
    source, replica = start(pool, release), pool.server(release)
    assert ask(source).replication is Replication.NONE
    replicate(replica, Upstream(source.port))
    wait_caught_up(source, replica)
    wait_for(replica, replication=Replication.CURRENT)
    with closing(replica.connect()) as report:
        report.query("LOCK TABLES shop.t READ")
        source.sql("INSERT INTO shop.t VALUES (1)")
        wait_for(replica, replication=Replication.BEHIND)
    replica.sql("STOP REPLICA")
    assert ask(replica).replication is Replication.STOPPED
