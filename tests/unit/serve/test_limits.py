"""What a client may ask for and leave behind: a limit, and the error that a real server has for it."""

from __future__ import annotations

import pytest
from unit.serve.sql_client import Connection

from kingbus_node.serve.memory import ConnectionMemory, MemoryBudget
from kingbus_node.wire import limits
from kingbus_node.wire.errors import MalformedError

LONG = "x" * 300


@pytest.fixture(params=["mysql", "mariadb"])
def session(request: pytest.FixtureRequest) -> Connection:
    return Connection(mariadb=request.param == "mariadb")


def test_a_select_has_as_many_columns_as_a_table_at_most(session: Connection) -> None:
    assert len(session.row("SELECT " + ",".join(["1"] * limits.COLUMNS))) == limits.COLUMNS
    refused = session.error("SELECT " + ",".join(["1"] * (limits.COLUMNS + 1)))
    assert (refused.code, refused.message) == (1117, "Too many columns")


@pytest.mark.parametrize("asked", ["@a", "(SELECT @a)", "@@sql_mode, @a", "GTID_SUBSET(@a, '')"])
def test_a_short_statement_does_not_read_a_long_variable_again_and_again(asked: str) -> None:
    session = Connection()
    session.ok(f"SET @a = '{' ' * 1_000_000}'")
    session.row(f"SELECT {asked}")
    refused = session.error("SELECT " + ",".join([asked] * 40))
    assert (refused.code, refused.message) == (1153, "Got a packet bigger than 'max_allowed_packet' bytes")
    session.ok("SET @a = 1")


def test_names_are_as_long_as_on_the_servers(session: Connection) -> None:
    """As MySQL 9.7.4 and MariaDB 10.11.18 were seen to do it."""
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


def test_an_error_does_not_keep_what_it_repeats(session: Connection) -> None:
    assert len(session.error("SET sql_mode = '" + "x" * 1_000_000 + "'").message) <= 512
    (row,) = session.rows("SHOW WARNINGS")
    assert len(row[2] or "") <= 512


def test_as_many_events_as_a_client_can_say_are_all_of_them(session: Connection) -> None:
    """LIMIT 2, 18446744073709551615, as the manual has it."""
    assert len(session.rows("SHOW BINLOG EVENTS LIMIT 0, 18446744073709551615")) == 1
    assert session.rows("SHOW BINLOG EVENTS LIMIT 1, 18446744073709551615") == []
    assert session.rows("SHOW BINLOG EVENTS LIMIT 18446744073709551615, 1") == []


@pytest.mark.parametrize(
    "statement", ["SELECT 1", "SHOW BINARY LOGS", "SHOW BINLOG EVENTS LIMIT 5, 1", "SHOW VARIABLES"]
)
def test_kill_query_ends_a_statement_wherever_it_is(session: Connection, statement: str) -> None:
    session.info.interrupted = True
    with pytest.raises(Exception, match="Query execution was interrupted") as caught:
        session.rows(statement)
    assert getattr(caught.value, "code", None) == 1317


def test_who_holds_little_is_never_refused_for_what_others_hold() -> None:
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
