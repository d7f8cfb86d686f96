"""``backup delete``: its question, its refusals, and what it leaves."""

import json
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from unit.backup.archives import FILES, Archive, flip_byte

from kingbus_node.archive.backups import BackupKind
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cli import job
from kingbus_node.cli.kubectl.arguments import REPORT, parse
from kingbus_node.cli.kubectl.commands import find_row


@pytest.fixture
def archive():
    with ExitStack() as stack:
        yield Archive(stack, Flavor.MYSQL, FILES)


def delete(archive, backup, *options, code=0):
    """Run the command, and check that it deletes exactly that backup's objects, or none."""
    before = {*archive.bucket.glob("*/*")}
    result = archive.run("backup", "delete", backup, *options)
    assert result.exit_code == code, result.output
    gone = set() if code or "--dry-run" in options else {path for path in before if backup in path.name}
    assert {*archive.bucket.glob("*/*")} == before - gone
    return result


def needs_force(archive, backup, reason):
    for option in ("--yes", "--dry-run"):
        assert reason in delete(archive, backup, option, code=1).stderr
    assert reason in delete(archive, backup, "--yes", "--force").stderr


def test_backup_is_deleted_only_after_confirmation(archive):
    oldest, middle, newest = map(archive.add, (1, 3, 5))
    assert "add --yes" in delete(archive, oldest, code=1).stderr
    assert "No other backup can restore the period" in delete(archive, oldest, "--dry-run").stderr
    assert json.loads(delete(archive, middle, "--yes", "-ojson").stdout)["unrestorable_from"] is None
    since, until = (archive.store.get(backup).started for backup in (oldest, newest))
    result = json.loads(delete(archive, oldest, "--yes", "-ojson").stdout)
    assert result == {"id": oldest, "unrestorable_from": since, "unrestorable_until": until, "dry_run": False}
    for wrong in (oldest, newest[:15], "", "../a"):
        assert "there is no backup" in delete(archive, wrong, "--yes", "--force", code=1).stderr


def test_damaged_and_ahead_backups_do_not_replace_the_last_usable_one(archive):
    last = archive.add(1)
    archive.part(archive.add(3), 2).unlink()
    archive.add(99)
    needs_force(archive, last, "no other backup is usable")


def test_backup_before_a_gap_does_not_replace_the_one_after_it(archive):
    archive.add(1)
    last = archive.add(5)
    archive.objects()[2].unlink()
    assert archive.states() == ["usable", "usable"]
    needs_force(archive, last, "the newest data")


def test_last_dump_needs_force_and_last_clone_does_not(archive):
    dump = archive.add(1)
    delete(archive, archive.add(3, kind=BackupKind.CLONE), "--yes")
    archive.add(5, kind=BackupKind.CLONE)
    needs_force(archive, dump, "last usable dump")


def test_unreadable_and_foreign_backups_need_force(archive):
    archive.add(1)
    needs_force(archive, archive.add(3, archive="z"), "belongs to the archive z")
    flip_byte(archive.bucket / "backups" / (unreadable := archive.add(3)))
    needs_force(archive, unreadable, "cannot be read")


def test_second_run_completes_an_interrupted_deletion(archive):
    (archive.bucket / "backups" / (backup := archive.add(1))).unlink()
    archive.part(backup, 0).unlink()
    assert "incomplete" in delete(archive, backup, "--yes").stderr


def test_backup_that_became_the_last_during_the_question_stays(archive, monkeypatch):
    first, second = map(archive.add, (1, 3))
    monkeypatch.setattr(job, "ask", lambda _: archive.store.delete(second) or True)
    assert "no other backup is usable" in archive.run("backup", "delete", first).stderr
    assert archive.store.ids() == [first]


def test_job_of_the_plugin_deletes_after_the_answer(archive, tmp_path):
    first, second = map(archive.add, (1, 3))
    words = parse(["backup", "delete", first]).for_pod().with_values(config=archive.config).words()
    assert find_row(words).job
    command = [sys.executable, "-m", "kingbus_node.cli.kubectl.in_pod", "--", *words]
    with subprocess.Popen(command, cwd=tmp_path, stderr=subprocess.PIPE) as process:
        question = next(json.loads(line[1:]) for line in process.stderr if line.startswith(REPORT))
        before = archive.store.ids()
        (answer := tmp_path / "yes").write_text("yes")
        answer.rename(Path(question["answer"]))
        process.communicate(timeout=60)
    assert (process.returncode, before, archive.store.ids()) == (0, [first, second], [second])
