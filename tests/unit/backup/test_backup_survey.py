"""A backup is judged by the part of the archive that follows it, with the same result as by all of it."""

from contextlib import ExitStack
from dataclasses import replace
from types import SimpleNamespace

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from unit.backup.archives import Archive

from kingbus_node.archive.format import object_name, pack
from kingbus_node.archive.ranges import restorable_ranges
from kingbus_node.archive.usable_backups import BackupSurvey, covers, list_backups
from kingbus_node.archive.verification_records import VerificationOutcome
from kingbus_node.archive.verify import Verification
from kingbus_node.binlog.constants import Flavor
from kingbus_node.jobs.copies.backups import NoBackup, choose_backup
from kingbus_node.store.metadata import Metadata, RecordedGap
from kingbus_node.store.state import LogState


def all_ranges(archive):
    full = Verification()
    list(full.run(archive.catalog))
    return full.ranges


@settings(max_examples=12, deadline=None)
@given(
    st.sampled_from(Flavor),
    st.lists(st.sampled_from(["quiet", "long", "file", "file", "file", "anew"]), min_size=4, max_size=12),
    st.sets(st.integers(0, 12), max_size=2),
    st.integers(1, 4),
)
def test_survey_agrees_with_a_full_verification(flavor, steps, deleted, from_end):
    with ExitStack() as stack:
        archive = Archive(stack, flavor, ["one", "store", *(word for step in steps for word in (step, "one", "store"))])
        states = [LogState.from_json(archive.catalog.read(f"a/{path.name}").snapshot) for path in archive.objects()[1:]]
        for state in states:
            archive.add(str(state.executed), history=state.metadata.reset_file)
        target = states[-from_end]
        for number, path in enumerate(archive.objects()[: -from_end - 1]):
            if number in deleted:
                path.unlink()
        survey = BackupSurvey(archive.catalog, target=target)
        for expected in reversed(list_backups(archive.catalog, all_ranges(archive))):
            assert covers(survey.judge(expected.backup), target) == covers(expected, target)
            (alone,) = list_backups(archive.catalog, ids=[expected.id])
            assert (alone.state, alone.restorable) == (expected.state, expected.restorable)


def test_binlogs_that_were_purged_before_their_upload_end_a_range(make):
    files = ["file", "one", "store"] * 8
    archive = make(plan=[*files, Metadata.archive_gap.to(RecordedGap(1, "disk full")), *files])
    catalog, (lost, *later) = archive.catalog, archive.objects()[4:]
    for path in later:  # as the uploader leaves them, without a hole in their numbers
        obj, entries = catalog.entries(int(path.name))
        obj = replace(obj, number=obj.number - 1, snapshot=obj.snapshot | {"first_index": int(later[0].name)})
        path.write_bytes(pack(obj, entries, catalog.keys, object_name("a", obj.first)))
    lost.unlink()
    before, after = map(str, restorable_ranges(archive.catalog))
    assert [before, after] == [*map(str, all_ranges(archive))]


@pytest.mark.parametrize("fault", ["missing part", "unloadable"])
def test_load_prefers_an_older_backup_to_a_faulty_one(make, monkeypatch, fault):
    monkeypatch.setattr("kingbus_node.archive.backups.PAGE", 2)
    monkeypatch.setattr("kingbus_node.jobs.copies.backups.check_series", lambda *_: None)
    archive = make()
    older, newer = archive.add(1), archive.add(2)
    if fault == "unloadable":
        archive.record(newer, VerificationOutcome.UNLOADABLE)
    else:
        archive.part(newer, 3).unlink()  # neither on the first page nor on the last
    session = SimpleNamespace(tick=lambda: None, observer=SimpleNamespace(dry_run=False))
    assert choose_backup(archive.catalog, session, None, lambda item, _: item.id, NoBackup(""))[1] == older
