"""Limits on what a client may request or store, and the errors that a real server returns for them."""

import pytest
from unit.serve.sql_client import Connection

from kingbus_node.serve.memory import ConnectionMemory, MemoryBudget
from kingbus_node.wire import limits
from kingbus_node.wire.errors import MalformedError

LONG = "x" * 300


@pytest.fixture(params=["mysql", "mariadb"])
def session(request: pytest.FixtureRequest) -> Connection:
    return Connection(mariadb=request.param == "mariadb")


def test_select_column_count_is_limited(session: Connection) -> None:
    assert len(session.row("SELECT " + ",".join(["1"] * limits.COLUMNS))) == limits.COLUMNS
    refused = session.error("SELECT " + ",".join(["1"] * (limits.COLUMNS + 1)))
    assert (refused.code, refused.message) == (1117, "Too many columns")


@pytest.mark.parametrize("asked", ["@a", "(SELECT @a)", "@@sql_mode, @a", "GTID_SUBSET(@a, '')"])
def test_repeated_reads_of_a_large_variable_are_limited(asked: str) -> None:
    session = Connection()
    session.ok(f"SET @a = '{' ' * 1_000_000}'")
    session.row(f"SELECT {asked}")
    refused = session.error("SELECT " + ",".join([asked] * 40))
    assert (refused.code, refused.message) == (1153, "Got a packet bigger than 'max_allowed_packet' bytes")
    session.ok("SET @a = 1")


def test_identifier_length_limits_match_the_servers(session: Connection) -> None:
    """The limits were observed on MySQL 9.7.4 and MariaDB 10.11.18."""
    mariadb = session.view.mariadb
    database = session.error(f"USE {LONG}")
    assert (database.code, database.sqlstate) == ((1102 if mariadb else 1059), "42000")
    session.ok("USE " + "x" * 64)
    assert session.names(f"SELECT 1 AS {LONG}, '{LONG}'") == [LONG[:255]] * 2
    if mariadb:
        session.ok(f"SET @{LONG} = 1")
    else:
        refused = session.error(f"SET @{'x' * 65} = 1")
        assert (refused.code, refused.message) == (3061, f"User variable name '{'x' * 65}' is illegal")
        session.ok(f"SET @{'x' * 64} = 1")


def test_error_message_truncates_the_quoted_value(session: Connection) -> None:
    assert len(session.error("SET sql_mode = '" + "x" * 1_000_000 + "'").message) <= 512
    (row,) = session.rows("SHOW WARNINGS")
    assert len(row[2] or "") <= 512


def test_show_binlog_events_accepts_maximum_limit(session: Connection) -> None:
    """MySQL's manual recommends LIMIT 2, 18446744073709551615 to get all remaining rows."""
    assert len(session.rows("SHOW BINLOG EVENTS LIMIT 0, 18446744073709551615")) == 1
    assert session.rows("SHOW BINLOG EVENTS LIMIT 1, 18446744073709551615") == []
    assert session.rows("SHOW BINLOG EVENTS LIMIT 18446744073709551615, 1") == []


@pytest.mark.parametrize(
    "statement", ["SELECT 1", "SHOW BINARY LOGS", "SHOW BINLOG EVENTS LIMIT 5, 1", "SHOW VARIABLES"]
)
def test_kill_query_interrupts_every_kind_of_statement(session: Connection, statement: str) -> None:
    session.info.interrupted = True
    with pytest.raises(Exception, match="Query execution was interrupted") as caught:
        session.rows(statement)
    assert getattr(caught.value, "code", None) == 1317


def test_connection_allowance_is_available_when_budget_is_exhausted() -> None:
    memory = MemoryBudget(1 << 20)
    greedy, modest = ConnectionMemory(memory), ConnectionMemory(memory)
    greedy.retained = (1 << 20) + limits.CONNECTION_ALLOWANCE
    greedy.set_usage()
    assert memory.used == 1 << 20
    modest.set_usage(limits.CONNECTION_ALLOWANCE)
    with pytest.raises(MalformedError, match="Too many connections: the 1 MiB memory limit") as refused:
        modest.set_usage(limits.CONNECTION_ALLOWANCE + 1)
    assert refused.value.code == 1040
    assert memory.used == 1 << 20
    greedy.close()
    modest.set_usage(limits.CONNECTION_ALLOWANCE + 1)
    modest.close()
    assert memory.used == 0
