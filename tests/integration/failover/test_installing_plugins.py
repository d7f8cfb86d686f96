"""Kingbus avoids MySQL's deadlocks in INSTALL PLUGIN, and its polls still notice every change of the access mode."""

from contextlib import closing

import pytest
from support.workloads.repeating import repeating

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.util.addresses import Address


class CountingSession(DbaSession):
    reads_of_origins = 0

    def query(self, sql):
        self.reads_of_origins += "variables_info" in sql
        return super().query(sql)


def log_in(server):
    return closing(CountingSession(Login("root"), Address("127.0.0.1", server.port), job=Job.FILL))


def test_changes_of_mode_are_noticed_with_one_read_of_variables_info_unless_the_server_starts_fenced(pool, mysql):
    server = pool.server(mysql)
    with log_in(server) as session:
        poll = managed_server(session, ClusterIdentity()).poll
        assert [poll().mode_changed, poll().mode_changed] == [False, False]
        for value in ("ON", "OFF"):
            server.sql(f"SET GLOBAL read_only = {value}")
            assert poll().mode_changed
        assert session.reads_of_origins == 1

        server.sql("SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON")
        session.wait_until(lambda: poll().uptime > 1, 60)  # start times are in whole seconds
        server.kill()
        server.start()
        session.reconnect(session.login)
        assert poll().is_unopened
        server.sql("SET GLOBAL offline_mode = OFF", "SET GLOBAL offline_mode = ON")
        assert not poll().is_unopened


@pytest.mark.long
def test_install_plugin_during_polls_does_not_hang_the_server(pool, mysql):
    server = pool.server(mysql)
    server.sql("SET PERSIST innodb_flush_log_at_trx_commit = 1")  # as a promotion may
    with log_in(server) as session, log_in(server) as dba:
        poll = managed_server(session, ClusterIdentity()).poll
        boot = poll().boot
        with repeating(poll, 0):
            for _ in range(200):
                dba.run("INSTALL PLUGIN clone SONAME 'mysql_clone.so'", "UNINSTALL PLUGIN clone", timeout=30)
        assert poll().boot == boot
