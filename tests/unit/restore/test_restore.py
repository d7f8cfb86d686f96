"""For any log and target, point-in-time recovery stops where a linear scan of the transactions would."""

from contextlib import closing

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.restore.histories import BEGIN, MINUTE, SOURCE_UUID, archived, gtids_up_to, restored_gtids
from unit.store.samples import examples

from kingbus_node.archive.format import ObjectMetadata
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.verify import Verification, format_time
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget, TargetResolver
from kingbus_node.store.errors import RestoreError


@pytest.mark.fuzz
@examples(5)
@given(
    st.sampled_from(Flavor),
    st.lists(
        st.sampled_from(["one", "slow", "three", "long", "cancelled", "file", "quiet", "store", "store"]), max_size=14
    ),
    st.data(),
)
def test_restore_stops_where_a_linear_scan_would(flavor: Flavor, plan: list[str], data: st.DataObject) -> None:
    with archived(flavor, ["one", *plan]) as (settings, source, directory):
        number = data.draw(st.integers(1, len(source.commits)))
        gtid, at = source.commits[number - 1]
        assert restored_gtids(settings, directory, RestoreTarget(gtid=gtid)) == gtids_up_to(source, number)
        assert restored_gtids(settings, directory, RestoreTarget(gtid=gtid, before=True)) == gtids_up_to(
            source, number - 1
        )
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=at + MINUTE // 2)) == gtids_up_to(
            source, number
        )
        assert restored_gtids(settings, directory, RestoreTarget()) == gtids_up_to(source, len(source.commits))


@pytest.mark.parametrize("flavor", Flavor)
def test_unknown_target_gtid_is_refused(flavor: Flavor) -> None:
    with archived(flavor, ["one", "store", "three"]) as (settings, _, directory):
        unknown = "0-2-2" if flavor is Flavor.MARIADB else f"{SOURCE_UUID}:99"
        for before in (True, False):
            with pytest.raises(RestoreError, match="no transaction"):
                restored_gtids(settings, directory, RestoreTarget(gtid=unknown, before=before))


def test_restore_works_without_the_oldest_object() -> None:
    with archived(Flavor.MYSQL, ["one", "store", "file", "one", "store", "file", "one", "store", "one"]) as (
        settings,
        source,
        directory,
    ):
        oldest = min((directory / "bucket" / "a").iterdir())
        oldest.unlink()
        assert restored_gtids(settings, directory, RestoreTarget(gtid=source.commits[2][0])) == gtids_up_to(source, 3)


def test_long_mariadb_transaction_is_dated_by_its_end() -> None:
    with archived(Flavor.MARIADB, ["one", "slow"]) as (settings, _, directory):
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=BEGIN + MINUTE // 2)) == "0-1-1"


@pytest.mark.parametrize("apart", [[], ["store"]])
def test_mariadb_time_is_refused_only_within_an_outage(apart: list[str]) -> None:
    with archived(Flavor.MARIADB, ["one", *apart, "three", "outage", *apart, "one", "one"]) as (settings, _, directory):

        def restored(minutes: float) -> str:
            return restored_gtids(settings, directory, RestoreTarget(timestamp=BEGIN + int(minutes * MINUTE)))

        assert (restored(0.5), restored(1), restored(4.5)) == ("0-1-1", "0-1-1", "0-1-5")
        for minutes in (1.01, 1.5, 3.5):
            with pytest.raises(RestoreError, match="cannot tell whether 0-1-2 "):
                restored(minutes)


@pytest.mark.parametrize(("minutes", "doubtful"), [(11, "0-1-3"), (13, "0-1-4")], ids=["goes on", "ends the archive"])
def test_mariadb_time_at_which_a_backlog_arrives_is_refused(minutes: int, doubtful: str) -> None:
    with (
        archived(Flavor.MARIADB, ["one", "three", "backlog"]) as (settings, _, directory),
        pytest.raises(RestoreError, match=f"cannot tell whether {doubtful} "),
    ):
        restored_gtids(settings, directory, RestoreTarget(timestamp=BEGIN + minutes * MINUTE - 1000))


