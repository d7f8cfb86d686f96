"""The files of errant transactions are bounded, and come back whole from the archive."""

import os
from dataclasses import replace
from unittest.mock import MagicMock

import pytest

from kingbus_node.api.failover import SavedErrant
from kingbus_node.archive.backups import PART_BYTES, BackupStore
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.errant import fetch_errant, store_errant
from kingbus_node.archive.format import Keys
from kingbus_node.config.schema import ArchiveSettings, Config
from kingbus_node.healing.errant_files import (
    MAX_AGE,
    MAX_ERRANT_BYTES,
    MAX_LISTED,
    ErrantFiles,
    with_dismissed,
    with_saved,
    without_expired,
)
from kingbus_node.store.metadata import Metadata

SAVED = SavedErrant("0", "db1:3306", 1, 0, 1, "0-1-7", 100, None, ("n1", "n2"))


def listed(*files):
    metadata = Metadata()
    for file in files:
        metadata |= with_saved(metadata, file)
    return metadata


def ids(metadata):
    return [one.id for one in metadata.saved_errant]


def test_list_keeps_the_newest_files_within_its_limits():
    many = [replace(SAVED, id=str(number), time=number) for number in range(MAX_LISTED + 1)]
    metadata = listed(*many, many[-1])
    assert ids(metadata) == [one.id for one in many[1:]]
    assert ids(metadata | without_expired(metadata, MAX_AGE + MAX_LISTED - 1)) == [many[-1].id]
    large = replace(SAVED, bytes=MAX_ERRANT_BYTES // 2)
    archived = replace(large, id="archived", archive="s3://bucket")
    assert ids(listed(archived, *(replace(large, id=name) for name in "abc"))) == ["archived", "b", "c"]


def test_commits_that_clients_may_have_seen_stay_listed_until_they_are_dismissed():
    metadata = listed(replace(SAVED, may_be_seen=True))
    assert ids(metadata | without_expired(metadata, 2 * MAX_AGE)) == [SAVED.id]
    metadata |= with_dismissed(metadata, SAVED.id)
    assert ids(metadata | without_expired(metadata, 2 * MAX_AGE)) == []


def test_commits_that_clients_may_have_seen_are_not_displaced():
    newer = [replace(SAVED, id=f"{number:012}", bytes=MAX_ERRANT_BYTES) for number in range(MAX_LISTED)]
    assert ids(listed(replace(SAVED, may_be_seen=True), *newer)) == [SAVED.id, newer[-1].id]


def test_node_deletes_its_oldest_files_beyond_the_limits(tmp_path):
    config = Config.model_validate({"node": {"data_dir": tmp_path}, "source": {"endpoints": ["db1"], "user": "repl"}})
    files = ErrantFiles(config, MagicMock(), None, lambda: listed(replace(SAVED, id="d", may_be_seen=True)))
    directory = files.empty_workspace().parent
    for age, name in enumerate("abc"):
        with (directory / name).open("wb") as file:
            file.truncate(MAX_ERRANT_BYTES // 2)  # sparse
        os.utime(directory / name, (MAX_AGE, MAX_AGE - age))
    (directory / "d.binlog").touch()  # it awaits a decision
    os.utime(directory / "d.binlog", (0, 0))
    files.prune(MAX_AGE)
    assert sorted(path.name for path in directory.iterdir()) == ["a", "b", "d.binlog", "work"]
    files.prune(2 * MAX_AGE - 1)
    assert sorted(path.name for path in directory.iterdir()) == ["a", "d.binlog", "work"]


@pytest.mark.parametrize("size", [1, PART_BYTES, PART_BYTES + 1])
def test_file_comes_back_from_the_archive(tmp_path, size):
    (tmp_path / "bucket").mkdir()
    bucket = Bucket(ArchiveSettings(url=f"file://{tmp_path}/bucket"))
    store, contents = BackupStore(bucket, Keys([bytes(32)])), os.urandom(size)
    (original := tmp_path / "original").write_bytes(contents)
    for _ in range(2):  # the next leader saves it again
        store_errant(store, "5f0c3a9e41b7", original)
    (copy := tmp_path / "copy").touch()
    fetch_errant(store, "5f0c3a9e41b7", copy)
    assert copy.read_bytes() == contents
    assert bucket.directories() == []
