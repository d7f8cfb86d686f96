"""Which pass-through sessions a new connection to the source can continue, and how long they wait for one."""

import pytest

from kingbus_node.serve.passthrough.effects import Effect, effect_of
from kingbus_node.serve.passthrough.outage import WAIT_SECONDS, Outage
from kingbus_node.serve.passthrough.session_state import SessionState

EFFECTS = {
    Effect.NONE: [
        b"SELECT 1;",
        b"/* mysql-connector-j */SELECT  @@session.auto_increment_increment AS a, @@character_set_client",
        b"SELECT UNIX_TIMESTAMP(), 'from'",
        b"SHOW BINARY LOG STATUS",
        b"SHOW GLOBAL VARIABLES WHERE Variable_name IN ('gtid_mode')",
    ],
    Effect.READ: [
        b"SELECT * FROM `shop`.`orders` WHERE (`id` > 19) AND NOT (`id` > 10000) ORDER BY `id` LIMIT 20",
        rb"SELECT COUNT(*), `into` FROM t WHERE name > 'it\'s f(); for update' -- lock",
        "SELECT größe FROM t".encode(),
        b"SELECT (SELECT MAX(id) FROM t)",
        b"SHOW FULL TABLES IN `shop` where Table_Type = 'BASE TABLE'",
        b"SHOW GRANTS FOR CURRENT_USER()",
        b"SHOW STATUS LIKE 'binlog_snapshot_%'",
    ],
    Effect.SETTING: [
        b"SET net_write_timeout=600",
        b"SET NAMES 'utf8mb4' COLLATE utf8mb4_bin, @@session.time_zone = '+00:00', character_set_results = NULL",
        b"SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",
    ],
    Effect.DERIVED_SETTING: [
        b"set @master_binlog_checksum= @@global.binlog_checksum",
        b"SET @slave_uuid = 'a', @master_heartbeat_period = 30000000000",
        b"set autocommit=1, sql_mode = concat(@@sql_mode,',STRICT_TRANS_TABLES')",
    ],
    Effect.DATABASE: [b"USE `shop`", b"use shop"],
    Effect.BEGIN: [b"BEGIN", b"START TRANSACTION WITH CONSISTENT SNAPSHOT", b"SET TRANSACTION READ ONLY"],
    Effect.END: [b"COMMIT", b"rollback work"],
    Effect.LOCK: [b"FLUSH TABLES WITH READ LOCK", b"FLUSH TABLES `a`.`b` WITH READ LOCK", b"LOCK TABLES t READ"],
    Effect.UNLOCK: [b"UNLOCK TABLES"],
    Effect.UNKNOWN: [
        b"",
        b"INSERT INTO t VALUES (1)",
        b"CALL p()",
        b"WITH c AS (SELECT 1) DELETE FROM t",
        b"SELECT 1; DELETE FROM t",
        b"LOCK TABLES t WRITE; DELETE FROM t",
        b"SELECT f(1)",
        b"SELECT f /* */ (1)",
        b"SELECT `count`(1)",
        b"SELECT shop.count(1)",
        b"SELECT `shop` . count(1)",
        b"SELECT GET_LOCK('a', 0)",
        b"SELECT CONNECTION_ID()",
        b"SELECT NEXT VALUE FOR s",
        b"SELECT @a := 1",
        b"SELECT 1 INTO @a",
        b"SELECT 1.0INTO @a",
        b"SELECT 1e0INTO @a",
        b"SELECT * FROM t FOR UPDATE",
        b"SELECT * FROM t LOCK IN SHARE MODE",
        b"SELECT SQL_CALC_FOUND_ROWS * FROM t",
        b"SELECT 1 /*!50000 , '*/ ' */",
        rb'SELECT 1 AS "\", f() -- "',  # a call with ANSI_QUOTES
        b"SELECT '\xbf\\', f() -- '",  # a call in gbk
        b"SELECT " + b"1, " * 30_000 + b"1",
        b"SHOW TABLES WHERE f()",
        b"SET GLOBAL time_zone = '+01:00'",
        b"SET PASSWORD = 'a'",
        b"SET timestamp = 1",
        b"SET @a = CURRENT_TIMESTAMP",
        b"SET @a = @@global.gtid_executed",
        b"SET @a = '\xe9'",
        b"SET @@transaction_isolation = 'READ-COMMITTED'",
        b"SET SESSION TRANSACTION ISOLATION LEVEL SERIALIZABLE",
        b"SET STATEMENT sql_mode = '' FOR DELETE FROM t",
        b"BEGIN NOT ATOMIC DELETE FROM t; END",
        b"COMMIT AND CHAIN",
        b"ROLLBACK TO SAVEPOINT a",
    ],
}


