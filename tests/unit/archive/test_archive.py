"""A log whose beginning is only in the archive reads exactly as it did from the disk."""

import socket
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.archive.buckets import KEY, catalog_in, objects_in, upload_all, uploader_of
from unit.store.histories import check_block, generated_log, plans, within
from unit.store.samples import Source, examples, executed, new_log, write

from kingbus_node.archive import uploader
from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.cache import ArchiveCache
from kingbus_node.archive.calls import Task
from kingbus_node.archive.catalog import ArchiveCatalog, Part, Sizes
from kingbus_node.archive.format import Keys, ObjectError
from kingbus_node.archive.uploader import CommitTimes, ConflictError, GapError, Uploader
from kingbus_node.archive.worker import ArchiveWorker
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.config.schema import ArchiveSettings, Encryption
from kingbus_node.store.errors import RetryLaterError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.watermark import Watermark
from kingbus_node.util.control import ControlSocket


@contextmanager
def cached(directory: Path, catalog: ArchiveCatalog) -> Iterator[ArchiveCache]:
    cache = ArchiveCache(directory / "archived", catalog, 1 << 30)
    try:
        yield cache
    finally:
        cache.close()


@pytest.mark.fuzz
@examples(5)
@given(plans, st.sampled_from([4096, 20_000]), st.sampled_from([3000, 50_000, 16 << 20]), st.data())
def test_archived_entries_read_the_same_as_local_ones(
    plan: list[tuple[str, int]], segment_bytes: int, most: int, data: st.DataObject
) -> None:
    with generated_log(plan, segment_bytes) as (directory, story), pytest.MonkeyPatch.context() as patch:
        patch.setattr(uploader, "MAX_OBJECT_BYTES", most)
        catalog = catalog_in(directory / "bucket")
        assert upload_all(directory, catalog) == story.log.visible_index
        story.log.drop_segments_before(data.draw(st.integers(1, story.log.last_index)))
        with cached(directory, catalog) as cache:
            reader = LogReader(directory, remote=cache)
            cursor = reader.cursor(1)
            got = bytearray()
            while (block := cursor.read(65536)) is not None:
                check_block(block)
                got += block.data
            assert bytes(got) == b"".join(bytes(entry.payload) for _, entry in story.served)
            files = list(reader.files())
            assert {info.id: info.end_pos for info in files} == story.ends
            for info in files:
                assert reader.file_by_name(info.name) == info
                assert str(reader.executed_at_file_start(info.id)) == executed(story.executed_at[info.id])
            for count in range(story.source.number + 1):
                found = reader.newest_file_where(partial(within, GtidSet.parse(executed(count))))
                assert found is not None
                assert found.id == max(n for n, before in story.executed_at.items() if before <= count)
            for index, entry in story.served:
                assert reader.locate(entry.file_id, entry.start_pos)[0] == index


