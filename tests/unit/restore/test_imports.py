"""GTIDs that the source gained without a binlog end a restorable range, and a restore past them demands them."""

from contextlib import closing

import pytest
from unit.restore.histories import BEGIN, IMPORTED, MINUTE, SOURCE_UUID, archived

from kingbus_node.archive.ranges import restorable_ranges
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.verify import Verification
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget

LAST_POLL = BEGIN + MINUTE + 20_000_000  # after the second transaction


def demanded(settings, directory, target):
    with closing(Restore(open_archive(settings), directory / "restore", 1 << 30, target)) as restore:
        return str(restore.state.unlogged)


def ranges(settings):
    check = Verification()
    lines = list(check.run(open_archive(settings)))
    assert check.problems == 0, lines
    assert restorable_ranges(open_archive(settings)) == check.ranges
    return [(since.executed, until.executed) for since, until in check.ranges]


def gtids(count, imported=""):
    return GtidSet.parse(imported) | GtidSet.parse(f"{SOURCE_UUID}:1-{count}" if count else "")


@pytest.mark.parametrize("apart", [[], ["store"]], ids=["one object", "many objects"])
def test_target_after_the_last_poll_without_an_import_demands_it(apart):
    plan = ["one", "one", "poll", *apart, "one", *apart, "import", *apart, "one"]
    with archived(Flavor.MYSQL, plan) as (settings, _, directory):
        for target, expected in (
            (RestoreTarget(gtid=f"{SOURCE_UUID}:2"), ""),
            (RestoreTarget(gtid=f"{SOURCE_UUID}:2", before=True), ""),
            (RestoreTarget(timestamp=LAST_POLL), ""),
            (RestoreTarget(timestamp=LAST_POLL + 1), IMPORTED),
            (RestoreTarget(gtid=f"{SOURCE_UUID}:3", before=True), IMPORTED),
            (RestoreTarget(gtid=f"{SOURCE_UUID}:3"), IMPORTED),
            (RestoreTarget(), IMPORTED),
        ):
            assert demanded(settings, directory, target) == expected, target
        assert ranges(settings) == [(gtids(0), gtids(2)), (gtids(2, IMPORTED), gtids(4, IMPORTED))]


def test_time_before_an_import_on_an_idle_source_does_not_demand_it():
    with archived(Flavor.MYSQL, ["one", "one", "poll", "import", "one"]) as (settings, _, directory):
        assert demanded(settings, directory, RestoreTarget(timestamp=LAST_POLL)) == ""
        assert demanded(settings, directory, RestoreTarget(timestamp=LAST_POLL + 1)) == IMPORTED


def test_import_that_an_earlier_release_recorded_ends_the_range():
    with archived(Flavor.MYSQL, ["one", "one", "old import", "one"]) as (settings, _, directory):
        assert ranges(settings) == [(gtids(0), gtids(2)), (gtids(2, IMPORTED), gtids(3, IMPORTED))]
        assert demanded(settings, directory, RestoreTarget()) == IMPORTED


@pytest.mark.parametrize(("found", "left", "count"), [("import", IMPORTED, 2), ("no import", "", 3)])
def test_new_source_ends_the_range_only_if_it_lacks_the_import(found, left, count):
    plan = ["one", "poll", "import", "one", "poll", "switch", "one", found, "one"]
    with archived(Flavor.MYSQL, plan) as (settings, _, directory):
        assert (len(ranges(settings)), ranges(settings)[-1][1]) == (count, gtids(4, left))
        assert demanded(settings, directory, RestoreTarget(gtid=f"{SOURCE_UUID}:2")) == IMPORTED
        for number in (3, 4):  # before and after the new source's first poll
            assert demanded(settings, directory, RestoreTarget(gtid=f"{SOURCE_UUID}:{number}")) == left
