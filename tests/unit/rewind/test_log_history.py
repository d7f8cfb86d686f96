"""The GTIDs that a server has after a rewind or a copy."""

import pytest

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.base import LogGtids
from kingbus_node.dbserver.comparison.rewinding import MariadbHistory, MysqlHistory, is_same
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity

A, B = "aaaaaaaa-0000-0000-0000-000000000000", "bbbbbbbb-0000-0000-0000-000000000000"


def mariadb(state, applied=""):
    return ServerGtids(MariadbState.parse(state), applied=MariadbState.parse(applied))


def mariadb_log(state):
    return MariadbHistory(LogGtids(MariadbState.parse(state)))


def mysql(executed):
    return ServerGtids(GtidSet.parse(executed))


def mysql_log(executed, unlogged=""):
    return MysqlHistory(LogGtids(GtidSet.parse(executed), GtidSet.parse(unlogged)), GtidSet())


@pytest.mark.parametrize(
    ("state", "applied", "log", "kept", "position"),
    [
        pytest.param("0-1-723", "", "0-1-720,0-2-900", "0-1-720", "0-1-720", id="reused-numbers"),
        pytest.param("0-2-700,0-1-701", "0-2-700", "0-1-100,0-2-700,0-3-9", "0-1-100,0-2-700", "0-2-700", id="twice"),
        pytest.param("0-1-901", "0-2-900", "0-2-950", "", "0-2-900", id="seeded-replica"),
        pytest.param("0-3-12", "0-3-12", "0-3-10,0-2-20", "0-3-10", "0-3-10", id="got-from-the-old-source"),
        pytest.param("0-1-5,7-1-2", "", "0-1-5,0-2-6", "0-1-5", "0-1-5", id="errant-domain"),
    ],
)
def test_mariadb_returns_to_its_state_before_the_errant_transactions(state, applied, log, kept, position):
    after = mariadb_log(log).compare(mariadb(state, applied)).without_errant()
    assert (after.executed.to_json(), str(after.applied)) == (kept, position)


def test_mysql_keeps_gtids_that_the_source_never_logged():
    log = mysql_log(f"{A}:1-5", unlogged=f"{B}:1-3")
    after = log.compare(mysql(f"{A}:1-7:tag:1,{B}:1-3")).without_errant()
    assert after.executed == GtidSet.parse(f"{A}:1-5,{B}:1-3")


@pytest.mark.parametrize(("position", "lost"), [("0-2-800", ""), ("0-1-720", ""), ("0-1-719", "0-1-720")])
def test_mariadb_copy_lacks_own_transactions_only_if_it_is_older(position, lost):
    log = mariadb_log("0-1-720,0-2-900")
    copy = log.with_copy(MariadbState.parse(position))
    assert log.compare(copy).lost_own_writes(ServerIdentity(1)).to_json() == lost


@pytest.mark.parametrize(
    ("state", "applied", "expected"),
    [("0-1-718", "", False), ("0-1-718", "0-1-719", True), ("0-1-718,0-2-721", "", True)],
)
def test_mariadb_may_have_skipped_once_it_has_moved_past_its_last_own_transaction(state, applied, expected):
    log = mariadb_log("0-1-720,0-2-900")
    assert log.may_have_skipped(mariadb(state, applied), MariadbState.parse("0-1-720"), lambda _: None) is expected


@pytest.mark.parametrize(
    ("executed", "expected"), [(f"{A}:1-3,{B}:1", False), (f"{A}:1-3,{B}:1-2", True), (f"{A}:1-3,{B}:1-3", True)]
)
def test_mysql_may_have_skipped_if_it_has_a_later_transaction_or_one_that_is_not_found(executed, expected):
    log = mysql_log(f"{A}:1-5,{B}:1-3")
    places = {f"{B}:1": (1, 900), f"{A}:3": (2, 100), f"{A}:4": (2, 200), f"{B}:2": (3, 4)}
    assert log.may_have_skipped(mysql(executed), GtidSet.parse(f"{A}:4-5"), places.get) is expected


@pytest.mark.parametrize(
    ("state", "expected"),
    [
        pytest.param("0-1-723", "0-1-720", id="own"),
        pytest.param("0-1-720", "", id="none-errant"),
        pytest.param("0-1-720,0-2-901", "", id="other-writer"),
        pytest.param("0-1-723,7-1-2", "", id="two-domains"),
        pytest.param("7-1-2", "", id="unknown-domain"),
    ],
)
def test_mariadb_has_a_last_own_gtid_only_before_one_run_of_its_own(state, expected):
    assert mariadb_log("0-1-720,0-2-900").last_own(mariadb(state), ServerIdentity(1)) == expected


def test_last_own_gtid_of_mysql_is_one_that_the_log_has():
    log = mysql_log(f"{A}:1-5,{B}:1-9")
    assert log.last_own(mysql(f"{A}:1-7,{B}:1-2"), ServerIdentity(1, A)) == f"{A}:5"


def test_order_of_a_binlog_state_does_not_matter():
    assert is_same(MariadbState.parse("0-1-5,0-2-7"), MariadbState.parse("0-2-7,0-1-5"))
    assert not is_same(MariadbState.parse("0-1-5,0-2-7"), MariadbState.parse("0-1-6,0-2-7"))