def test_two_leaders_store_each_entry_once(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    one, other = (uploader_of(tmp_path / "log", catalog_in(tmp_path / "bucket")) for _ in range(2))
    assert one.step()
    assert other.step() is False
    assert other.stored == one.stored == log.last_index
    write(log, source.transaction())
    assert other.step()
    write(log, source.transaction(), source.transaction())
    assert one.step()  # an object with fewer entries already exists
    assert one.stored == log.last_index - 2
    assert one.step()
    found = list(objects_in(catalog_in(tmp_path / "bucket")))
    assert [(metadata.first, metadata.last) for metadata in found] == [(1, 5), (6, 6), (7, 8)]
    log.close()


def test_diverged_log_stops_uploading(tmp_path: Path) -> None:
    logs = [new_log(tmp_path / name, transactions=2) for name in ("one", "clone")]
    writers = [uploader_of(tmp_path / name, catalog_in(tmp_path / "bucket")) for name in ("one", "clone")]
    assert all(writer.step() or writer.stored for writer in writers)
    for size, (log, source) in enumerate(logs, 50):
        write(log, source.transaction((79, size, 31)))
    assert writers[0].step()
    for _ in range(2):
        with pytest.raises(ConflictError, match="holds binlogs that differ from this log"):
            writers[1].step()
    for log, _ in logs:
        log.close()


def test_entries_dropped_before_upload_raise_gap_error(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", segment_bytes=4096, transactions=50)
    log.drop_segments_before(log.last_index)
    with pytest.raises(GapError, match="PURGE BINARY LOGS TO"):
        uploader_of(tmp_path / "log", catalog_in(tmp_path / "bucket")).step()
    write(log, source.end_of_file(), source.file(), source.transaction())
    write(log, log.purge_entry(2))
    assert upload_all(tmp_path / "log", catalog_in(tmp_path / "bucket")) == log.last_index
    log.close()


def test_part_ends_where_the_next_one_begins(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", segment_bytes=4096, transactions=40)
    upload_all(tmp_path / "log", catalog_in(tmp_path / "bucket"))
    own = catalog_in(tmp_path / "bucket", Part("a", 1), Part("b", 31))
    write(log, source.transaction())
    assert upload_all(tmp_path / "log", own) == log.last_index
    assert [(metadata.first, metadata.last) for metadata in objects_in(own)] == [(1, 30), (31, log.last_index)]
    log.drop_segments_before(log.last_index)
    with cached(tmp_path / "log", own) as cache:
        reader = LogReader(tmp_path / "log", remote=cache)
        cursor, seen = reader.cursor(1), 0
        while (block := cursor.read(1 << 20)) is not None:
            seen += len(block.records)
        assert seen == log.last_index - 1
    log.close()


def test_encrypted_object_needs_its_key_and_its_name(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path / "log", transactions=3)
    upload_all(tmp_path / "log", catalog_in(tmp_path / "bucket"))
    log.close()
    both = Keys([KEY, bytes(32)])
    assert catalog_in(tmp_path / "bucket", keys=both).lookup(1) is not None
    with pytest.raises(ObjectError, match="a key that is not in"):
        catalog_in(tmp_path / "bucket", keys=Keys([bytes(32)])).lookup(1)
    (stolen,) = (tmp_path / "bucket" / "a").iterdir()
    stolen.rename(stolen.with_name(f"{2:020d}"))
    with pytest.raises(ObjectError, match="it was modified or renamed"):
        catalog_in(tmp_path / "bucket").lookup(2)


def test_credentials_file_is_reloaded_for_each_request(tmp_path: Path) -> None:
    file = tmp_path / "credentials"
    file.write_text("[default]\naws_access_key_id = old\naws_secret_access_key = a%b\n")
    store: Any = Bucket(
        ArchiveSettings(url="s3://binlogs/a", endpoint="http://127.0.0.1:1", credentials_file=file)
    )._store
    ask = store.credential_provider
    assert (ask()["access_key_id"], ask()["secret_access_key"], ask()["token"]) == ("old", "a%b", None)
    file.write_text("[default]\naws_access_key_id = new\naws_secret_access_key = x\naws_session_token = t\n")
    assert (ask()["access_key_id"], ask()["token"]) == ("new", "t")
    assert ask()["expires_at"] <= datetime.now(UTC)


def test_key_file_is_reloaded_and_the_newest_key_encrypts(tmp_path: Path) -> None:
    (tmp_path / "bucket").mkdir()
    log, _ = new_log(tmp_path / "log", transactions=3)
    file = tmp_path / "keys"
    file.write_text(KEY.hex())
    settings = ArchiveSettings(url=f"file://{tmp_path}/bucket", encryption=Encryption(key_file=file))
    ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    process = ArchiveWorker(Task(log.directory, settings, 0), ControlSocket(theirs, "core"))
    process.set_parts([Part("a", 1)], False)
    catalog = process._open_cache().catalog
    for text, newest in ((f"{KEY.hex()}\n{bytes(32).hex()}", bytes(32)), ("no key", bytes(32)), (KEY.hex(), KEY)):
        file.write_text(text)
        process._reload_keys()
        assert catalog.keys.newest == Keys([newest]).newest
    theirs.close()
    ours.close()
    log.close()


def test_flipped_bit_in_an_object_is_detected_or_harmless(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path / "log", transactions=3)
    plain = catalog_in(tmp_path / "bucket", keys=Keys())
    upload_all(tmp_path / "log", plain)
    log.close()
    (path,) = (tmp_path / "bucket" / "a").iterdir()
    whole, expected, found = path.read_bytes(), plain.entries(1), 0
    for at in range(len(whole)):
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x10]) + whole[at + 1 :])
        try:
            assert catalog_in(tmp_path / "bucket", keys=Keys()).entries(1) == expected
        except ObjectError:
            found += 1
    assert found > 0.95 * len(whole)  # some bits of compressed data are unused


def test_entry_missing_from_disk_and_archive_raises_retry_later(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path / "log", segment_bytes=4096, transactions=50)
    log.drop_segments_before(log.last_index)
    with cached(tmp_path / "log", catalog_in(tmp_path / "bucket")) as cache, pytest.raises(RetryLaterError):
        LogReader(tmp_path / "log", remote=cache).cursor(1).read(65536)
    log.close()


