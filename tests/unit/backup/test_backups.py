"""Stored backups: their integrity, which of them can be rolled forward, and which are pruned."""

import json
import os
import time
from contextlib import ExitStack, closing
from dataclasses import asdict, replace
from functools import partial
from pathlib import Path

import pytest
import yaml
from click.testing import CliRunner
from hypothesis import given, settings
from hypothesis import strategies as st
from support.errors import refused
from unit.backup.archives import FILES, PARTS, Archive, flip_byte
from unit.restore.histories import SOURCE_UUID, gtids_up_to

from kingbus_node.archive.arrival import find_arrival
from kingbus_node.archive.backups import PART_BYTES, BackupKind, new_backup_id
from kingbus_node.archive.bucket import BucketError
from kingbus_node.archive.ranges import end_state, restorable_ranges
from kingbus_node.archive.usable_backups import covers, list_backups
from kingbus_node.archive.verification_records import VerificationOutcome
from kingbus_node.archive.verify import Verification
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.cli.app import main
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.fingerprints.model import Fingerprint, Fingerprints, ObjectName, Part, digest
from kingbus_node.demo.ports import ReservedPort
from kingbus_node.jobs.copies.backups import as_dump
from kingbus_node.jobs.copies.dump_contents import DumpContents
from kingbus_node.jobs.copies.loading.outline import DumpOutline
from kingbus_node.jobs.recovery.restore.backup_chain import choose_chain
from kingbus_node.jobs.recovery.restore.served_log import Restore

DAMAGE = {
    "flipped": lambda part, _: flip_byte(part(3)),
    "cut": lambda part, _: os.truncate(part(5), 500),
    "last missing": lambda part, _: part(5).unlink(),
    "out of order": lambda part, _: part(2).write_bytes(part(3).read_bytes()),
    "from another backup": lambda part, other: part(2).write_bytes(other.read_bytes()),
}


@pytest.mark.parametrize("key", ["", "ab" * 32], ids=["plain", "encrypted"])
@pytest.mark.parametrize("damage", DAMAGE)
def test_fetch_and_verify_notice_damage(make, tmp_path: Path, damage: str, key: str) -> None:
    archive = make(key=key)
    good, bad = archive.add(2), archive.add(3)
    assert (PARTS[0] in archive.part(good, 0).read_bytes()) == (not key)
    DAMAGE[damage](lambda number: archive.part(bad, number), archive.part(good, 2))
    assert archive.run("backup", "fetch", bad).exit_code == 1
    assert archive.run("backup", "fetch", bad, "--file", tmp_path / "out").exit_code == 1
    assert not list(tmp_path.iterdir())
    assert archive.run("backup", "fetch", good, "--file", tmp_path / "out").exit_code == 0
    assert (tmp_path / "out").read_bytes() == archive.run("backup", "fetch", good).stdout_bytes == b"".join(PARTS)
    verified = archive.run("archive", "verify")
    assert verified.exit_code == 1
    assert f"Problem: backup {bad} is damaged" in verified.stdout
    assert f"Backup {good} restores" in verified.stdout


def test_archive_verify_finds_the_clusters_directory_and_prints_json(make) -> None:
    archive = make()
    archive.add(1)
    source = {"endpoints": ["127.0.0.1:1"], "user": "kingbus"}
    archive.config.write_text(json.dumps(json.loads(archive.config.read_text()) | {"source": source}))
    runner = CliRunner(env={"KINGBUS_CLUSTER_DIR": str(archive.config.parent)})
    verified = runner.invoke(main, ["archive", "verify", "-o", "json"])
    assert verified.exit_code == 0, verified.output
    result = json.loads(verified.stdout)
    assert (result["problems"], result["report"]) == (0, archive.run("archive", "verify").stdout.splitlines()[:-1])


def test_fingerprints_of_several_parts_are_checked_and_deleted_with_their_backup(make, monkeypatch) -> None:
    monkeypatch.setattr("kingbus_node.archive.backups.PART_BYTES", 200)
    archive = make(key="ab" * 32)
    tables = {
        ObjectName.of_table("d", f"t{number}"): Fingerprint({Part.COLUMNS: digest(number)}) for number in range(50)
    }
    fingerprints = Fingerprints(Dialect(Flavor.MYSQL, "8.4.2"), tables)
    flipped, incomplete, good, without = (*(archive.add(1, fingerprints) for _ in range(3)), archive.add(1))
    assert archive.store.read_fingerprints(archive.store.get(good)) == fingerprints
    assert archive.store.read_fingerprints(archive.store.get(without)) is None
    assert b"kingbus-fingerprints" not in archive.part(f"{good}.fingerprints", 0).read_bytes()
    flip_byte(archive.part(f"{flipped}.fingerprints", 2))
    archive.part(f"{incomplete}.fingerprints", 1).unlink()
    assert archive.states() == ["usable", "damaged", "usable", "usable"]
    report = archive.run("archive", "verify").stdout
    assert [f"backup {key} is damaged" in report for key in (flipped, incomplete, good)] == [True, True, False]
    archive.run("backup", "prune", "--keep", 1)
    assert len([*(archive.bucket / "backup-parts").iterdir()]) == len(PARTS)