@pytest.mark.parametrize("effect", EFFECTS)
def test_effects_of_statements(effect):
    assert [statement[:80] for statement in EFFECTS[effect] if effect_of(statement) is not effect] == []


def test_backslash_ends_no_string_unless_it_escapes():
    statement = rb"SELECT '\', f() -- '"
    assert (effect_of(statement), effect_of(statement, backslash_escapes=False)) == (Effect.NONE, Effect.UNKNOWN)


def state_after(*statements):
    state = SessionState()
    for statement in map(str.encode, statements):
        state.begin(effect_of(statement))
        state.finish(effect_of(statement), b"\3" + statement, statement)
    return state


def replayed(state):
    return [setting.statement.decode() for setting in state.settings]


def test_locks_and_transactions_are_obstacles_until_both_have_ended():
    statements = ["FLUSH TABLES WITH READ LOCK", "BEGIN", "COMMIT", "BEGIN", "UNLOCK TABLES", "ROLLBACK"]
    assert [bool(state_after(*statements[:count]).obstacle) for count in range(7)] == [False, *[True] * 5, False]


def test_write_is_an_obstacle_for_good():
    state = state_after("BEGIN", "DELETE FROM t", "COMMIT", "UNLOCK TABLES")
    state.reset()
    assert state.obstacle


def test_repeated_settings_are_replayed_once_in_their_last_order():
    raised, lowered = "SET net_write_timeout=600", "SET net_write_timeout=60"
    state = state_after("USE a", *[lowered, raised] * 100, lowered, "USE b")
    assert (replayed(state), state.obstacle) == ([raised, lowered, "USE b"], "")


def test_setting_stays_while_a_later_one_may_depend_on_it():
    statements = ["SET NAMES latin1", "SET @a = 'x'", "SET NAMES latin1"]
    assert replayed(state_after(*statements)) == statements


def test_too_many_settings_are_an_obstacle():
    state = state_after(*(f"SET @a = {number}" for number in range(1000)))
    assert state.obstacle
    assert len(state.settings) < 100


def test_found_rows_stays_lost_until_a_table_is_read():
    state = SessionState()
    state.lose_connection(in_transaction=False)
    assert state.missing_for(Effect.UNKNOWN, b"SELECT ROW_COUNT()")
    assert not state.missing_for(Effect.READ, b"SELECT row_count FROM errors")
    state.replace_diagnostics()
    assert not state.missing_for(Effect.UNKNOWN, b"SELECT ROW_COUNT()")
    assert state.missing_for(Effect.UNKNOWN, b"SELECT FOUND_ROWS()")
    state.finish(Effect.READ, b"")
    assert not state.missing_for(Effect.UNKNOWN, b"SELECT FOUND_ROWS()")


def test_outage_is_long_only_while_attempts_keep_failing():
    now = 0.0
    outage = Outage(lambda: now)

    def is_long_after(seconds):
        nonlocal now
        now += seconds
        outage.record_failure()
        return outage.is_long

    half = WAIT_SECONDS / 2
    assert not outage.is_long
    assert [is_long_after(seconds) for seconds in (0, half, half, half, 3 * half)] == [False, False, True, True, False]
    is_long_after(WAIT_SECONDS)
    outage.record_success()
    assert not is_long_after(1)