@pytest.mark.parametrize("flavor", Flavor)
def test_time_before_the_archive_is_refused(flavor: Flavor) -> None:
    with (
        archived(flavor, ["one"]) as (settings, _, directory),
        pytest.raises(RestoreError, match="begins after that time"),
    ):
        restored_gtids(settings, directory, RestoreTarget(timestamp=BEGIN - 1))


@pytest.mark.parametrize("left", [None, 0, 10, -10], ids=["missing", "empty", "head", "entries"])
@pytest.mark.parametrize("flavor", Flavor)
def test_only_targets_in_a_lost_object_are_refused(flavor: Flavor, left: int | None) -> None:
    with archived(flavor, ["one", "store", *["file", "one", "store"] * 4]) as (settings, source, directory):
        third = sorted((directory / "bucket" / "a").iterdir())[2]
        if left is None:
            third.unlink()
        else:
            third.write_bytes(third.read_bytes()[:left])
        gtid, at = source.commits[2]
        for until in (RestoreTarget(gtid=gtid), RestoreTarget(timestamp=at), RestoreTarget(timestamp=at - 1)):
            with pytest.raises(RestoreError, match="lists the gaps"):
                restored_gtids(settings, directory, until)
        assert restored_gtids(settings, directory, RestoreTarget(gtid=source.commits[1][0])) == gtids_up_to(source, 2)
        for number in (1, 4, 5):
            assert restored_gtids(
                settings, directory, RestoreTarget(timestamp=source.commits[number - 1][1])
            ) == gtids_up_to(source, number)
        before, problem, missing, behind = Verification().run(open_archive(settings))
        assert f"up to {gtids_up_to(source, 2)} (2026-" in before
        assert problem.startswith("Problem")
        assert gtid in missing
        assert f"a backup with {gtids_up_to(source, 3)} " in behind
        assert f"up to {gtids_up_to(source, 5)} " in behind


@pytest.mark.parametrize("flavor", Flavor)
def test_only_objects_near_the_target_are_read_in_full(flavor: Flavor, monkeypatch: pytest.MonkeyPatch) -> None:
    with archived(flavor, ["one", "store"] * 40) as (settings, source, _):
        catalog = open_archive(settings)
        entries, read = catalog.entries, []

        def noted(index: int) -> tuple[ObjectMetadata, bytes] | None:
            read.append(index)
            return entries(index)

        monkeypatch.setattr(catalog, "entries", noted)
        gtid, at = source.commits[8]
        for until in (RestoreTarget(gtid=gtid), RestoreTarget(timestamp=at)):
            assert TargetResolver(catalog, flavor, 42).find(until) == (12, None)
        assert set(read) <= {10, 11, 12, 13}


@pytest.mark.parametrize(("flavor", "doubt"), [(Flavor.MARIADB, "unnoted"), (Flavor.MYSQL, "slow clock")])
def test_target_with_uncertain_commit_time_is_refused(flavor: Flavor, doubt: str) -> None:
    with archived(flavor, [*["one", "store"] * 3, "one", doubt, *["store", "one"] * 3]) as (
        settings,
        source,
        directory,
    ):
        with pytest.raises(
            RestoreError, match=f"cannot tell whether {source.commits[3][0]} was committed by that time"
        ):
            restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[3][1] - 1))
        for number in (1, 2, 5, 7):
            assert restored_gtids(
                settings, directory, RestoreTarget(timestamp=source.commits[number - 1][1])
            ) == gtids_up_to(source, number)


@pytest.mark.parametrize("apart", [[], ["store"]])
@pytest.mark.parametrize("flavor", Flavor)
def test_histories_before_and_after_a_log_reset_are_not_mixed(flavor: Flavor, apart: list[str]) -> None:
    with archived(flavor, [*["one", *apart] * 5, "anew", *[*apart, "one"] * 2]) as (settings, source, directory):
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=BEGIN + 4 * MINUTE + 1)) == gtids_up_to(
            source, 5
        )
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[1][1])) == gtids_up_to(
            source, 2
        )
        assert restored_gtids(settings, directory, RestoreTarget(gtid=source.commits[0][0][:-1] + "4")) == gtids_up_to(
            source, 4
        )
        with pytest.raises(RestoreError, match="used more than once"):
            restored_gtids(settings, directory, RestoreTarget(gtid=source.commits[2][0]))
        assert [line.split()[0] for line in Verification().run(open_archive(settings))] == ["Can", "Break:", "Can"]


