"""Objects in cold storage stop only a restore that needs them, and the error names the object to thaw."""

from contextlib import closing

import pytest
from support.object_stores.cold_storage import cold as cold
from unit.restore.histories import MINUTE, archived, gtids_up_to, objects, restored_gtids

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.timeline import file_start, oldest_file_object
from kingbus_node.archive.verify import Verification
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.restore.script import restore_script
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.store.errors import RestoreError, StoreError

OBJECTS = 9
PLAN = ["one", "store", *["file", "one", "store"] * (OBJECTS - 1)]
"""Object n holds file n with transaction n."""


@pytest.mark.parametrize("frozen", [{1}, {5}, {1, 2, 3, 4, 5, 6}, {2, 5, 6}], ids=str)
@pytest.mark.parametrize("flavor", Flavor)
def test_a_restore_needs_only_the_objects_at_its_end(flavor, frozen, cold):
    with archived(flavor, PLAN) as (settings, source, directory):
        names = objects(directory)
        cold.update(names[number] for number in frozen)
        assert restored_gtids(settings, directory, RestoreTarget()) == gtids_up_to(source, OBJECTS)
        for number, (gtid, at) in enumerate(source.commits, 1):
            # A time needs the next object too: only its first transaction proves that none is left out.
            for until, needed in (
                (RestoreTarget(gtid=gtid), {number}),
                (RestoreTarget(timestamp=at + MINUTE // 2), {number, number + 1}),
            ):
                if not needed & frozen:
                    assert restored_gtids(settings, directory, until) == gtids_up_to(source, number)
                    continue
                with pytest.raises(StoreError, match="is in cold storage") as refusal:
                    restored_gtids(settings, directory, until)
                (named,) = (one for one in frozen if names[one] in str(refusal.value))
                low, high = sorted((named, min(needed & frozen)))
                assert frozen >= set(range(low, high + 1)), "of adjacent cold objects, any may hold the end"


def test_restore_script_names_objects_to_thaw_for_an_older_backup(cold):
    with archived(Flavor.MYSQL, PLAN) as (settings, source, directory):
        cold.add(name := objects(directory)[3])
        with closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget())) as found:
            assert (str(found.state.purged), found.cold.name) == (gtids_up_to(source, 3), name)
            assert f"thaw {name} and older objects" in restore_script(found, "host", 3307, "user", "password")


def test_a_cold_start_of_the_only_file_is_named(cold):
    with archived(Flavor.MYSQL, ["one", "store"] * 3) as (settings, _, directory):
        cold.add(name := objects(directory)[1])
        with pytest.raises(RestoreError, match=f"start of the last binlog file.*{name} is in cold storage"):
            restored_gtids(settings, directory, RestoreTarget())


def test_errant_transaction_does_not_move_the_end_past_a_cold_object(cold):
    with archived(Flavor.MYSQL, [*["one", "store"] * 3, "errant", "store", "one"]) as (settings, source, directory):
        cold.add(objects(directory)[3])
        assert restored_gtids(settings, directory, RestoreTarget(timestamp=source.commits[0][1])) == gtids_up_to(
            source, 1
        )


def test_verify_lists_cold_objects_and_checks_the_rest(cold):
    with archived(Flavor.MYSQL, PLAN) as (settings, source, directory):
        names, check = objects(directory), Verification()
        cold.update(names[number] for number in (1, 2, 3, 6))
        run, middle, single, last = check.run(open_archive(settings))
        assert run.startswith(f"Not checked: 3 objects are in cold storage, {settings.url}/{names[1]} to {names[3]}")
        assert f"with {gtids_up_to(source, 3)} (" in middle
        assert f"up to {gtids_up_to(source, 5)} (" in middle
        assert f"{names[6]} is in cold storage" in single
        assert f"up to {gtids_up_to(source, OBJECTS)} (" in last
        assert (check.problems, check.cold) == (0, 4)


def test_cold_objects_still_count_as_stored(cold):
    with archived(Flavor.MYSQL, PLAN) as (settings, _, directory):
        cold.add(objects(directory)[1])
        catalog = open_archive(settings)
        assert catalog.oldest(1) == 1
        assert catalog.sizes(catalog.newest()).objects == OBJECTS


@pytest.mark.parametrize(
    ("expired", "frozen", "file"), [(0, 0, 1), (1, 0, 2), (3, 0, 2), (4, 0, 3), (0, 2, 2), (1, 3, 3), (6, 0, None)]
)
def test_the_archive_reaches_back_to_its_oldest_readable_file_start(cold, expired, frozen, file):
    plan = [*["one", "store"] * 3, "file", *["one", "store"] * 2, "file", *["one", "store"] * 2]
    with archived(Flavor.MYSQL, plan) as (settings, source, directory):
        names = [*objects(directory).values()]
        for name in names[:expired]:
            (directory / "bucket" / name).unlink()
        cold.update(names[expired : expired + frozen])
        catalog = open_archive(settings)
        index, any_cold = oldest_file_object(catalog)
        start = file_start(catalog, index)
        assert any_cold == bool(frozen)
        if file is None:
            assert start is None
        else:
            before = {1: 0, 2: 3, 3: 5}[file]
            assert (start.name, str(start.before.executed)) == (f"binlog.{file:06}", gtids_up_to(source, before))
            assert start.time == source.commits[before][1] // 1_000_000
