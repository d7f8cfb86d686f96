"""A real server's errors name what has failed, but show no statement and no value."""

import traceback
from contextlib import closing

import pytest
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0

from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.demo.servers.replication import Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util.addresses import Address
from kingbus_node.util.server_text import cut_older_text

SECRET = "Secret4711"
SIGNAL = "SIGNAL SQLSTATE '45000' SET MYSQL_ERRNO = NEW.number, MESSAGE_TEXT = NEW.name"
OTHERS = (MYSQL_8_0, "mysql-9.7")  # the package of MariaDB 11.8 has no messages in other languages


@pytest.fixture(scope="module", params=[MYSQL, MARIADB, *(pytest.param(one, marks=pytest.mark.long) for one in OTHERS)])
def pair(request, module_pool):
    source = module_pool.server(request.param)
    replica = module_pool.server(request.param, {"performance-schema": int("mysql" in request.param)})
    source.sql(
        "CREATE DATABASE shop",
        "CREATE TABLE shop.people (name VARCHAR(20) PRIMARY KEY, number INT)",
        "CREATE TABLE shop.guarded LIKE shop.people",
        f"CREATE TRIGGER shop.guard BEFORE INSERT ON shop.guarded FOR EACH ROW {SIGNAL}",
        "INSERT INTO shop.people VALUES ('Secret4711', 0)",
    )
    replicate(replica, Upstream(source.port))
    wait_caught_up(source, replica)
    yield source, replica
    replica.kill()
    source.kill()


def connect(server):
    return closing(Login("root").connect(Address("127.0.0.1", server.port)))


@pytest.mark.parametrize("language", ["en_US", "de_DE"])
@pytest.mark.parametrize(
    ("statement", "code", "shown"),
    [
        (f"INSERT INTO shop.people VALUES ('{SECRET}', 1)", 1062, "Duplicate entry '…' for key '"),
        (f"INSERT INTO shop.people VALUES ('x', '{SECRET}')", 1366, "value: '…' for column "),
        ("UPDATE shop.people SET number = 1 WHERE CAST(name AS SIGNED) = 1", 1292, "Truncated incorrect"),
        (f"CREATE USER x IDENTIFIED BYE '{SECRET}'", 1064, "error in your SQL syntax"),
        (f"SET autocommit = '{SECRET}'", 1231, "can't be set to the value of '…'"),
        (f"INSERT INTO shop.guarded VALUES ('{SECRET}', 1644)", 1644, "A trigger or a routine"),
        (f"INSERT INTO shop.guarded VALUES ('{SECRET}', 1146)", 1146, "Table '…' doesn't exist"),
        (f"INSERT INTO shop.guarded VALUES ('{SECRET}', 1045)", 1045, "Access denied"),
        (f"INSERT INTO shop.guarded VALUES ('{SECRET}', 30001)", 30001, "left out"),
    ],
)
def test_error_of_a_statement_shows_no_value_even_in_a_traceback(pair, language, statement, code, shown):
    with connect(pair[0]) as connection:
        connection.query(f"SET lc_messages = '{language}', sql_mode = DEFAULT")
        for run in (connection.query, lambda sql: connection.query_raw(sql.encode()).next_row()):
            with pytest.raises(ServerError) as caught:
                run(statement)
            assert caught.value.code == code
            assert shown in str(caught.value)
            assert SECRET not in "".join(traceback.format_exception(caught.value))


@pytest.mark.parametrize("language", ["en_US", "de_DE"])
@pytest.mark.parametrize("kind", ["account", "row"])
def test_error_of_an_applier_shows_no_statement_and_no_value(pair, kind, language):
    source, replica = pair
    is_mariadb = replica.flavor is Flavor.MARIADB
    create, remove = {
        "account": (f"CREATE USER report IDENTIFIED BY '{SECRET}'", "DROP USER report"),
        "row": (f"INSERT INTO shop.people VALUES ('{SECRET}!', 1)", "DELETE FROM shop.people WHERE number = 1"),
    }[kind]
    replica.sql("STOP REPLICA", f"SET GLOBAL lc_messages = '{language}'", "START REPLICA")
    replica.sql("SET sql_log_bin = 0", create)
    source.sql("SET binlog_format = ROW", create)
    wait_until(lambda: status(replica).sql_running == "No", 60, "the applier to stop")
    whole = status(replica).sql_error
    with connect(replica) as connection:
        (channel,) = read_channels(connection)
    replica.sql("SET sql_log_bin = 0", remove, "START REPLICA")
    source.sql(remove)
    wait_caught_up(source, replica)

    code, text = channel.applier_error
    assert code == {"account": 1396, "row": 1062}[kind]
    assert {"account": "a statement failed: Operation ", "row": "on table shop.people; Duplicate entry '…'"}[
        kind
    ] in text
    assert "error log" in text
    assert is_mariadb or "failed executing transaction '" in text
    assert SECRET in whole or not is_mariadb
    for shown in (text, cut_older_text(f"has stopped. The error is: {whole}")):
        assert SECRET not in shown
        assert "IDENTIFIED" not in shown
    assert cut_older_text(text) == text
