"""A server quotes its clients' statements byte for byte. That must not keep Kingbus from reading its sessions."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.facts.sessions import read_sessions, read_statement_kinds
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address

CUT_INSIDE_A_CHARACTER = "'" + "€" * 99 + "'"
BINARY = "_binary'\udcff\udcfe'"


@pytest.mark.parametrize("release", ["mysql-8.4", "mariadb-10.11"])
def test_sessions_are_read_while_statements_are_not_valid_utf8(pool, release):
    address, login = Address("127.0.0.1", pool.server(release).port), Login("root")

    def wait_for_lock(literal):
        with closing(login.connect(address)) as client:
            client.run([f"SELECT GET_LOCK('held', 600), {literal} IS NULL AS n"])

    with ThreadPoolExecutor() as clients, closing(login.connect(address)) as connection:

        def waiting():
            return [session.statement for session in read_sessions(connection) if "GET_LOCK" in session.statement]

        connection.query("SELECT GET_LOCK('held', 0)")
        for literal in (CUT_INSIDE_A_CHARACTER, BINARY):
            clients.submit(wait_for_lock, literal)
        wait_until(lambda: len(waiting()) == 2, 60, "both statements to wait")
        assert any("\N{REPLACEMENT CHARACTER}" in statement for statement in waiting())
        assert [kind.verb for kind in read_statement_kinds(connection).values()].count("SELECT") >= 3
