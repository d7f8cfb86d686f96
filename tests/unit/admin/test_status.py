"""How far behind a replica is, counted over binlog files, and how it stands with the source."""

from __future__ import annotations

import pytest

from kingbus_node.admin.status import bytes_after, ends_of, leader_fields, merge_leader_fields, source_unknown
from kingbus_node.admin.views import Binlog
from kingbus_node.ingest.status import source_view
from kingbus_node.source.reader import SourceState, SourceStatus
from kingbus_node.store.state import KEY_SETTINGS, LogState
from kingbus_node.util.addresses import Address

FILES = [Binlog("b.000001", 500, True), Binlog("b.000002", 800, True), Binlog("b.000003", 1000, False)]


@pytest.mark.parametrize(
    ("name", "position", "behind"),
    [("b.000003", 1000, 0), ("b.000003", 900, 100), ("b.000002", 800, 1000), ("b.000001", 4, 496 + 800 + 1000)],
)
def test_the_rest_of_its_file_and_all_later_files_count(name: str, position: int, behind: int) -> None:
    assert bytes_after(name, position, ends_of(FILES)) == behind


def test_a_file_that_is_gone_says_nothing() -> None:
    assert bytes_after("b.000000", 4, ends_of(FILES)) is None


def test_a_report_that_is_newer_than_the_list_of_files_is_not_less_than_nothing_behind() -> None:
    assert bytes_after("b.000003", 1200, ends_of(FILES)) == 0


@pytest.mark.parametrize(
    ("reader", "leads", "by_command", "told"),
    [
        (SourceState.CONNECTED, True, False, "connected"),
        (SourceState.REFUSED, True, False, "refused"),
        (SourceState.STOPPED, True, False, "connecting"),  # between two readers
        (SourceState.STOPPED, True, True, "stopped"),
        (SourceState.CONNECTED, False, False, "connecting"),  # what it knew when it led
        (SourceState.STOPPED, False, True, "stopped"),
    ],
)
def test_stopped_is_only_what_somebody_has_stopped(
    reader: SourceState, leads: bool, by_command: bool, told: str
) -> None:
    now = SourceStatus(reader, Address("db1", 3306))
    state = LogState(metadata={KEY_SETTINGS: {"stopped": by_command}})
    assert source_view(now, state, is_leader=leads).state == told


HERE: dict[str, str | int | None] = {
    "io_running": "No", "error": "", "error_code": 0, "file": "b.000001", "position": 500, "executed": "u:1-5",
    "lag_seconds": None,
}  # fmt: skip


def test_a_follower_tells_of_the_source_what_the_leader_knows_and_of_the_log_what_it_has() -> None:
    told = {
        **HERE,
        "io_running": "Yes",
        "file": "b.000002",
        "executed": "u:1-9",
        "lag_seconds": 3,
        "of a later release": 1,
    }
    assert merge_leader_fields(HERE, told) == {**HERE, "io_running": "Yes", "lag_seconds": 3}


def test_a_leader_tells_nothing_that_each_node_knows_of_itself() -> None:
    told = leader_fields(HERE)
    assert told.keys() == HERE.keys() - {"file", "position", "executed"}
    assert merge_leader_fields({**HERE, "error": "?"}, told) == HERE


@pytest.mark.parametrize("told", [None, "what?", [1], {"io_running": ["Yes"]}])
def test_an_answer_of_a_leader_that_is_none_changes_nothing(told: object) -> None:
    assert merge_leader_fields(HERE, told) == HERE


def test_without_a_leader_nobody_reads_from_the_source() -> None:
    status = source_unknown(HERE, "there is no leader now")
    assert (status["io_running"], status["error_code"], status["error"]) == ("No", 2003, "there is no leader now")