def test_fetch_refuses_unknown_id_and_existing_file(make) -> None:
    archive = make()
    for wrong in ("../a/00000000000000000001", new_backup_id(0)):
        assert "there is no backup" in archive.run("backup", "fetch", wrong).stderr
    assert archive.run("backup", "fetch", archive.add(1), "--file", archive.config).exit_code == 2


def test_commands_take_the_archive_from_the_clusters_directory(make, tmp_path: Path, monkeypatch) -> None:
    def run(*words: str, code: int = 0) -> str:
        result = CliRunner().invoke(main, [*words, "-o", "json"], catch_exceptions=False)
        assert result.exit_code == code, result.output
        return result.stdout

    archive, directory, file = make(), tmp_path / "prod", str(tmp_path / "out")
    old, new = archive.add(1), archive.add(2)
    monkeypatch.setenv("KINGBUS_CLUSTER_DIR", str(directory))
    run("backup", "list", code=2)
    directory.mkdir()
    run("backup", "list", code=1)
    source = {"endpoints": ["db1:3306"], "user": "kingbus", "password_file": "source.password"}
    settings = {"node": {"name": "a"}, "source": source, **yaml.safe_load(archive.config.read_text())}
    (directory / "kingbus.yaml").write_text(yaml.safe_dump(settings))
    assert [item["id"] for item in json.loads(run("backup", "list"))["backups"]] == [old, new]
    assert json.loads(run("binlogs", "search", "--from-archive", "--table", "other")) == []
    run("backup", "fetch", new, code=2)
    assert json.loads(run("backup", "fetch", new, "--file", file)) == {
        "id": new,
        "file": file,
        "bytes": sum(map(len, PARTS)),
    }
    pruned = {"deleted": [old], "deleted_unfinished": [], "kept": 1, "usable": 1}
    assert json.loads(run("backup", "prune", "--keep=1", "--dry-run")) == pruned | {"dry_run": True}
    assert json.loads(run("backup", "prune", "--keep=1")) == pruned | {"dry_run": False}


def test_serving_restore_prints_one_json_document(make, monkeypatch) -> None:
    def interrupt(*_: object) -> None:
        raise OperationError("interrupted", Reason.INTERRUPTED)

    monkeypatch.setattr("kingbus_node.cli.progress.Progress.check_interrupt", interrupt)
    archive, port = make(), ReservedPort()
    result = archive.run("restore", "--listen", f"127.0.0.1:{port.number}", "-o", "json")
    assert result.exit_code == 0, result.output
    shown = json.loads(result.stdout)
    assert (shown["listen"], shown["sql_file"]) == (f"127.0.0.1:{port.number}", None)
    assert shown["target"] in shown["sql"]


def test_command_needs_the_server_that_it_backs_up(make) -> None:
    result = make().run("backup", "create", "--command", "echo data")
    assert result.exit_code == 2
    assert "--command needs --from" in result.stderr


def test_manifest_is_not_written_without_all_parts(make) -> None:
    archive = make()
    with pytest.raises(BucketError, match="6 of the 7 parts"):
        archive.add(1, parts=7)
    assert archive.states() == []


def test_one_table_is_read_from_only_its_own_parts(make) -> None:
    archive, backup_id, outline = make(key="ab" * 32), new_backup_id(1_790_000_000), DumpOutline()
    rows = {name: b"INSERT INTO `%b` VALUES ('%b');\n" % (name, name * 1_000_000) * 5 for name in (b"a", b"b", b"c")}
    sql = b"USE `shop`;\n" + b"".join(rows.values())
    chunks = (sql[at : at + PART_BYTES] for at in range(0, len(sql), PART_BYTES))
    written = archive.store.write_parts(backup_id, outline.collect(chunks))
    stored = archive.store.write_outline(backup_id, outline.encode())
    backup = replace(archive.store.get(archive.add(1)), id=backup_id, outline_parts=stored.parts, **written._asdict())
    archive.store.commit(backup)
    assert archive.states() == ["usable", "usable"]
    for number in (0, 3):
        archive.part(backup_id, number).unlink()
    contents = DumpContents(as_dump(archive.store, backup), lambda: None)
    assert b"".join(contents.only(ObjectName.of_table("shop", "b").__eq__).chunks()) == rows[b"b"]
    with refused(Reason.BACKUP, naming=f"{backup_id} is incomplete"):
        list(contents.only(ObjectName.of_table("shop", "c").__eq__).chunks())
    archive.store.delete(backup_id)
    assert not list(archive.bucket.rglob(f"{backup_id}*"))


