"""Defaults that are meant for applications do not change what Kingbus reads of a server."""

from contextlib import closing

import pytest

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.behaviour.compare import compare_behaviour
from kingbus_node.dbserver.behaviour.read import read_behaviour
from kingbus_node.dbserver.client.connection import brief_connection
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.external_source import read_external, read_external_behaviour
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.util.addresses import Address


@pytest.mark.long(but="mariadb*")
@pytest.mark.parametrize(
    ("release", "mode"), [("mysql-8.4", "ANSI_QUOTES"), ("mariadb-10.11", "ORACLE,EMPTY_STRING_IS_NULL")]
)
def test_every_session_reads_all_settings_under_limits_and_modes(pool, release, mode):
    server = pool.server(release)
    endpoint = Address("127.0.0.1", server.port)
    settings = SourceSettings(endpoints=(endpoint,), user="root")

    def read_as_dba():
        with closing(DbaSession(Login("root"), endpoint, job=Job.INSPECT)) as session:
            return read_behaviour(session)

    before = read_as_dba()
    changes = {"autocommit": 0, "max_join_size": 1, "sql_mode": f"'{mode}'", "sql_select_limit": 1}
    server.sql("SET " + ", ".join(f"GLOBAL {name} = {value}" for name, value in changes.items()))
    server.sql("/*M! SET GLOBAL tmp_disk_table_size = 1024 */")

    after = read_as_dba()
    assert {one.name for one in compare_behaviour(after, before)} - {"sql_big_selects"} == set(changes)
    with connect_admin(endpoint, settings, "") as admin:
        assert admin.behaviour() == after
    with brief_connection(endpoint, settings, 10) as standby:
        assert read_external_behaviour(standby, read_external(standby)) == after
        server.sql("SET lock_wait_timeout = 5", "LOCK TABLES mysql.func WRITE")  # the standby has kept no lock
