"""A session gets the source's variables, and what it sets is honoured or refused."""

from datetime import datetime

import pytest
from unit.serve.sql_client import Connection

from kingbus_node.config.schema import Config
from kingbus_node.serve.settings import ServedRetention
from kingbus_node.serve.sql.variable_tables import DEFAULTS, OWN
from kingbus_node.store.source_variables import NODE_VARIABLES, SourceVariables

GLOBALS = {
    "lower_case_table_names": 1,
    "time_zone": "SYSTEM",
    "character_set_client": "latin1",
    "character_set_results": "latin1",
    "max_statement_time": 0.0,
    "sql_select_limit": 2**64 - 1,
    "server_id": None,
    "datadir": None,
}
SESSION_ONLY = {"timestamp": None, "pseudo_thread_id": None, "skip_replication": False, "resultset_metadata": "FULL"}


@pytest.fixture
def client():
    client = Connection(mariadb=True)
    client.view.source_variables = SourceVariables(GLOBALS, SESSION_ONLY, utc_offset=9 * 3600)
    return client


def test_node_variables_include_those_excluded_from_the_log():
    assert {variable.name for variable in OWN} >= NODE_VARIABLES
    assert not {variable.name for variable in DEFAULTS} & {variable.name for variable in OWN}


@pytest.mark.parametrize(
    ("version", "seconds", "days"),
    [("5.7.44", 3600, "1"), ("5.7.44", 200_000, "2"), ("5.7.44", 0, "0"), ("8.0.40", 200_000, "0")],
)
def test_expire_logs_days_follows_the_retention_as_in_each_release(version, seconds, days):
    client = Connection()
    client.view.source_variables = SourceVariables(GLOBALS | {"expire_logs_days": None}, {})
    client.view.version = version
    client.view.kept = ServedRetention(seconds)
    assert client.row("SELECT @@expire_logs_days") == (days,)


def test_size_limit_is_the_nodes_and_encryption_the_sources(client):
    """A cluster that follows this one must encrypt what the source does."""
    client.view.source_variables = SourceVariables(GLOBALS | {"max_binlog_total_size": 5, "encrypt_binlog": True}, {})
    client.view.kept = ServedRetention(max_bytes=4096)
    assert client.row("SELECT @@max_binlog_total_size, @@encrypt_binlog") == ("4096", "1")


def test_retention_has_no_limit_with_an_archive():
    settings = {"source": {"endpoints": ["127.0.0.1"], "user": "repl"}}
    assert ServedRetention.of(Config.model_validate(settings)) == ServedRetention(7 * 86400, 50 << 30)
    settings["archive"] = {"url": "file:///archive"}
    assert ServedRetention.of(Config.model_validate(settings)) == ServedRetention(0, 0)


def test_values_come_from_the_source_unless_they_describe_the_node(client):
    names = "@@lower_case_table_names, @@server_id, @@datadir, @@pseudo_thread_id"
    assert client.row(f"SELECT {names}") == ("1", "101", None, "42")
    assert client.row("SELECT @@global.character_set_client, @@character_set_client") == ("latin1", "utf8mb4")
    assert client.error("SELECT @@binlog_row_image").code == 1193


def test_a_log_without_variables_has_defaults_for_drivers(client):
    client.view.source_variables = None
    assert client.row("SELECT @@lower_case_table_names, @@binlog_row_image") == ("0", "FULL")


def test_system_time_zone_comes_from_the_source(client):
    client.ok("PURGE BINARY LOGS BEFORE '2026-01-02 09:00:00'")
    assert client.neighbours.purges == [(None, datetime.fromisoformat("2026-01-02T00:00:00+00:00").timestamp())]
    assert client.row("SELECT TIMEDIFF(NOW(), UTC_TIMESTAMP())") == ("09:00:00",)
    client.ok("SET time_zone = 'Nowhere/Else'")
    assert client.error("SELECT NOW()").code == 1298


def test_net_timeouts_reach_the_connection_until_they_are_reset(client):
    client.ok("SET net_write_timeout = 7200, net_read_timeout = 5")
    assert (client.info.write_timeout, client.info.read_timeout) == (7200, 5)
    client.ok("SET net_read_timeout = DEFAULT")
    assert (client.info.write_timeout, client.info.read_timeout) == (7200, None)
    client.sql.reset()
    assert client.info.write_timeout is None


@pytest.mark.parametrize(
    ("name", "limit"), [("net_write_timeout", "86400"), ("net_read_timeout", "86400"), ("wait_timeout", "28800")]
)
def test_timeout_above_the_limit_is_reduced_with_a_warning(client, name, limit):
    assert client.sql.execute(f"SET {name} = 9999999".encode()).warnings == 1
    assert client.rows("SHOW WARNINGS") == [("Warning", "1292", f"Truncated incorrect {name} value: '9999999'")]
    assert client.row(f"SELECT @@{name}") == (limit,)


@pytest.mark.parametrize(
    ("assignment", "code"),
    [
        ("timestamp = 5", 1235),
        ("resultset_metadata = NONE", 1235),
        ("skip_replication = 1", 1193),
        ("character_set_results = utf16", 1231),
        ("lower_case_table_names = 0", 1229),
    ],
)
def test_session_variable_that_would_be_ignored_is_refused(client, assignment, code):
    assert client.error(f"SET {assignment}").code == code


def test_set_statement_restores_variables_after_an_error(client):
    client.ok("SET net_write_timeout = 100")
    assert client.error("SET STATEMENT net_write_timeout = 5, sql_select_limit = 0 FOR SELECT @@nope").code == 1193
    assert client.row("SELECT @@net_write_timeout") == ("100",)
    assert client.info.write_timeout == 100


def test_max_statement_time_ends_a_statement(client):
    assert client.error("SET STATEMENT max_statement_time = 0.000001 FOR SHOW VARIABLES").code == 1969


def test_nested_set_statement_is_bounded(client):
    assert client.error("SET STATEMENT sql_select_limit = 1 FOR " * 1000 + "SELECT 1").code == 1064


@pytest.mark.parametrize("call", ["REPLACE(@a, 'x', @a)", "CONCAT_WS(@a" + ", ''" * 1000 + ")"], ids=["replace", "ws"])
def test_string_functions_cannot_exhaust_memory(client, call):
    client.ok(f"SET @a = '{'x' * 500_000}'")
    assert client.error(f"SELECT {call}").code == 1153