def test_manifest_keeps_its_stored_keys(make) -> None:
    archive = make()
    assert " ".join(asdict(archive.store.get(archive.add(1)))) == (
        "id kind flavor server server_version gtids_before gtids_after started finished archive history parts bytes "
        "stored_bytes position file_created fingerprint_parts binlog_filters ahead_from server_name server_clock "
        "outline_parts"
    )


def test_backup_by_position_is_usable_only_in_its_own_history(make) -> None:
    archive = make(plan=["gtids off", *FILES])
    at, created = archive.source.starts[3], archive.source.commits[2][1] // 1_000_000
    for position, file_created in (
        (at, created),
        (at, created + 1),  # another file of that name
        (at._replace(offset=at.offset + 1), created),
        (at._replace(offset=9999), created),  # the source lost the end of that file
        (at._replace(file="binlog.000004"), created),
    ):
        archive.add("", position=str(position), file_created=file_created)
    archive.add("")
    assert archive.states() == ["usable", "diverged", "diverged", "diverged", "ahead", "no_binlogs"]
    listed, end = list_backups(archive.catalog), end_state(archive.catalog)
    assert [item.id for item in listed if covers(item, end)] == [listed[0].id]
    assert f"up to {end.position} (" in archive.run("archive", "verify").stdout
    stored, _ = archive.store.download(f"backups/{listed[0].id}")
    assert stored["kind"] not in list(BackupKind)  # which keeps older releases from using it


def test_backup_by_gtid_does_not_lead_past_anonymous_transactions(make) -> None:
    archive = make(plan=["one", "store", "gtids off", "one", "store", "gtids on", "one"])
    end = end_state(archive.catalog)
    archive.add(1)
    after = archive.add(str(end.executed))
    assert archive.states() == ["no_binlogs", "usable"]
    assert [item.id for item in list_backups(archive.catalog) if covers(item, end)] == [after]


@pytest.mark.parametrize("flavor", Flavor)
def test_gap_ends_what_a_backup_restores(make, flavor: Flavor) -> None:
    archive = make(flavor)
    ids = [archive.add(number) for number in range(8)]
    assert archive.states() == [*["usable"] * 7, "ahead"]
    archive.objects()[2].unlink()  # the third transaction, and the start of the second file
    assert archive.states() == [*["usable"] * 3, "no_binlogs", *["usable"] * 3, "ahead"]
    listed, target = list_backups(archive.catalog), end_state(archive.catalog)
    assert listed[1].restorable[1] == archive.source.commits[1][1] / 1e6
    assert listed[4].restorable[1] == archive.source.commits[5][1] / 1e6
    for number, expected in ((1, [ids[1]]), (3, []), (5, [ids[5]])):
        target.executed = executed_from_json(flavor, gtids_up_to(archive.source, number))
        assert [item.id for item in listed if covers(item, target)][-1:] == expected


@pytest.mark.parametrize("flavor", Flavor)
def test_backups_that_cannot_be_rolled_forward(make, flavor: Flavor) -> None:
    archive, is_mysql = make(flavor), flavor is Flavor.MYSQL
    archive.objects()[0].unlink()
    archive.add(1)
    archive.add(3, kind=BackupKind.COMMAND, gtids_before=gtids_up_to(archive.source, 1))
    archive.add(f"{SOURCE_UUID}:1-3,{'1' * 8}-1111-1111-1111-{'1' * 12}:1" if is_mysql else "0-9-4")
    archive.add(3, archive="b")
    archive.part(archive.add(3), 4).unlink()
    flip_byte(archive.bucket / "backups" / archive.add(3))
    assert archive.states() == [
        *("no_binlogs", "no_binlogs", "diverged"),
        *("usable" if is_mysql else "other_archive", "damaged", "damaged"),
    ]