def test_verify_reports_a_missing_binlog_start() -> None:
    with archived(Flavor.MYSQL, ["one", "store"] * 3) as (settings, _, directory):
        min((directory / "bucket" / "a").iterdir()).unlink()
        check = Verification()
        assert "FLUSH BINARY LOGS" in "".join(check.run(open_archive(settings)))
        assert check.problems == 1


def test_time_in_an_accepted_gap_is_refused_and_a_later_one_found() -> None:
    with archived(Flavor.MYSQL, ["three", "gap", "three"]) as (settings, source, directory):
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[4][1])) == gtids_up_to(
            source, 5
        )
        with pytest.raises(RestoreError, match="transactions that the new source had purged"):
            restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[3][1] - 1))


@pytest.mark.parametrize("count", range(2, 7))
def test_old_errant_transaction_does_not_move_the_stop_position(count: int) -> None:
    with archived(Flavor.MYSQL, [*["one", "store"] * count, "errant", "store", "one"]) as (settings, source, directory):
        for number in range(1, count):
            assert restored_gtids(
                settings, directory, RestoreTarget(timestamp=source.commits[number - 1][1])
            ) == gtids_up_to(source, number)
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[-1][1])) == gtids_up_to(
            source, count + 2
        )


@pytest.mark.parametrize("flavor", Flavor)
@pytest.mark.parametrize("behind", [[], ["one"]])
def test_restore_before_a_forced_switch_accepts_no_missing_gtids(flavor: Flavor, behind: list[str]) -> None:
    with archived(flavor, ["one", "one", "force", *behind]) as (settings, source, directory):
        lost, at = source.commits[1]
        for timestamp, given_up in ((at + MINUTE // 2, ""), (at + 10 * MINUTE, lost)):
            with closing(
                Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget(timestamp=timestamp))
            ) as found:
                assert found.state.metadata.settings.accept_missing == given_up


@pytest.mark.parametrize("flavor", Flavor)
@pytest.mark.parametrize("apart", [[], ["store"]])
def test_verify_shows_a_break_at_a_forced_switch(flavor: Flavor, apart: list[str]) -> None:
    with archived(flavor, ["one", "one", *apart, "force", *apart, "one"]) as (settings, source, _):
        check = Verification()
        before, switch, after = check.run(open_archive(settings))
        assert f"any backup, up to {gtids_up_to(source, 2)} (" in before
        assert switch.startswith("Break: at 2026-")
        assert f"a forced source switch gave up {source.commits[1][0]}," in switch
        assert f"a backup with {gtids_up_to(source, 2)} (" in after
        assert check.problems == 0


@pytest.mark.parametrize("came", [[], ["late"]])
def test_archive_end_of_a_lagging_cluster_is_the_event_time(came: list[str]) -> None:
    with archived(Flavor.MYSQL, ["one", *came]) as (settings, source, directory):
        with closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget())) as found:
            text = found.describe_end()
        written = source.now // 1000  # the events of a batch have the time at which the next one begins
        assert text.startswith(format_time(written if came else source.commits[-1][1] // 1000))


def test_archive_end_is_the_last_binlog_not_a_later_election() -> None:
    with (
        archived(Flavor.MYSQL, ["one", "store", "elected", "store", "elected"]) as (settings, source, directory),
        closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget())) as found,
    ):
        assert found.describe_end() == format_time(source.commits[-1][1] // 1000)


@pytest.mark.parametrize("apart", [[], ["store"]])
def test_verified_range_ends_at_the_last_binlog_not_a_later_election(apart: list[str]) -> None:
    with archived(Flavor.MARIADB, ["one", *apart, "elected"]) as (settings, source, _):
        (text,) = Verification().run(open_archive(settings))
        assert text.endswith(f"up to 0-1-1 ({format_time(source.commits[0][1] // 1000)})")
