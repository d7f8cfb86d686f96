"""Copying a log segment by segment, and installing the copy."""

import os
from functools import partial
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.store.kills import abandon, finishes_before_kill, no_space
from unit.store.samples import (
    CANCEL,
    NOOP,
    Source,
    append,
    append_bytes,
    examples,
    executed,
    new_log,
    read_all,
    scratch,
    write,
)

from kingbus_node.store import catalogue as catalogue_module
from kingbus_node.store.durable import HardState
from kingbus_node.store.errors import LogFullError, PurgedError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import SegmentHeader, list_segments, log_path
from kingbus_node.store.segments import Segments
from kingbus_node.store.state import LogState
from kingbus_node.store.transfer import (
    CopyError,
    SegmentOffer,
    SegmentReader,
    SegmentReceiver,
    StagedLog,
    segment_offers,
)


def peer(directory: Path, *, purge: int = 0) -> tuple[Log, Source]:
    """Create a log with several segments and files, and a cancelled transaction that spans two segments."""
    log, source = new_log(directory, segment_bytes=4096, transactions=20)
    for _ in range(3):
        position, number = source.position, source.number
        write(log, source.fragment(first=True), *(source.fragment((700,)) for _ in range(8)), CANCEL, NOOP)
        source.position, source.number = position, number
        write(log, *(source.transaction() for _ in range(10)), source.end_of_file(), source.file())
    write(log, *(source.transaction() for _ in range(10)))
    if purge:
        write(log, log.purge_entry(purge))
    write(log, *(source.transaction() for _ in range(40)))
    return log, source


def copy(origin: Log, directory: Path, block: int = 1000) -> StagedLog:
    """Copy all offered segments in blocks, as over a network."""
    receiver = SegmentReceiver(directory, segment_offers(origin))
    while (wanted := receiver.next()) is not None:
        offer, offset = wanted
        reader = SegmentReader(origin.directory, offer.first_index)
        assert reader.size == offer.size
        while data := reader.read(offset, block):
            receiver.write(offer, offset, data)
            offset += len(data)
        receiver.finish(offer)
    assert receiver.done_bytes == receiver.total_bytes
    return receiver.complete(4096)


def same_segments(one: Log, other: Log) -> None:
    for offer in segment_offers(one):
        name = log_path(Path(), offer.first_index).name
        assert (one.directory / name).read_bytes() == (other.directory / name).read_bytes()


@pytest.mark.parametrize("purge", [0, 3])
def test_installed_copy_matches_original_log(tmp_path: Path, purge: int) -> None:
    origin, source = peer(tmp_path / "origin", purge=purge)
    log = Log.open(tmp_path / "new", segment_bytes=4096)
    reader = LogReader(tmp_path / "new")
    assert reader.state().index == 0
    log.set_hard_state(HardState(7, "me"))
    staged = copy(origin, tmp_path / "new")
    assert log.last_index == 0
    log.install(staged.first_indexes, staged.state)
    same_segments(origin, log)
    last = segment_offers(origin)[-1].last_index
    assert (log.first_index, log.last_index, log.commit_index, log.durable_index) == (origin.first_index, *[last] * 3)
    assert log.state == origin.state_at(last)
    assert log.hard_state.term == 7
    assert sorted(path.name for path in (tmp_path / "new").iterdir() if path.is_dir() or path.name == "adopt") == []
    append_bytes(log, origin.entry_bytes(last + 1, origin.last_index, 1 << 20))
    while log.last_index < origin.last_index:
        append_bytes(log, origin.entry_bytes(log.last_index + 1, origin.last_index, 1 << 20))
    log.sync()
    log.commit(log.last_index)
    assert log.state == origin.state
    assert list_segments(log.directory) == list_segments(origin.directory)
    assert read_all(log.directory) == read_all(origin.directory)
    assert str(reader.state().executed) == str(origin.state.executed)
    assert [file.name for file in reader.files()] == [file.name for file in LogReader(origin.directory).files()]
    assert str(reader.purged()) == str(origin.state.purged)
    log.close()
    log = Log.open(tmp_path / "new", segment_bytes=4096)
    assert log.state == origin.state
    write(log, source.transaction())
    log.close()
    origin.close()