@pytest.mark.parametrize("flavor", Flavor)
def test_arrival_is_the_end_of_the_last_transaction(make, flavor: Flavor) -> None:
    archive = make(flavor, ["three", "store", "long", "one", "store", "quiet", "store", "three", "store", "one"])
    catalog, source = archive.catalog, archive.source
    for number in range(1, 9):
        gtids = executed_from_json(flavor, gtids_up_to(source, number))
        found = find_arrival(catalog, gtids, 2, catalog.newest().last)
        gtid, committed = source.commits[number - 1]
        assert (found.position, str(found.transaction)) == (source.starts[number], gtid)
        assert found.committed == committed / 1e6


@pytest.mark.parametrize("flavor", Flavor)
def test_backup_whose_gtid_went_to_a_later_transaction_has_diverged(make, flavor: Flavor) -> None:
    archive = make(flavor)
    writer, committed = str(SOURCE_UUID) if flavor is Flavor.MYSQL else "1", archive.source.commits[4][1] / 1e6
    for server, clock in (
        (writer, committed),
        (writer, committed - 5),
        ("a replica", committed - 5),  # its clock may be slow
        ("a replica", committed - 100),
    ):
        archive.add(5, ahead_from=4, server_name=server, server_clock=clock)
    assert archive.states() == ["usable", "diverged", "usable", "diverged"]
    listed, end = list_backups(archive.catalog), end_state(archive.catalog)
    assert [covers(item, end) for item in listed] == [True, False, True, False]


def test_backup_of_the_other_flavor_belongs_to_another_archive(make) -> None:
    archive = make(Flavor.MARIADB)
    archive.add(f"{SOURCE_UUID}:1-3", flavor=Flavor.MYSQL, archive="b")
    assert archive.states() == ["other_archive"]


@pytest.mark.parametrize("flavor", Flavor)
def test_backup_is_not_rolled_forward_over_a_reset_that_reuses_its_gtids(make, flavor: Flavor) -> None:
    archive = make(flavor, ["three", "store", "anew", "three", "store"])
    archive.add(2)
    assert not any(covers(item, end_state(archive.catalog)) for item in list_backups(archive.catalog))
    later = archive.add(2, history=2)
    archive.add(2)
    assert [item.id for item in list_backups(archive.catalog) if covers(item, end_state(archive.catalog))] == [later]


@settings(max_examples=20, deadline=None)
@given(
    st.lists(st.sampled_from(["one", "one", "one", "one", "file", "long", "anew", "gap"]), min_size=5, max_size=25),
    st.sets(st.integers(0, 25), max_size=3),
)
def test_quick_search_finds_the_ranges_of_a_full_verification(steps: list[str], deleted: set[int]) -> None:
    with ExitStack() as stack:
        archive = Archive(stack, Flavor.MYSQL, [word for step in ["one", *steps] for word in (step, "store")])
        for number, path in enumerate(archive.objects()[:-1]):
            if number in deleted:
                path.unlink()
        full = Verification()
        list(full.run(archive.catalog))
        assert [*map(str, restorable_ranges(archive.catalog))] == [*map(str, full.ranges)]


def test_quick_search_downloads_few_objects(make, monkeypatch: pytest.MonkeyPatch) -> None:
    catalog, downloads = make(plan=["one", "store"] * 60).catalog, []
    download = catalog.entries
    monkeypatch.setattr(catalog, "entries", lambda index: downloads.append(index) or download(index))
    (found,) = restorable_ranges(catalog)
    assert str(found.until.executed) == f"{SOURCE_UUID}:1-60"
    assert len(downloads) < 6


def test_prune_keeps_the_newest_and_the_last_usable(make) -> None:
    archive = make()
    foreign = archive.add("", archive="b")
    _, dump, _ = archive.add(1), archive.add(2), archive.add(3, kind=BackupKind.COMMAND)
    command, ahead, damaged = archive.add(4, kind=BackupKind.COMMAND), *map(archive.add, (7, 5))
    archive.part(damaged, 0).unlink()
    before = sorted(archive.bucket.rglob("*"))
    assert archive.run("backup", "prune", "--keep", 1, "--dry-run").stdout.count("Would delete") == 2
    assert archive.run("backup", "prune", "--keep", 0).exit_code == 2
    assert sorted(archive.bucket.rglob("*")) == before
    assert archive.run("backup", "prune", "--keep", 1).exit_code == 0
    assert archive.store.ids() == sorted(archive.store.stored_parts()) == [foreign, dump, command, ahead, damaged]


