"""The instructions with which ``kingbus candidates retire`` ends."""

from contextlib import closing

import pytest

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.changes.candidates.retired_server import describe_leftovers
from kingbus_node.jobs.changes.prepare import failover_off
from kingbus_node.util.addresses import Address


@pytest.mark.parametrize(
    ("release", "needs_edit"), [("mariadb-10.11", True), pytest.param("mysql-8.4", False, marks=pytest.mark.long)]
)
def test_printed_statements_drop_the_accounts_and_only_mariadb_needs_an_edit(pool, tmp_path, release, needs_edit):
    server = pool.server(release)
    server.sql("CREATE USER kingbus", "SET GLOBAL read_only = ON")
    address, logged = Address("127.0.0.1", server.port), server.sql("SHOW BINARY LOGS")
    (tmp_path / failover_off.file_name(address)).touch()
    with closing(DbaSession(Login("root"), address, job=Job.PREPARE)) as session:
        accounts, *settings = describe_leftovers(address, session, ["kingbus"], tmp_path)
    assert any("my.cnf" in line for line in settings) == needs_edit

    server.sql(*accounts.partition("run there: ")[2].split(";")[:-1])
    assert server.sql("SELECT user FROM mysql.user WHERE user = 'kingbus'") == []
    assert server.sql("SHOW BINARY LOGS") == logged
