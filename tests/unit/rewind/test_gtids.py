"""The GTIDs that a server has after a rewind or a copy."""

from __future__ import annotations

import pytest

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.access import AccessMode
from kingbus_node.dbserver.managed.status import ServerStatus
from kingbus_node.rewind.gtids import ClusterGtids

A, B = "aaaaaaaa-0000-0000-0000-000000000000", "bbbbbbbb-0000-0000-0000-000000000000"


def mariadb(state, applied=""):
    executed, position = MariadbState.parse(state), MariadbState.parse(applied)
    return ServerStatus(Flavor.MARIADB, "", "1", "server_id:1", AccessMode.FENCED, executed, applied=position)


def mariadb_log(state):
    return ClusterGtids(MariadbState.parse(state), MariadbState(), GtidSet())


def mysql(executed):
    return ServerStatus(Flavor.MYSQL, "", "1", f"uuid:{A}", AccessMode.FENCED, GtidSet.parse(executed))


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
    after = mariadb_log(log).without_errant(mariadb(state, applied))
    assert (after.executed.to_json(), str(after.applied)) == (kept, position)


def test_mysql_keeps_gtids_that_the_source_never_logged():
    log = ClusterGtids(GtidSet.parse(f"{A}:1-5"), GtidSet(), GtidSet.parse(f"{B}:1-3"))
    assert log.without_errant(mysql(f"{A}:1-7:tag:1,{B}:1-3")).executed == GtidSet.parse(f"{A}:1-5,{B}:1-3")


@pytest.mark.parametrize(("position", "lost"), [("0-2-800", ""), ("0-1-720", ""), ("0-1-719", "0-1-720")])
def test_mariadb_copy_lacks_own_transactions_only_if_it_is_older(position, lost):
    log = mariadb_log("0-1-720,0-2-900")
    assert log.with_copy(mariadb(""), MariadbState.parse(position)).lost_own_writes(log.executed) == lost


@pytest.mark.parametrize(
    ("state", "applied", "expected"),
    [("0-1-718", "", False), ("0-1-718", "0-1-719", True), ("0-1-718,0-2-721", "", True)],
)
def test_mariadb_may_have_skipped_once_it_has_moved_past_its_last_own_transaction(state, applied, expected):
    log = mariadb_log("0-1-720,0-2-900")
    assert log.may_have_skipped(mariadb(state, applied), "0-1-720", lambda _: None) is expected


@pytest.mark.parametrize(
    ("executed", "expected"), [(f"{A}:1-3,{B}:1", False), (f"{A}:1-3,{B}:1-2", True), (f"{A}:1-3,{B}:1-3", True)]
)
def test_mysql_may_have_skipped_if_it_has_a_later_transaction_or_one_that_is_not_found(executed, expected):
    log = ClusterGtids(GtidSet.parse(f"{A}:1-5,{B}:1-3"), GtidSet(), GtidSet())
    places = {f"{B}:1": (1, 900), f"{A}:3": (2, 100), f"{A}:4": (2, 200), f"{B}:2": (3, 4)}
    assert log.may_have_skipped(mysql(executed), f"{A}:4-5", places.get) is expected
