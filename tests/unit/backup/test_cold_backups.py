"""One run names all that a job needs from cold storage, and a cold backup is neither called usable nor pruned."""

import json
import random
import re
import shutil
from contextlib import closing
from types import SimpleNamespace

import pytest
from support.object_stores.cold_storage import cold as cold
from unit.restore.histories import MINUTE, objects

from kingbus_node.api.binlogs import Binlog
from kingbus_node.archive.backups import manifest_name, part_names
from kingbus_node.archive.cold import ColdSurvey, ThawNeededError
from kingbus_node.binlog.constants import Flavor
from kingbus_node.dbserver.dba.observer import Observer
from kingbus_node.jobs.copies.readable import require_thawed_for_replica
from kingbus_node.jobs.recovery.restore.choose_dump import choose_dump
from kingbus_node.jobs.recovery.restore.cold_plan import ColdCheck
from kingbus_node.jobs.recovery.restore.cold_target import open_restore
from kingbus_node.jobs.recovery.restore.plan import RestoreRequest
from kingbus_node.jobs.recovery.restore.start import check_binlogs
from kingbus_node.jobs.recovery.restore.target import RestoreTarget

PLAN = [*["one", "store"] * 4, "file"] * 15 + ["one"]
"""Object n holds transaction n, and a file starts in the objects 1, 5, 9 and so on."""


@pytest.fixture(autouse=True)
def _any_server_version(monkeypatch):
    monkeypatch.setattr("kingbus_node.jobs.copies.backups.check_series", lambda *_: None)


def parts(archive, *ids):
    return [name for backup_id in ids for name in part_names(archive.store.get(backup_id))]


def read_for_restore(archive, target):
    """Plan a restore without a server, read all that it reads, and return the id of its backup."""
    session = SimpleNamespace(tick=lambda: None, observer=Observer(), address="db")
    directory = archive.bucket.with_name("restore")
    request = RestoreRequest()
    with closing(open_restore(lambda: archive.catalog, directory, 1 << 30, target, request, session.tick)) as restore:
        check = ColdCheck(restore, session, request)
        with check.explaining_failures():
            check.chosen = choose_dump(restore, session, None, (), accept_differences=False, clone_login=None)
            dump, start = check.chosen
            check_binlogs(restore, start, dump.name, session.tick)
        check.require_readable(dump, start)
        assert [*dump.chunks(), *restore.events_from(start.file.start_index, session.tick)]
        return dump.name


def thaw_for(archive, target, cold):
    with pytest.raises(ThawNeededError) as refusal:
        read_for_restore(archive, target)
    named = set(refusal.value.names)
    assert named <= cold
    cold -= named
    return named


def printed(archive, result):
    return re.findall(f"(?m)^Cold: {re.escape(archive.settings.url)}/(.*)$", result.stderr)


