"""If the source is a replica, a target time still means the application's commit time, or is refused."""

from contextlib import closing

import pytest
from unit.restore.histories import BEGIN, MINUTE, archived, gtids_up_to, restored_gtids

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget, TargetResolver
from kingbus_node.jobs.recovery.restore.writers import reserved_server_ids
from kingbus_node.store.errors import RestoreError

APART = pytest.mark.parametrize("apart", [[], ["store"]], ids=["one object", "many objects"])


@APART
def test_time_includes_commits_that_a_replica_applied_later(apart):
    with archived(Flavor.MYSQL, ["replica", "one", "lag", *[*apart, "one"] * 14]) as (settings, source, directory):
        for number in (1, 2, 7, 13):
            _, at = source.commits[number - 1]
            assert restored_gtids(settings, directory, RestoreTarget(timestamp=at)) == gtids_up_to(source, number)
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=at - 1)) == gtids_up_to(source, 12)


@APART
def test_time_in_the_lag_of_a_replica_without_commit_times_is_refused(apart):
    plan = ["replica", "one", "one", "lag", *[*apart, "one"] * 2]
    with archived(Flavor.MARIADB, plan) as (settings, source, directory):
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=BEGIN + MINUTE + 1)) == "0-1-2"
        with pytest.raises(RestoreError, match=r"cannot tell whether 0-1-3 .* through a replica"):
            restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[2][1] + MINUTE // 2))


@APART
@pytest.mark.parametrize("flavor", Flavor)
def test_time_is_refused_if_an_earlier_commit_was_logged_after_a_later_one(flavor, apart):
    plan = ["replica", "one", *apart, "own", *[*apart, "quiet"] * 3, "lag", *["one", *apart] * 2]
    with archived(flavor, plan) as (settings, source, directory):
        overtaken, at = source.commits[1]
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=at - 1)) == gtids_up_to(source, 1)
        with pytest.raises(RestoreError, match=f"{overtaken} was committed by"):
            restored_gtids(settings, directory, RestoreTarget(timestamp=at + MINUTE // 2))


def test_scan_for_a_time_starts_before_its_first_commit():
    with archived(Flavor.MYSQL, ["one", "store"] * 9) as (settings, source, _):
        resolver = TargetResolver(open_archive(settings), Flavor.MYSQL, 11)
        assert resolver.scan_start(source.commits[5][1] - 1) == 7  # two entries precede the first transaction
        assert resolver.scan_start(0) == 1


@pytest.mark.parametrize("flavor", Flavor)
def test_ids_of_all_sources_and_writers_up_to_the_target_are_reserved(flavor):
    plan = ["replica", *["one", "store"] * 3, "switch", *["one", "store"] * 3]
    with archived(flavor, plan) as (settings, source, directory):
        catalog = open_archive(settings)
        for target, ids in ((RestoreTarget(), {1, 2, 3}), (RestoreTarget(gtid=source.commits[1][0]), {1, 2})):
            with closing(Restore(catalog, directory / "restore", 1 << 30, target)) as restore:
                assert reserved_server_ids(catalog, restore.state, 101) == {*ids, 101}