def test_enospc_on_catalogue_fails_copy_but_keeps_segments(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    origin, _ = peer(tmp_path / "origin")
    log = Log.open(tmp_path / "new", segment_bytes=4096)
    with monkeypatch.context() as patched:
        patched.setattr(catalogue_module, "write_at", no_space)
        with pytest.raises(LogFullError, match="out of disk space"):
            copy(origin, tmp_path / "new")
    done = SegmentReceiver(tmp_path / "new", segment_offers(origin))
    assert done.next() is None  # nothing needs to be fetched again
    staged = done.complete(4096)
    log.install(staged.first_indexes, staged.state)
    reader = LogReader(tmp_path / "new")
    assert [file.id for file in reader.files()] == [1, 2, 3, 4]
    log.close()
    origin.close()


def test_interrupted_copy_resumes(tmp_path: Path) -> None:
    origin, _ = peer(tmp_path / "origin")
    wanted = segment_offers(origin)
    first, second = wanted[:2]
    receiver = SegmentReceiver(tmp_path, wanted)
    data = SegmentReader(origin.directory, first.first_index).read(0, first.size)
    receiver.write(first, 0, data)
    receiver.finish(first)
    part = SegmentReader(origin.directory, second.first_index).read(0, 700)
    receiver.write(second, 0, part)
    receiver = SegmentReceiver(tmp_path, wanted)
    assert receiver.next() == (second, 700)
    assert receiver.done_bytes == first.size + 700
    # Files that are no longer offered are discarded.
    receiver = SegmentReceiver(tmp_path, wanted[1:])
    assert receiver.next() == (second, 700)
    assert receiver.done_bytes == 700
    origin.close()


@pytest.mark.parametrize("at", [5, 20, 300, 2000, -1])
def test_corrupt_copy_is_detected_and_fetched_again(tmp_path: Path, at: int) -> None:
    origin, _ = peer(tmp_path / "origin")
    wanted = segment_offers(origin)
    receiver = SegmentReceiver(tmp_path, wanted)
    good = SegmentReader(origin.directory, wanted[0].first_index).read(0, wanted[0].size)
    bad = bytearray(good)
    bad[at] ^= 1
    receiver.write(wanted[0], 0, bytes(bad))
    with pytest.raises(CopyError, match="failed verification"):
        receiver.finish(wanted[0])
    assert receiver.next() == (wanted[0], 0)
    receiver.write(wanted[0], 0, good[:-10])
    with pytest.raises(CopyError, match="failed verification"):
        receiver.finish(wanted[0])
    with pytest.raises(CopyError, match="more than"):
        receiver.write(wanted[0], 10, good)
    origin.close()


def test_discontinuous_segments_are_rejected(tmp_path: Path) -> None:
    origin, _ = peer(tmp_path / "origin")
    wanted = segment_offers(origin)
    receiver = SegmentReceiver(tmp_path, wanted)
    for offer in wanted:
        receiver.write(offer, 0, SegmentReader(origin.directory, offer.first_index).read(0, offer.size))
        receiver.finish(offer)
    state = origin.state_at(wanted[1].first_index - 1)
    state.metadata |= {"another": "past"}
    path = log_path(tmp_path / "incoming", wanted[1].first_index)
    header = SegmentHeader(wanted[1].first_index, 1, state.to_json()).encode()
    old = Segments(origin.directory, lambda: 0).open(wanted[1].first_index).header().data_start
    path.write_bytes(header + path.read_bytes()[old:])
    with pytest.raises(CopyError, match="does not continue the segment before it"):
        receiver.complete(4096)
    assert not (tmp_path / "incoming").exists()
    with pytest.raises(CopyError, match="have a gap at entry"):
        SegmentReceiver(tmp_path, [wanted[0], wanted[2]])
    origin.close()


def test_only_sealed_and_committed_segments_are_offered(tmp_path: Path) -> None:
    log, source = new_log(tmp_path, segment_bytes=4096, transactions=5)
    assert segment_offers(log) == []
    append(log, [source.transaction() for _ in range(60)], 1)
    assert segment_offers(log) == []
    firsts = list_segments(tmp_path)
    log.sync()
    log.commit(firsts[2])
    assert [offer.first_index for offer in segment_offers(log)] == firsts[:2]
    assert segment_offers(log)[0].last_index == firsts[1] - 1
    with pytest.raises(PurgedError):
        SegmentReader(tmp_path, 2)
    log.close()


def test_install_rejects_copy_shorter_than_local_log(tmp_path: Path) -> None:
    origin, _ = peer(tmp_path / "origin")
    log, source = new_log(tmp_path / "new")
    write(log, *[NOOP] * origin.last_index)
    staged = copy(origin, tmp_path / "new")
    with pytest.raises(StoreError, match="cannot replace"):
        log.install(staged.first_indexes, staged.state)
    assert log.last_index > origin.last_index
    assert source.number == 0
    log.close()
    origin.close()


@pytest.mark.parametrize(
    "value", [None, [], [1, 2], [0, 1, 5], [3, 2, 5], [1, 2, 0], [1, 2, 3, -1], ["1", 2, 3], {"a": 1}]
)
def test_invalid_segment_offer_is_rejected(value: object) -> None:
    with pytest.raises(ValueError, match="invalid segment offer"):
        SegmentOffer.from_json(value)  # type: ignore[arg-type]
    assert SegmentOffer.from_json(SegmentOffer(1, 2, 3).to_json()) == SegmentOffer(1, 2, 3)


def test_offer_age_is_serialized_only_on_request() -> None:
    offer = SegmentOffer(1, 2, 3, 4)
    assert SegmentOffer.from_json(offer.to_json(age=True)).age == 4
    assert offer.to_json() == SegmentOffer(1, 2, 3).to_json(age=True) == [1, 2, 3]
    assert offer == SegmentOffer(1, 2, 3)  # age does not count, because it differs between nodes


def test_install_is_atomic_under_kill_at_any_system_call(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    origin, _ = peer(tmp_path / "origin", purge=3)
    installed: LogState | None = None
    kept = finished = 0
    number = 0
    while not finished:
        directory = tmp_path / str(number)
        log, source = new_log(directory, segment_bytes=4096, transactions=30)
        before = log.state.copy()
        staged = copy(origin, directory)
        installed = staged.state
        install = partial(log.install, staged.first_indexes, staged.state)
        finished += finishes_before_kill(install, number, monkeypatch, also=("replace",))
        abandon(log)
        log = Log.open(directory, segment_bytes=4096)
        log.commit(log.last_index)
        assert log.state in (before, installed)
        kept += log.state == before
        assert not (directory / "adopt").exists()
        if log.state == installed:
            same_segments(origin, log)
            assert not (directory / "incoming").exists()
        log.close()
        assert source.number == 30
        number += 1
    assert kept > 1
    assert number > kept + 5
    origin.close()


def test_copy_may_start_inside_cancelled_transaction(tmp_path: Path) -> None:
    origin, source = new_log(tmp_path / "origin", segment_bytes=4096)
    position, number = source.position, source.number
    parts = 1
    write(origin, source.fragment(first=True))
    while len(list_segments(origin.directory)) == 1:
        write(origin, source.fragment((700,)))
        parts += 1
    write(origin, CANCEL)
    source.position, source.number = position, number
    write(origin, source.end_of_file(), source.file())
    write(origin, origin.purge_entry(2))
    while len(segment_offers(origin)) == 0:
        write(origin, source.transaction())
    assert parts > 1
    assert origin.first_index > 1
    log = Log.open(tmp_path / "new", segment_bytes=4096)
    staged = copy(origin, tmp_path / "new")
    log.install(staged.first_indexes, staged.state)
    same_segments(origin, log)
    assert log.state == origin.state_at(log.last_index)
    log.close()
    origin.close()


@pytest.mark.fuzz
@examples(10)
@given(st.data())
def test_any_log_can_be_copied_with_any_block_size(data: st.DataObject) -> None:
    with scratch() as directory:
        origin, source = new_log(directory / "origin", segment_bytes=4096)
        for what in data.draw(st.lists(st.sampled_from("ttttttcfnbp"), min_size=20, max_size=60)):
            position, number = source.position, source.number
            match what:
                case "t":
                    write(origin, *(source.transaction((79, 100 + n, 31)) for n in range(5)), term=origin.last_term)
                case "b":
                    write(origin, source.transaction((6000,)), term=origin.last_term)
                case "c":
                    parts = source.fragment(first=True), source.fragment((1500,)), source.fragment()
                    write(origin, *parts, CANCEL, term=origin.last_term)
                    source.position, source.number = position, number
                case "f":
                    write(origin, source.end_of_file(), source.file(), term=origin.last_term)
                case "n":
                    write(origin, NOOP, term=origin.last_term + 1)
                case "p" if source.file_id > 1:
                    file_id = data.draw(st.integers(origin.state.oldest_file, source.file_id))
                    write(origin, origin.purge_entry(file_id), term=origin.last_term)
                case _:
                    pass
        if segment_offers(origin):
            log = Log.open(directory / "new", segment_bytes=4096)
            staged = copy(origin, directory / "new", data.draw(st.sampled_from([100, 999, 4096, 1 << 20])))
            log.install(staged.first_indexes, staged.state)
            same_segments(origin, log)
            assert log.state == origin.state_at(log.last_index)
            while log.last_index < origin.last_index:
                append_bytes(log, origin.entry_bytes(log.last_index + 1, origin.last_index, 5000))
            log.sync()
            log.commit(log.last_index)
            assert log.state == origin.state
            assert read_all(log.directory) == read_all(origin.directory)
            log.close()
        origin.close()
        assert executed(source.number) == str(origin.state.executed)


def test_copy_preserves_segment_mtime(tmp_path: Path) -> None:
    """Retention by age uses each segment's mtime, and a leader on a new disk has only its own copies to go by."""
    origin, _ = peer(tmp_path / "origin")
    for number, offer in enumerate(segment_offers(origin)):
        written = 1_600_000_000 + 86_400 * number
        os.utime(log_path(origin.directory, offer.first_index), (written, written))
    log = Log.open(tmp_path / "new", segment_bytes=4096)
    staged = copy(origin, tmp_path / "new")
    log.install(staged.first_indexes, staged.state)
    copied = [file.modified for file in log.segment_files()]
    # The last segment is opened as the active one, which rewrites it.
    for number, modified in enumerate(copied[:-1]):
        assert abs(modified - (1_600_000_000 + 86_400 * number)) < 3600
    assert len(copied) > 3
    log.close()
    origin.close()