@pytest.mark.parametrize("flavor", Flavor)
@pytest.mark.parametrize("share", [0.1, 0.5, 1])
def test_restore_needs_one_round_of_thawing(make, cold, flavor, share):
    archive = make(flavor, PLAN)
    ids = {number: archive.add_at(number) for number in (3, 14, 40)}
    for seed in range(4):
        draw = random.Random(seed)
        number = draw.choice([n for n in range(4, 60) if n not in ids])
        gtid, at = archive.source.commits[number - 1]
        target = RestoreTarget(gtid=gtid) if seed % 2 else RestoreTarget(timestamp=at + MINUTE // 2)
        expected = ids[max(n for n in ids if n < number)]
        cold.clear()
        cold.update(name for name in objects(archive.bucket.parent).values() if draw.random() < share)
        cold.update(parts(archive, *ids.values()))
        named = thaw_for(archive, target, cold)
        assert sorted(name for name in named if name.startswith("backup")) == parts(archive, expected), seed
        assert read_for_restore(archive, target) == expected, seed


def test_binlogs_far_from_the_restore_stay_cold_even_if_none_is_readable(make, cold, monkeypatch):
    monkeypatch.setattr("kingbus_node.jobs.copies.readable._FILE_SECONDS", 60)
    archive = make(plan=PLAN)
    names = objects(archive.bucket.parent)
    ids = {n: archive.add_at(n, ahead_from=int(names[n][2:])) for n in range(6, 60, 6)}
    cold.update(names[n] for n in range(1, 57))
    target = RestoreTarget(gtid=archive.source.commits[20][0])
    assert thaw_for(archive, target, cold) == {names[n] for n in range(12, 31)}
    assert read_for_restore(archive, target) == ids[18]


def test_cold_manifests_take_one_more_round(make, cold):
    archive = make(plan=PLAN)
    ids = [archive.add_at(3), archive.add_at(40)]
    cold.update(parts(archive, *ids), map(manifest_name, ids), objects(archive.bucket.parent).values())
    target = RestoreTarget(gtid=archive.source.commits[20][0])
    assert thaw_for(archive, target, cold) == {*map(manifest_name, ids)}
    thaw_for(archive, target, cold)
    assert read_for_restore(archive, target) == ids[0]


def test_readable_backup_is_preferred_to_a_newer_cold_one(make, cold):
    archive = make()
    older = archive.add(1)
    cold.update(parts(archive, archive.add(3)))
    assert read_for_restore(archive, RestoreTarget()) == older


@pytest.mark.parametrize(("on_disk", "needed"), [(1, []), (3, []), (6, [15, 19])])
def test_replica_needs_only_the_binlogs_that_have_left_the_nodes(make, cold, on_disk, needed):
    archive = make(plan=PLAN)
    backup = archive.add_at(14)
    names = objects(archive.bucket.parent)
    cold.update(parts(archive, backup), (names[n] for n in (2, 15, 19, 30)))
    times = [at // 1_000_000 for _, at in archive.source.commits[::4]]
    files = [Binlog(f"binlog.{n:06}", 1, True, first_time=at, archived=n < on_disk) for n, at in enumerate(times, 1)]
    with pytest.raises(ThawNeededError) as refusal:
        require_thawed_for_replica(
            ColdSurvey(archive.catalog, lambda: None), backup, SimpleNamespace(binlogs=files.copy)
        )
    assert refusal.value.names == [*map(names.get, needed), *parts(archive, backup)]


def test_list_verify_and_fetch_report_cold_backups(make, cold):
    archive = make()
    first, second, _ = (archive.add(number) for number in (3, 4, 5))
    large = parts(archive, second)[1:-1]
    cold.update(large, [manifest_name(first), objects(archive.bucket.parent)[1]])
    assert archive.states() == ["cold", "cold", "usable"]

    verified = archive.run("archive", "verify", "--list-cold", "-o", "json")
    assert (verified.exit_code, json.loads(verified.stdout)["cold"]) == (0, len(cold))
    assert sorted(printed(archive, verified)) == sorted(cold)
    assert f"{second} restores" not in verified.stdout

    fetched = archive.run("backup", "fetch", second)
    assert (fetched.exit_code, fetched.stdout, printed(archive, fetched)) == (1, "", large)


@pytest.mark.parametrize("options", [(), ("--time", "2001-01-01T00:00")], ids=["whole", "from a time"])
@pytest.mark.parametrize("oldest", [1, 6], ids=["all", "newest"])
def test_verify_lists_everything_if_the_newest_object_is_cold(make, cold, oldest, options):
    archive = make()
    backup = archive.add(3)
    names = objects(archive.bucket.parent)
    cold.update(parts(archive, backup), (name for number, name in names.items() if number >= oldest))
    assert names[len(names)] in cold
    verified = archive.run("archive", "verify", "--list-cold", *options)
    assert (verified.exit_code, sorted(printed(archive, verified))) == (1, sorted(cold))
    assert "FLUSH" not in verified.stdout


@pytest.mark.parametrize("frozen", ["b", "ab"])
def test_verify_lists_the_cold_newest_objects_of_several_archives(make, cold, frozen):
    archive = make()
    shutil.copytree(archive.bucket / "a", archive.bucket / "b")
    cold.update(f"{name}/{archive.objects()[-1].name}" for name in frozen)
    verified = archive.run("archive", "verify", "--list-cold")
    assert (verified.exit_code, sorted(printed(archive, verified))) == (1, sorted(cold))


def test_prune_counts_cold_backups_among_those_to_keep(make, cold):
    archive = make()
    ids = [archive.add(number) for number in (1, 2, 3, 4)]
    cold.update(parts(archive, *ids[:3]))
    archive.run("backup", "prune", "--keep", 3)
    assert archive.store.ids() == ids[1:]
