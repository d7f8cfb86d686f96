"""A restore lists only the newest binlog files, and finds older ones, and gaps among them, when it needs them."""

from contextlib import closing

import pytest
from support.errors import refused
from support.object_stores.cold_storage import cold as cold
from unit.restore.histories import archived, gtids_up_to, objects

from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.dbserver.dba.errors import Reason
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import check_binlogs, find_replay_start
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.store.errors import PurgedError

FILE = ["file", "one", "store"]
PLAN = ["one", "store", *FILE * 23]
"""Object n holds file n with transaction n."""


def restore_of(settings, directory):
    return closing(Restore(open_archive(settings), directory / "restore", 1 << 30, RestoreTarget()))


def start_after(restore, source, count):
    return find_replay_start(restore, executed_from_json(source.flavor, gtids_up_to(source, count)), "the copy")


@pytest.mark.parametrize("flavor", Flavor)
def test_replay_starts_in_a_file_of_any_age(flavor):
    with archived(flavor, PLAN) as (settings, source, directory), restore_of(settings, directory) as restore:
        files = [start_after(restore, source, count).file for count in range(24)]
        assert restore.list_files(1)
        with restore.open_reader() as reader:
            assert files == [*reader.files()]


def test_old_file_is_found_by_its_name():
    with (
        archived(Flavor.MYSQL, PLAN) as (settings, _, directory),
        restore_of(settings, directory) as restore,
        restore.open_reader() as reader,
    ):
        assert [reader.file_by_name(f"binlog.{number:06}").id for number in (1, 9, 23, 24)] == [1, 9, 23, 24]
        assert not any(map(reader.file_by_name, ("binlog.000000", "binlog.000025", "other.000003")))


@pytest.mark.parametrize("lost", [{1, 2, 3, 4, 5, 6}, {6}, {3, 6}], ids=str)
@pytest.mark.parametrize("refusal", ["no unbroken binlogs", "is in cold storage"])
def test_unreadable_old_file_stops_only_a_replay_that_needs_it(lost, refusal, cold):
    with archived(Flavor.MYSQL, PLAN) as (settings, source, directory):
        for name in map(objects(directory).get, lost):
            if "cold" in refusal:
                cold.add(name)
            else:
                (directory / "bucket" / name).unlink()
        for count in (0, 3, 5):
            with restore_of(settings, directory) as restore:
                with refused(Reason.POSITION, naming=refusal):
                    check_binlogs(restore, start_after(restore, source, count), "the copy", lambda: None)
                check_binlogs(restore, start_after(restore, source, 6), "the copy", lambda: None)


def test_object_that_is_lost_while_serving_purges_only_older_files():
    with archived(Flavor.MYSQL, PLAN) as (settings, _, directory), restore_of(settings, directory) as restore:
        (path := directory / "bucket" / objects(directory)[6]).unlink()
        with pytest.raises(PurgedError):
            restore.fetch(int(path.name), 60)
        with restore.open_reader() as reader:
            assert reader.oldest_file().id == 7


@pytest.mark.parametrize("flavor", Flavor)
def test_restore_begins_at_an_old_reset(flavor):
    with (
        archived(flavor, [*FILE * 4, "file", "anew", *PLAN]) as (settings, source, directory),
        restore_of(settings, directory) as restore,
    ):
        assert (restore.state.oldest_file, str(restore.state.purged)) == (7, gtids_up_to(source, 1))
        assert [start_after(restore, source, count).file.id for count in (1, 3)] == [7, 9]


def test_domain_that_was_deleted_long_ago_is_found():
    plan = ["one", "next domain", *FILE * 3, "delete other domains", *["one", "store", "delete other domains"] * 12]
    with archived(Flavor.MARIADB, plan) as (settings, _, directory), restore_of(settings, directory) as restore:
        assert [tuple(map(str, item)) for item in restore.deleted_domains()] == [("0-1-1", "0-1-1,1-1-4")]
