"""A restarted MySQL runs every cascade, also when several threads are the first to open a table.

Without Kingbus's statement, MySQL 8.0 and 8.4 leave orphans in some of these tables.
"""

from contextlib import ExitStack, closing

import pytest

from kingbus_node.dbserver.cascades import LOAD_CASCADES_IN_APPLIER, CascadeReader
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.parallel_setup import set_up_parallel_apply
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import exact_settings
from kingbus_node.dbserver.parallel_change import plan_set_up
from kingbus_node.demo.servers.replication import Upstream, replicate, wait_caught_up
from kingbus_node.util.addresses import Address

TABLES = range(60)
CLIENTS = 8


def log_in(server):
    return closing(DbaSession(Login("root", b""), Address("127.0.0.1", server.port), job=Job.PREPARE))


def create_tables(source):
    ids = ", ".join(f"({number})" for number in range(2 * CLIENTS))
    source.sql("CREATE DATABASE shop")
    for table in TABLES:
        source.sql(
            "USE shop",
            f"CREATE TABLE parent{table} (id INT PRIMARY KEY)",
            f"CREATE TABLE child{table} (id INT PRIMARY KEY, "
            f"FOREIGN KEY (id) REFERENCES parent{table} (id) ON DELETE CASCADE)",
            f"INSERT INTO parent{table} VALUES {ids}",
            f"INSERT INTO child{table} VALUES {ids}",
        )


def delete_parents(source, first_id):
    """Delete rows in transactions that overlap, so that a replica applies them in parallel."""
    with ExitStack() as stack:
        clients = [stack.enter_context(closing(source.connect(database="shop"))) for _ in range(CLIENTS)]
        for table in TABLES:
            for row, client in enumerate(clients, first_id):
                client.begin()
                client.query(f"DELETE FROM parent{table} WHERE id = {row}")
            for client in clients:
                client.commit()


def tables_with_orphans(server):
    searches = (f"SELECT {table} FROM child{table} WHERE id NOT IN (TABLE parent{table})" for table in TABLES)
    return server.sql("USE shop", " UNION ".join(searches))


def is_at_risk(session):
    return CascadeReader().is_at_risk(session, session.variables())


@pytest.mark.parametrize("release", ["mysql-8.0", "mysql-8.4", "mysql-9.7"])
@pytest.mark.long(but="mysql-8.4")
def test_restarted_replica_runs_every_cascade(pool, release):
    source = pool.server(release, {"transaction-isolation": "READ-COMMITTED"})  # no gap locks between the clients
    replica = pool.server(release)
    replicate(replica, Upstream(source.port))
    with log_in(replica) as session:
        has_fault = session.dialect.may_skip_cascades
        assert not is_at_risk(session)
        create_tables(source)
        wait_caught_up(source, replica)
        assert is_at_risk(session) == has_fault
        set_up_parallel_apply(session, session.dialect)
        assert not is_at_risk(session)
        assert exact_settings(session.variables(), None) == {}

    # The applier starts with its server.
    replica.stop()
    delete_parents(source, first_id=0)
    replica.start()
    wait_caught_up(source, replica)
    assert tables_with_orphans(replica) == []

    # A command starts the applier of a server that was not set up, as after a clone.
    replica.sql("RESET PERSIST IF EXISTS init_replica", "SET PERSIST_ONLY skip_replica_start = ON")
    replica.stop()
    delete_parents(source, first_id=CLIENTS)
    replica.start()
    with log_in(replica) as session:
        ReplicaChannel(session, default=True).start()
        wait_caught_up(source, replica)
        assert tables_with_orphans(replica) == []

        replica.sql("SET GLOBAL init_replica = 'DO 1'")
        assert plan_set_up(session, session.dialect).keeps_init_replica == has_fault
        assert "init_replica" not in plan_set_up(session, session.dialect, overrides=True).values
        replica.sql(f'SET GLOBAL init_replica = "DO 1; {LOAD_CASCADES_IN_APPLIER}"')
        assert not plan_set_up(session, session.dialect).keeps_init_replica

    # The statement does not stop an applier whose account may not list the tables.
    source.sql("CREATE USER applier", "GRANT REPLICATION_APPLIER, INSERT ON *.* TO applier")
    wait_caught_up(source, replica)
    replicate(replica, Upstream(source.port), options=", PRIVILEGE_CHECKS_USER = 'applier'")
    source.sql("INSERT INTO shop.parent0 VALUES (1)")
    wait_caught_up(source, replica)
