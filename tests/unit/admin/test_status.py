"""Replica lag in bytes across binlog files, and the state of the source connection."""

import pytest

from kingbus_node.admin.status import bytes_after, file_ends, leader_fields, merge_leader_fields, status_without_leader
from kingbus_node.api.binlogs import Binlog
from kingbus_node.ingest.status import source_view
from kingbus_node.source.status import SourceState, SourceStatus
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address

FILES = [Binlog("b.000001", 500, True), Binlog("b.000002", 800, True), Binlog("b.000003", 1000, False)]


@pytest.mark.parametrize(
    ("name", "position", "behind"),
    [("b.000003", 1000, 0), ("b.000003", 900, 100), ("b.000002", 800, 1000), ("b.000001", 4, 496 + 800 + 1000)],
)
def test_lag_counts_the_rest_of_the_file_and_all_later_files(name: str, position: int, behind: int) -> None:
    assert bytes_after(name, position, file_ends(FILES)) == behind


def test_lag_in_a_purged_file_is_unknown() -> None:
    assert bytes_after("b.000000", 4, file_ends(FILES)) is None


def test_lag_is_not_negative_if_the_file_list_is_stale() -> None:
    assert bytes_after("b.000003", 1200, file_ends(FILES)) == 0


@pytest.mark.parametrize(
    ("reader", "leads", "by_command", "told"),
    [
        (SourceState.CONNECTED, True, False, "connected"),
        (SourceState.REFUSED, True, False, "refused"),
        (SourceState.STOPPED, True, False, "connecting"),  # between two readers
        (SourceState.STOPPED, True, True, "stopped"),
        (SourceState.CONNECTED, False, False, "connecting"),  # stale state from when it was the leader
        (SourceState.STOPPED, False, True, "stopped"),
    ],
)
def test_source_state_is_stopped_only_after_a_stop_command(
    reader: SourceState, leads: bool, by_command: bool, told: str
) -> None:
    now = SourceStatus(reader, Address("db1", 3306))
    state = LogState(metadata=Metadata({"source_settings": {"stopped": by_command}}))
    assert source_view(now, state, is_leader=leads).state == told


HERE: dict[str, str | int | None] = {
    "io_running": "No", "error": "", "error_code": 0, "file": "b.000001", "position": 500, "executed": "u:1-5",
    "lag_seconds": None,
}  # fmt: skip


def test_follower_merges_leaders_source_state_with_its_own_position() -> None:
    response = {
        **HERE,
        "io_running": "Yes",
        "file": "b.000002",
        "executed": "u:1-9",
        "lag_seconds": 3,
        "of a later release": 1,
    }
    assert merge_leader_fields(HERE, response) == {**HERE, "io_running": "Yes", "lag_seconds": 3}


def test_leader_fields_exclude_the_local_log_position() -> None:
    fields = leader_fields(HERE)
    assert fields.keys() == HERE.keys() - {"file", "position", "executed"}
    assert merge_leader_fields({**HERE, "error": "?"}, fields) == HERE


@pytest.mark.parametrize("told", [None, "what?", [1], {"io_running": ["Yes"]}])
def test_malformed_leader_response_is_ignored(told: object) -> None:
    assert merge_leader_fields(HERE, told) == HERE


def test_source_is_shown_as_not_running_without_a_leader() -> None:
    status = status_without_leader(HERE, "there is no leader now")
    assert (status["io_running"], status["error_code"], status["error"]) == ("No", 2003, "there is no leader now")
