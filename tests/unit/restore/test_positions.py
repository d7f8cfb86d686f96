"""Restore targets in an archive whose transactions have no GTIDs."""

from contextlib import closing

import pytest
from unit.restore.histories import MINUTE, archived

from kingbus_node.archive.positions import file_position
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.position import FilePosition
from kingbus_node.jobs.copies.source_binlog import served_position
from kingbus_node.jobs.recovery.restore.script import restore_script
from kingbus_node.jobs.recovery.restore.served_log import NotArchivedError, Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.store.errors import RestoreError
from kingbus_node.store.state import CurrentFile, LogState

PLAN = ["gtids off", "one", "store", "three", "cancelled", "long", "store", "file", "three", "store", "quiet", "one"]


@pytest.fixture(scope="module")
def history():
    with archived(Flavor.MYSQL, PLAN) as (settings, source, directory):

        def restore(**target):
            return closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget(**target)))

        yield source, restore


def test_position_and_time_stop_before_each_transaction(history) -> None:
    source, restore = history
    for start, (_, committed) in zip(source.starts, source.commits, strict=True):
        with restore(position=start) as found:
            assert file_position(found.state) == start
        if start != source.starts[0]:
            with restore(timestamp=committed - MINUTE // 2) as found:
                assert file_position(found.state) == start


def test_start_of_a_file_is_a_target(history) -> None:
    source, restore = history
    with restore(position=source.starts[0]._replace(offset=4)) as found:
        assert file_position(found.state) == source.starts[0]


def test_position_inside_a_transaction_is_refused_and_a_later_one_is_awaited(history) -> None:
    source, restore = history
    for start in source.starts:
        with pytest.raises(RestoreError) as refusal:
            restore(position=start._replace(offset=start.offset + 73))  # after its first event
        assert not isinstance(refusal.value, NotArchivedError)
    with pytest.raises(NotArchivedError):
        restore(position=FilePosition("binlog.000003", 4))


def test_sql_script_is_refused_without_gtids(history) -> None:
    _, restore = history
    with restore() as found, pytest.raises(RestoreError, match="--into"):
        restore_script(found, "host", 3307, "user", "password")


@pytest.mark.parametrize(
    ("at_source", "served"),
    [
        ("db.000003:500", "binlog.100003:500"),
        ("db.000005:158", "binlog.100005:158"),
        ("db.000003:499", None),
        ("db.000001:900", None),
        ("other.000004:158", None),
    ],
)
def test_position_of_the_source_gets_the_served_name(at_source: str, served: str | None) -> None:
    state = LogState(file=CurrentFile(9, "binlog.100003", "db.000003", 1, 500, closed=False))
    assert served_position(FilePosition.match(at_source), state) == (served and FilePosition.match(served))