def test_prune_counts_only_backups_that_can_be_restored(make) -> None:
    archive = make(Flavor.MARIADB)
    archive.objects()[0].unlink()
    archive.add(1)
    kept = [archive.add(3), archive.add(4), *(archive.add(gtids) for gtids in ("0-7-52", "0-1-60", 1, 5))]
    archive.record(kept[-1], VerificationOutcome.UNLOADABLE)
    assert archive.states()[3:] == ["ahead", "ahead", "no_binlogs", "unloadable"]
    for keep, count_left in ((4, 7), (2, 6)):
        assert archive.run("backup", "prune", "--keep", keep).exit_code == 0
        assert len(archive.store.ids()) == count_left
    assert archive.store.ids() == kept


def test_backup_is_unloadable_until_a_verification_loads_it(make) -> None:
    archive = make()
    first, second = archive.add(1), archive.add(2)
    for outcome, state in (
        (VerificationOutcome.UNLOADABLE, "unloadable"),
        (VerificationOutcome.FAILED, "usable"),
        (VerificationOutcome.UNLOADABLE, "unloadable"),
        (VerificationOutcome.VERIFIED, "usable"),
    ):
        record = archive.record(first, outcome, second)
        assert archive.states() == [state, "usable"]
    flip_byte(archive.bucket / "backups" / f"verification.{record}")
    assert archive.states() == ["unloadable", "usable"]


def test_prune_keeps_the_verifications_that_status_and_list_show(make) -> None:
    archive = make()
    first, second, third = map(archive.add, (1, 2, 3))
    archive.record(first, VerificationOutcome.VERIFIED)
    kept = [
        archive.record(first, VerificationOutcome.VERIFIED),
        archive.record(second, VerificationOutcome.FAILED, third),
    ]
    archive.record(first, VerificationOutcome.FAILED)
    kept.append(archive.record(second, VerificationOutcome.FAILED))
    assert archive.run("backup", "prune", "--keep", 1).exit_code == 0
    assert (archive.store.ids(), archive.store.verification_ids()) == ([third], kept)


def test_prune_deletes_nothing_while_no_backup_is_usable(make) -> None:
    archive = make()
    ids = [archive.add(7), archive.add(8)]
    assert archive.run("backup", "prune", "--keep", 1).exit_code == 0
    assert archive.store.ids() == ids


def test_prune_deletes_parts_of_killed_runs_only(make) -> None:
    archive, old = make(), time.time() - 90_000
    finished, killed, running = archive.add(1), new_backup_id(1), new_backup_id(2)
    for backup_id in (killed, running):
        archive.store.write_parts(backup_id, PARTS)
    for path in (archive.bucket / "backup-parts").iterdir():
        if path != archive.part(running, 5):
            os.utime(path, (old, old))
    assert archive.run("backup", "prune", "--keep", 1).exit_code == 0
    assert {key: item.number for key, item in archive.store.stored_parts().items()} == {finished: 6, running: 6}


def chosen(archive: Archive, tmp_path: Path, wanted: str | None = None) -> tuple[str, str, str]:
    """Return the two backups that a verification would use, and the GTIDs at which its replay would stop."""
    catalog = archive.catalog
    chain = choose_chain(catalog, list_backups(catalog), wanted, partial(Restore, catalog, tmp_path / "log", 1 << 30))
    with closing(chain.restore):
        return chain.first.id, chain.last.id, str(chain.restore.state.executed or "")


@pytest.mark.parametrize("flavor", Flavor)
def test_verification_replays_to_the_next_dump_with_fingerprints(make, tmp_path: Path, flavor: Flavor) -> None:
    archive, fingerprints = make(flavor), Fingerprints(Dialect(flavor, "1"), {})
    up_to = partial(gtids_up_to, archive.source)
    empty = archive.add(0)
    assert chosen(archive, tmp_path) == (empty, empty, "")
    first, second = archive.add(2, fingerprints), archive.add(5, fingerprints)
    archive.add(5, kind=BackupKind.COMMAND)
    without = archive.add(6)
    ahead = archive.add(7, fingerprints)
    assert chosen(archive, tmp_path) == (first, second, up_to(5))
    assert chosen(archive, tmp_path, empty) == (empty, first, up_to(2))
    assert chosen(archive, tmp_path, without) == (without, without, up_to(6))
    with refused(Reason.BACKUP, naming=(ahead, "does not have")):
        chosen(archive, tmp_path, ahead)
    lagging = archive.add(4, fingerprints)  # of a replica that is behind the previous backup
    assert chosen(archive, tmp_path) == (first, lagging, up_to(4))
    assert chosen(archive, tmp_path, second) == (second, second, up_to(5))
    archive.objects()[2].unlink()
    assert chosen(archive, tmp_path) == (lagging, lagging, up_to(4))
