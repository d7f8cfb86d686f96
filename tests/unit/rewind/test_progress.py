"""The phase from which an interrupted rewind or rebuild continues, and the stored form of its record."""

import pytest

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.jobs.copies.journal import Command
from kingbus_node.jobs.recovery.inversion.obstacles import Obstacle
from kingbus_node.jobs.recovery.rewind.affected import AffectedTables, Doubt
from kingbus_node.jobs.recovery.rewind.progress import (
    Action,
    RejoinPhase,
    RejoinProgress,
    RejoinRecord,
    RejoinResult,
    RewindStart,
)
from kingbus_node.util.typed_json import encode

ORDERS, ITEMS = TableName("shop", "orders"), TableName("shop", "items")
DOUBT = Doubt(Obstacle.CASCADE, "why")
UNDONE = {
    "command": "source rejoin --rewind",
    "before": "0-2-5,0-1-9",
    "executed": "0-2-5,0-1-7",
    "position": "0-1-7",
    "server_id": "",
    "other_id": "",
    "origin": "",
    "result": {"action": "rewound", "errant_gtids": "0-1-8 to 0-1-9", "transactions": 2, "saved_to": "/errant.binlog"},
}
"""The record that is committed with an undo, as the releases that compared nothing stored it."""


def stored(**changes):
    return RejoinProgress.of(RejoinRecord(**(UNDONE | changes)), Command.REWIND)


@pytest.mark.parametrize(
    ("unfinished", "phase"),
    [(None, RejoinPhase.NOT_STARTED), (Command.ADD, RejoinPhase.NOT_STARTED), (Command.REBUILD, RejoinPhase.COPYING)],
)
def test_only_a_rebuild_has_begun_without_a_record(unfinished, phase):
    progress = RejoinProgress.of(None, unfinished)
    assert (progress.phase, progress.result) == (phase, RejoinResult())
    assert not progress.has_copy("")
    assert not progress.runs_with_other_id(ServerIdentity(1))


@pytest.mark.parametrize(
    ("changes", "phase"),
    [
        pytest.param({}, RejoinPhase.SETTING_GTIDS, id="undone"),
        pytest.param({"executed": ""}, RejoinPhase.SETTING_GTIDS, id="no-gtid-remains"),
        pytest.param({"server_id": "1", "other_id": "77"}, RejoinPhase.SETTING_GTIDS, id="second-undo"),
        pytest.param({"executed": None}, RejoinPhase.JOINING, id="gtids-set"),
        pytest.param({"executed": None, "server_id": "1", "other_id": "77"}, RejoinPhase.JOINING, id="other-id"),
    ],
)
def test_phase_of_a_stored_record(changes, phase):
    assert stored(**changes).phase is phase


@pytest.mark.parametrize(
    ("progress", "with_errant", "without_errant"),
    [
        pytest.param(RejoinProgress.of(None), RewindStart.UNDO, RewindStart.JOIN, id="not-started"),
        pytest.param(stored(), RewindStart.RESUME, RewindStart.RESUME, id="undone"),
        pytest.param(stored(executed=None), RewindStart.UNDO, RewindStart.RESUME, id="gtids-set"),
    ],
)
def test_rewind_never_undoes_the_same_transactions_twice(progress, with_errant, without_errant):
    assert progress.rewind_start(has_errant=True) is with_errant
    assert progress.rewind_start(has_errant=False) is without_errant


def test_result_is_printed_with_plain_values():
    """YAML refuses to write an enum."""
    fields = stored().result.to_json()
    assert fields == UNDONE["result"]
    assert type(fields["action"]) is str


def test_each_step_stores_the_released_format():
    kept = ServerGtids(MariadbState.parse("0-2-5,0-1-7"), applied=MariadbState.parse("0-1-7"))
    result = RejoinResult(Action.REWOUND, "0-1-8 to 0-1-9", 2, "/errant.binlog")
    record = UNDONE | {"affected": {"tables": [["shop", "orders"]], "doubt": ["cascade", "why"]}}
    undone = RejoinProgress.of(None).with_affected(AffectedTables(frozenset([ORDERS]), DOUBT))
    undone = undone.with_data(MariadbState.parse("0-2-5,0-1-9"), kept, result)
    assert (undone.phase, undone.result, encode(undone.record)) == (RejoinPhase.SETTING_GTIDS, result, record)

    joining = undone.with_gtids().with_other_id(ServerIdentity(1), "77")
    assert joining.phase is RejoinPhase.JOINING
    assert encode(joining.record) == record | {"executed": None, "server_id": "1", "other_id": "77"}


@pytest.mark.parametrize(("action", "names"), [("rewound", None), ("rebuilt", frozenset()), ("rejoined", frozenset())])
def test_rewind_whose_record_names_no_tables_compares_all(action, names):
    assert stored(result={"action": action}).affected == AffectedTables(names)


def test_second_undo_keeps_the_tables_and_the_doubt_of_the_first():
    first = RejoinProgress.of(None).with_affected(AffectedTables(frozenset([ORDERS]), DOUBT))
    second = stored(affected=encode(first.record)["affected"]).with_affected(AffectedTables(frozenset([ITEMS])))
    assert second.affected == AffectedTables(frozenset([ORDERS, ITEMS]), DOUBT)
    assert second.with_affected(AffectedTables(None)).affected == AffectedTables(None, DOUBT)


def test_own_server_id_outlasts_several_others():
    progress = RejoinProgress.of(None).with_other_id(ServerIdentity(1), "77").with_other_id(ServerIdentity(77), "88")
    assert progress.phase is RejoinPhase.JOINING
    assert progress.own_identity(ServerIdentity(88, "uuid")) == ServerIdentity(1, "uuid")
    assert progress.runs_with_other_id(ServerIdentity(88))
    assert not progress.runs_with_other_id(ServerIdentity(1))  # MariaDB, after a restart


@pytest.mark.parametrize(
    ("action", "wanted", "expected"),
    [("rebuilt", "", True), ("rebuilt", "db1:3306", True), ("rebuilt", "db2:3306", False), ("rewound", "", False)],
)
def test_copy_is_kept_unless_another_is_named(action, wanted, expected):
    assert stored(origin="db1:3306", result={"action": action}).has_copy(wanted) is expected
