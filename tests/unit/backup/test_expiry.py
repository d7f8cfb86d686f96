"""``backup prune --binlogs``: where it cuts, and when it deletes nothing."""

import shlex
import shutil
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from unit.backup.archives import PARTS, flip_byte
from unit.backup.pruning import PLAN, prune
from unit.backup.pruning import cluster as cluster
from unit.backup.pruning import make as make
from unit.restore.histories import BEGIN, SOURCE_UUID

from kingbus_node.api.binlogs import ArchiveStatus
from kingbus_node.api.replicas import Replica
from kingbus_node.archive.backups import BackupKind, new_backup_id
from kingbus_node.archive.bucket import Bucket, BucketError
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.recovery.backup import expiry
from kingbus_node.store.metadata import Metadata, Part, StoredArchive


def reader(file, **fields):
    return Replica("r", 9, None, "h:1", "repl", None, file, 9999, None, None, None, "n1", **fields)


@pytest.mark.parametrize("flavor", Flavor)
def test_cut_is_before_the_file_of_the_oldest_kept_backup(make, cluster, flavor):
    archive = make(flavor)
    _, kept, _ = map(archive.add, (1, 7, 11))
    objects = archive.objects()
    expected = {"objects": 5, "before": "binlog.000004", "kept_for": f"backup {kept}", "problem": None, "advice": None}
    assert prune(archive, "--dry-run") == expected
    assert (archive.objects(), cluster.purged) == (objects, [])
    assert prune(archive) == expected
    assert (archive.objects(), cluster.purged) == (objects[5:], ["binlog.000004"])
    assert archive.states() == ["usable", "usable"]
    assert prune(archive) == expected | {"objects": 0}


@pytest.mark.parametrize(
    ("gtids", "fields"),
    [
        (3, {}),
        (f"{SOURCE_UUID}:1-3:5-9", {}),
        (3, {"kind": BackupKind.COMMAND, "gtids_after": f"{SOURCE_UUID}:1-9"}),
        (3, {"kind": BackupKind.COMMAND, "gtids_after": f"{SOURCE_UUID}:1-99"}),
        (3, {"kind": BackupKind.CLONE, "gtids_after": f"{SOURCE_UUID}:1-9"}),
    ],
    ids=["lagging", "with a hole", "command", "command that is ahead", "clone"],
)
def test_newer_backup_keeps_the_first_transaction_that_it_may_lack(make, gtids, fields):
    archive = make()
    archive.add(9)
    archive.add(gtids, **fields)
    assert prune(archive)["before"] == "binlog.000002"


@pytest.mark.parametrize(("rare", "usual"), [(BackupKind.DUMP, BackupKind.CLONE), (BackupKind.CLONE, BackupKind.DUMP)])
def test_newest_backup_of_each_method_stays_with_its_binlogs(make, rare, usual):
    archive = make()
    _, kept = (archive.add(gtids, kind=rare) for gtids in (1, 3))
    for gtids in (7, 9, 11):
        archive.add(gtids, kind=usual)
    assert prune(archive)["kept_for"] == f"backup {kept}"
    assert archive.states() == ["usable"] * 3


@pytest.mark.parametrize("holder", ["clone", "killed", "diverged"])
def test_following_the_advice_releases_the_binlogs(make, holder):
    archive = make()
    if holder == "clone":
        archive.add(1, kind=BackupKind.CLONE)
    archive.add(7)
    archive.add(11)
    if holder == "killed":
        archive.store.write_parts(new_backup_id(time.time()), PARTS)
    if holder == "diverged":
        archive.add(f"{SOURCE_UUID}:1-3:99")
    output = archive.run("backup", "prune", "--keep=2", "--binlogs").stdout
    assert "All binlogs are kept" in output
    assert archive.run(*shlex.split(output.split("`")[1])[1:], "--yes").exit_code == 0
    assert prune(archive)["objects"] == 5


def test_advice_is_not_to_delete_the_last_dump_or_a_backup_that_holds_nothing(make, cluster):
    archive = make()
    archive.add(3)
    for gtids in (9, 11):
        archive.add(gtids, kind=BackupKind.CLONE)
    assert prune(archive, "--dry-run")["advice"].endswith("until you take another dump backup.")
    cluster.replicas = [reader("binlog.000002")]
    assert prune(archive, "--dry-run")["advice"] is None
    cluster.replicas = [reader("binlog.000001", connected=False)]
    assert "kingbus replicas forget r" in prune(archive)["advice"]


def test_backup_keeps_a_domain_that_began_after_it(make):
    archive = make(Flavor.MARIADB, [*PLAN[:7], "next domain", *PLAN[7:]])
    archive.add(3)
    assert prune(archive)["before"] == "binlog.000002"