def test_search_skips_unreadable_objects_that_it_does_not_need(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", segment_bytes=4096, transactions=1)
    catalog = catalog_in(tmp_path / "bucket")
    for _ in range(60):
        write(log, *(source.transaction() for _ in range(10)))
        upload_all(log.directory, catalog)
    for path in sorted((tmp_path / "bucket" / "a").iterdir())[1:-1]:
        path.write_bytes(b"unreadable")
    write(log, source.end_of_file(), source.file(), source.transaction())
    upload_all(log.directory, catalog)
    write(log, *(source.transaction() for _ in range(25)))
    upload_all(log.directory, catalog)
    log.drop_segments_before(log.last_index)
    with cached(log.directory, catalog_in(tmp_path / "bucket")) as cache:
        reader = LogReader(log.directory, remote=cache)
        assert reader.first_local_index > reader.file(2).start_index
        assert reader.newest_file_where(partial(within, GtidSet.parse(executed(601)))).id == 2
    log.close()


def test_unencrypted_object_needs_plain_in_the_key_file(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path / "log", transactions=3)
    upload_all(tmp_path / "log", catalog_in(tmp_path / "bucket", keys=Keys()))
    log.close()
    with pytest.raises(ObjectError, match="is not encrypted"):
        catalog_in(tmp_path / "bucket").lookup(1)
    (tmp_path / "keys").write_text(f"plain\n{KEY.hex()}\n")
    assert catalog_in(tmp_path / "bucket", keys=Keys.read(tmp_path / "keys")).entries(1) is not None


def test_size_counts_the_remaining_objects_of_all_parts(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    parts: list[Part] = []
    for name in "ab":
        parts.append(Part(name, log.last_index + 1 if parts else 1))
        for _ in range(3):
            write(log, source.transaction())
            upload_all(tmp_path / "log", catalog_in(tmp_path / "bucket", *parts))
    log.close()
    files = sorted((tmp_path / "bucket").glob("*/*"))
    while files:
        catalog = catalog_in(tmp_path / "bucket", *parts)
        newest = catalog.newest()
        assert newest is not None
        assert catalog.sizes(newest) == Sizes(len(files), sum(file.stat().st_size for file in files))
        files.pop(0).unlink()


def test_upload_waits_for_the_interval_and_records_commit_times(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    watermark, catalog = Watermark.open(log.directory), catalog_in(tmp_path / "bucket")
    patient, eager = (
        Uploader(log.directory, watermark, catalog, CommitTimes(watermark), seconds) for seconds in (3600, 0)
    )
    assert patient.step()
    write(log, source.transaction())
    assert not patient.step()
    before = time.time()
    write(log, source.transaction())
    assert eager.step()
    assert eager.newest is not None
    assert eager.newest.times[-1] >= (log.last_index, before * 1000)
    log.close()


def test_first_object_and_first_binlog_do_not_wait_for_the_interval(tmp_path: Path) -> None:
    with closing(Log.open(tmp_path / "log", segment_bytes=1 << 20)) as log:
        source, watermark = Source(), Watermark.open(log.directory)
        patient = Uploader(log.directory, watermark, catalog_in(tmp_path / "bucket"), CommitTimes(watermark), 3600)
        for entry, is_due in ((source.flavor(), True), (source.file(), True), (source.transaction(), False)):
            write(log, entry)
            assert patient.step() is is_due


def test_lagging_uploader_skips_to_the_end_of_the_archive(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    former, other = (uploader_of(log.directory, catalog_in(tmp_path / "bucket")) for _ in range(2))
    assert former.step()
    for _ in range(5):
        write(log, source.transaction())
        assert other.step()
    former.step()
    assert former.stored == log.last_index
    log.close()


@pytest.mark.parametrize("left", [0, -10])
def test_a_torn_object_does_not_count_as_stored(tmp_path: Path, left: int) -> None:
    log, _ = new_log(tmp_path / "log", transactions=3)
    upload_all(log.directory, catalog_in(tmp_path / "bucket"))
    (path,) = (tmp_path / "bucket" / "a").iterdir()
    path.write_bytes(path.read_bytes()[:left])
    writer = uploader_of(log.directory, catalog_in(tmp_path / "bucket"))
    with pytest.raises(ObjectError, match=f"{path.name}.*move it out"):
        writer.step()
    path.unlink()
    assert writer.step()
    path.unlink()
    with pytest.raises(GapError, match="last uploaded object is missing"):  # even with nothing to upload
        writer.step()
    log.close()


def test_last_object_replaced_by_a_shorter_one_leaves_no_gap(tmp_path: Path) -> None:
    log, source = new_log(tmp_path / "log", transactions=3)
    upload_all(log.directory, catalog_in(tmp_path / "theirs"))
    write(log, source.transaction())
    writer = uploader_of(log.directory, catalog_in(tmp_path / "bucket"))
    assert writer.step()
    (shorter,) = (tmp_path / "theirs" / "a").iterdir()
    shorter.replace(tmp_path / "bucket" / "a" / shorter.name)
    write(log, source.transaction())
    while writer.step():
        pass
    assert [(one.first, one.last) for one in objects_in(catalog_in(tmp_path / "bucket"))] == [(1, 5), (6, 7)]
    log.close()


def test_entries_from_before_the_uploader_started_get_a_latest_commit_time(tmp_path: Path) -> None:
    log, _ = new_log(tmp_path, transactions=3)
    with closing(log), closing(Watermark.open(log.directory)) as watermark:
        last, before = watermark.visible_index, time.time() * 1000
        times = CommitTimes(watermark)
        unknown, (index, latest) = times.samples_between(1, last)
        assert (unknown, index, latest >= before) == ((last, 0), last, True)
        assert times.samples_between(1, last - 1) == [(last - 1, 0)]