def test_backup_without_gtids_keeps_its_file(make):
    archive = make(plan=["gtids off", *PLAN])
    archive.add("", position=str(archive.source.starts[7]), file_created=BEGIN // 10**6 + 6 * 60)
    assert prune(archive)["before"] == "binlog.000004"
    assert archive.states() == ["usable"]


@pytest.mark.parametrize(
    ("replica", "before"),
    [
        (reader("binlog.000003"), "binlog.000003"),
        (reader("binlog.000003", connected=False), "binlog.000002"),  # it may have lost what it was sent last
        (reader(None), None),
        (reader(None, connected=False, error="refused"), None),
        (reader(None, connected=False, error="purged", needs_purged=True), "binlog.000006"),
    ],
)
def test_readers_keep_their_binlogs(make, cluster, replica, before):
    archive = make()
    archive.add(11)
    archive.add(13)  # ahead, as one that was just taken
    cluster.replicas = [replica]
    assert prune(archive)["before"] == before


def test_files_on_the_disks_are_not_purged(make, cluster):
    archive = make()
    archive.add(11)
    cluster.files[2:] = [replace(file, archived=False) for file in cluster.files[2:]]
    assert (prune(archive)["objects"], cluster.purged) == (9, ["binlog.000003"])


@pytest.mark.parametrize(
    "doubt",
    [{"silent": ["n2"]}, {"quorum": False}, {"name": "b"}, {"archive": ArchiveStatus("file:///copy")}, {"held": 1}],
    ids=lambda doubt: next(iter(doubt)),
)
def test_nothing_is_deleted_unless_all_readers_are_known(make, cluster, doubt):
    archive = make()
    archive.add(11)
    objects = archive.objects()
    vars(cluster).update(doubt)
    assert prune(archive, code=1)["problem"]
    assert archive.objects() == objects


def test_nothing_is_deleted_unless_all_backups_are_known(make):
    archive = make()
    objects = archive.objects()
    archive.part(archive.add(9), 3).unlink()
    assert "usable" in prune(archive)["kept_for"]
    archive.add(11)
    flip_byte(archive.bucket / "backups" / (unreadable := archive.add(11)))
    assert unreadable in prune(archive, code=1)["problem"]
    archive.store.delete(unreadable)
    archive.store.write_parts(running := new_backup_id(time.time()), PARTS)
    assert running in prune(archive)["kept_for"]
    assert archive.objects() == objects


def test_interruption_leaves_no_gap(make, monkeypatch):
    archive, remove = make(), Bucket._remove_batch
    archive.add(7)

    def remove_one(bucket, names):
        remove(bucket, names)
        raise BucketError("the store is gone")

    monkeypatch.setattr(Bucket, "_remove_batch", remove_one)
    for _ in range(5):
        assert archive.run("backup", "prune", "--keep=1", "--binlogs").exit_code == 1
        assert (archive.run("archive", "verify").exit_code, archive.states()) == (0, ["usable"])
    assert prune(archive)["objects"] == 0


@pytest.mark.parametrize("deleted", [(1,), (4,), (1, 3), (0, 2, 4), (1, 2, 3, 4)], ids=str)
def test_batch_that_failed_in_part_harms_no_backup_and_is_completed(make, deleted):
    archive = make()
    archive.add(7)
    objects = archive.objects()
    for number in deleted:
        objects[number].unlink()
    assert archive.states() == ["usable"]
    assert (prune(archive)["objects"], archive.objects()) == (5 - len(deleted), objects[5:])
    assert archive.run("archive", "verify").exit_code == 0


def continued(make, last_of_first):
    """Return an archive whose part b begins with the fifth object. Part a has `last_of_first` objects."""
    parts = Metadata.archive.to(StoredArchive("new", [Part("a", 1), Part("b", 8)]))
    archive = make(plan=[*PLAN, parts])
    objects = archive.objects()
    assert int(objects[4].name) == 8
    (archive.bucket / "b").mkdir()
    for path in objects[4:]:
        shutil.copy(path, archive.bucket / "b")
    for path in objects[last_of_first:]:
        path.unlink()
    return archive


def test_earlier_part_expires_once_its_cluster_is_gone(make, cluster, monkeypatch):
    archive, cluster.name = continued(make, 6), "b"
    archive.add(9, archive="b")
    monkeypatch.setattr(expiry, "time", SimpleNamespace(time=lambda: BEGIN / 1e6 + 3600))
    assert "may still run" in prune(archive, code=1)["problem"]
    monkeypatch.setattr(expiry, "time", SimpleNamespace(time=lambda: BEGIN / 1e6 + 100_000))
    assert (prune(archive)["objects"], archive.objects()) == (6 + 3, [])
    assert (archive.run("archive", "verify").exit_code, archive.states()) == (0, ["usable"])


def test_archive_that_another_cluster_continues_stays(make):
    archive = continued(make, 12)
    archive.add(9)
    assert "continues" in prune(archive, "--archive=a", code=1)["problem"]
    assert len(archive.objects()) == 12


def test_unrelated_archive_is_left_alone(make):
    other, archive = make(Flavor.MARIADB), make()
    shutil.copytree(other.bucket / "a", archive.bucket / "z")
    archive.add("0-1-1", archive="z", flavor=Flavor.MARIADB)
    archive.add(7)
    assert prune(archive, "--archive=a")["objects"] == 5
    assert len(list((archive.bucket / "z").iterdir())) == len(other.objects())
