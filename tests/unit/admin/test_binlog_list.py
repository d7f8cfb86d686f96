"""The GTIDs and times of binlog files, in logs whose source was replaced, reset or renamed; on disk and archived."""

import struct
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st
from support.binlogs.make import UUID, Maker
from unit.archive.buckets import catalog_in, upload_all
from unit.serve.dumps import ServedLog, with_positions
from unit.store.samples import write

from kingbus_node.admin.archived_files import FileStarts
from kingbus_node.admin.binlog_search import BinlogIndex, FileSelection, find
from kingbus_node.archive.timeline import file_start
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.executed import ExecutedSet, executed_set
from kingbus_node.binlog.gtid import GtidSet, format_uuid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.store.entry import Entry, Json, Kind, Meta
from kingbus_node.store.metadata import ImportRecord, Metadata
from kingbus_node.store.reader import LogReader
from kingbus_node.store.state import KEY_PURGED
from kingbus_node.util.errors import CommandRejected

MAKER = Maker()
START = 1_700_000_000
CHANGES = ("rotate", "crash", "promote", "reset", "rename", "unlogged", "gap")
Plan = list[tuple[str, int]]
"""For each file, the change that leads to it and its number of transactions."""


@dataclass
class File:
    """What a file of the log holds."""

    name: str
    numbers: range  # of its transactions
    precedes_gap: bool = False


class History:
    """Writes a log in which one second passes per transaction. `times` has each transaction's time, by number."""

    def __init__(self, served: ServedLog) -> None:
        self.served = served
        self.files: list[File] = []
        self.times: dict[int, int] = {}
        self._mysql = served.flavor is Flavor.MYSQL
        self._now, self._last = START, 0
        self._base, self._number = "binlog", 0
        self._header = executed_set(served.flavor)  # the GTIDs in the source's binlog

    def gtid(self, number: int) -> str:
        return f"{format_uuid(UUID)}:{number}" if self._mysql else f"0-1-{number}"

    def gtids(self, file: File) -> str | None:
        if file.precedes_gap and not self._mysql:
            return None
        if len(file.numbers) < 2:
            return "".join(map(self.gtid, file.numbers))
        return f"{self.gtid(file.numbers[0])}{'-' if self._mysql else '..'}{file.numbers[-1]}"

    def add_file(self, change: str, transactions: int) -> None:
        if self.files and change in ("rotate", "unlogged"):
            self._append([MAKER.event(EventType.ROTATE, bytes(8) + b"next")])
        created, importer = self._now, self.served.importer
        self._number += 1
        if change in ("promote", "reset", "gap") or not self.files:
            self._switch(gap=change == "gap" and bool(self.files))
        if change in ("promote", "reset", "rename"):
            self._header = executed_set(self.served.flavor)
        if change == "promote":  # its file is old, and begins with transactions that the log has
            created = START - 1000 + len(self.files)
        elif change == "rename":
            self._base, self._number = f"other{len(self.files)}", 1
        elif change == "unlogged" and isinstance(self._header, GtidSet):  # SET gtid_purged
            if self._last:
                _add(self._header, 1, self._last)
            self._header.add(b"\xee" * 16, len(self.files) + 1)
        name = f"binlog.{len(self.files) + 1:06}"
        kind = EventType.PREVIOUS_GTIDS if self._mysql else EventType.GTID_LIST
        head = [MAKER.format_description("8.4.2" if self._mysql else "10.11.19-MariaDB")]
        head.append(MAKER.event(kind, self._header.encode()))
        importer.events(name, _stamped(head, created), f"{self._base}.{self._number:06}")
        if change == "promote" and self._last:
            importer.skip(500)
            _add(self._header, 1, self._last)
        self.files.append(File(name, range(self._last + 1, self._last + 1 + transactions)))
        for number in self.files[-1].numbers:
            self._now = self.times[number] = self._now + 1
            begin = [MAKER.gtid(number), MAKER.query(b"BEGIN")] if self._mysql else [MAKER.mariadb_gtid(0, 1, number)]
            self._append([*begin, MAKER.event(EventType.WRITE_ROWS, bytes(900)), MAKER.xid()])
            _add(self._header, number, number)
            self._last = number

    def _switch(self, *, gap: bool) -> None:
        file_id = len(self.files) + 1
        changes: dict[str, Json] = {"source": {"since_file": file_id}}
        if gap:
            missing = executed_set(self.served.flavor)
            for gtids in (missing, self._header):
                _add(gtids, self._last + 1, self._last + 3)
            self._last += 3
            self.files[-1].precedes_gap = True
            gaps = self.served.log.state.metadata.accepted_purged
            changes |= {KEY_PURGED: missing.to_json(), "accepted_purged": {**gaps, str(file_id): missing.to_json()}}
        write(self.served.log, Entry(Kind.STATE, meta=Meta(json=changes)))

    def _append(self, events: list[bytes]) -> None:
        self.served.importer.append_events(_stamped(events, self._now))


def _add(gtids: ExecutedSet, first: int, last: int) -> None:
    if isinstance(gtids, MariadbState):
        gtids.update(0, 1, last)
    else:
        gtids.add_range(UUID, first, last + 1)


def _stamped(events: list[bytes], when: int) -> list[bytes]:
    return with_positions([struct.pack("<I", when) + event[4:] for event in events])


class ArchivedReader(LogReader):
    """A reader that reports every file as archived."""

    @property
    def first_local_index(self) -> int:
        return self.visible_index + 1


@contextmanager
def history(flavor: Flavor, plan: Plan, segment_bytes: int = 1 << 27) -> Iterator[tuple[History, Path]]:
    with tempfile.TemporaryDirectory() as name, ServedLog(Path(name), flavor, segment_bytes=segment_bytes) as served:
        written = History(served)
        for step in plan:
            written.add_file(*step)
        served.log.sync()
        yield written, Path(name)


def assert_listed(index: BinlogIndex, written: History) -> None:
    files = index.list_files()
    assert [(one.name, one.gtids) for one in files] == [(one.name, written.gtids(one)) for one in written.files]
    assert [one.closed for one in files] == [True] * (len(files) - 1) + [False]
    for listed, file in zip(files, written.files, strict=True):
        assert all(listed.first_time <= written.times[number] <= listed.last_time for number in file.numbers)
    times = [when for one in files for when in (one.first_time, one.last_time)]
    assert all(earlier <= later for earlier, later in pairwise(times)), times
    assert index.list_files() == files


@pytest.mark.fuzz
@given(
    flavor=st.sampled_from(Flavor),
    plan=st.lists(st.tuples(st.sampled_from(CHANGES), st.integers(0, 4)), min_size=1, max_size=8),
    segment_bytes=st.sampled_from([4096, 10_000, 1 << 27]),
)
@example(flavor=Flavor.MARIADB, plan=[("rotate", 1), ("promote", 0), ("gap", 1)], segment_bytes=4096)
def test_each_file_is_listed_with_its_own_gtids_and_times(flavor: Flavor, plan: Plan, segment_bytes: int) -> None:
    with history(flavor, plan, segment_bytes) as (written, directory):
        assert_listed(BinlogIndex(written.served.reader), written)
        catalog = catalog_in(directory / "bucket")
        upload_all(directory, catalog)
        with closing(ArchivedReader(directory)) as archived:
            assert_listed(BinlogIndex(archived, FileStarts(lambda index: file_start(catalog, index))), written)


@pytest.mark.parametrize("flavor", Flavor)
def test_listing_follows_a_growing_log(flavor: Flavor) -> None:
    with history(flavor, [], 4096) as (written, _):
        index = BinlogIndex(written.served.reader)
        for number, change in enumerate(CHANGES * 3):
            written.add_file(change, number % 3)
            assert_listed(index, written)


@pytest.mark.parametrize("flavor", Flavor)
def test_listing_replays_no_segment_that_one_source_wrote(flavor: Flavor, monkeypatch: pytest.MonkeyPatch) -> None:
    """A replay can take a second per file. It is needed only where the source changes."""
    with history(flavor, [("rotate", 9), ("promote", 9), *[("rotate", 2)] * 9], 8192) as (written, _):
        reader, replayed = written.served.reader, []
        replay = reader.state_after
        monkeypatch.setattr(reader, "state_after", lambda at, earlier: replayed.append(at + 1) or replay(at, earlier))
        assert_listed(BinlogIndex(reader), written)
        assert sorted(replayed) == [reader.file(1).start_index, reader.file(2).start_index]


@pytest.mark.parametrize("flavor", Flavor)
def test_selected_files_are_listed_as_among_all_files(flavor: Flavor) -> None:
    with history(flavor, [(change, 3) for change in CHANGES], 4096) as (written, _):
        imported = ImportRecord("", f"{format_uuid(UUID)}:99", "", 1000 * written.times[8], None)
        write(written.served.log, Entry(Kind.STATE, meta=Meta(json=Metadata.imports.to([imported]))))

        def listed(**selection):
            return BinlogIndex(written.served.reader).list_files(FileSelection(**selection))

        files = listed()
        assert [at for at, file in enumerate(files) if file.gap] == [2, 6]
        for at, file in enumerate(written.files):
            assert listed(first=file.name, limit=2) == files[at : at + 2]
            assert listed(since=written.times[file.numbers[1]]) == files[max(0, at - 1) :]
            assert listed(gtids=written.gtid(file.numbers[1])) == files[at:]
        assert listed(first="binlog.000099") == listed(limit=0) == []
        assert listed(since=2 * START) == files[-2:]
        with pytest.raises(CommandRejected):
            listed(gtids="all")


@pytest.mark.parametrize("reader_type", [LogReader, ArchivedReader])
def test_search_by_time_ignores_when_a_new_source_created_its_file(reader_type: type[LogReader]) -> None:
    plan = [("rotate", 3), ("promote", 0), ("promote", 2), ("rotate", 2), ("promote", 2)]
    with history(Flavor.MYSQL, plan) as (written, directory), closing(reader_type(directory)) as reader:
        for number, when in written.times.items():
            assert find(reader, when, None).gtid == written.gtid(number)


def test_time_in_a_purged_file_is_refused_although_the_oldest_file_was_created_before() -> None:
    with history(Flavor.MYSQL, [("rotate", 3), ("promote", 2)]) as (written, _):
        log, reader = written.served.log, written.served.reader
        write(log, log.purge_entry(2))
        assert [file.first_time for file in BinlogIndex(reader).list_files()] == [written.times[4]]
        assert find(reader, written.times[4], None).gtid == written.gtid(4)
        with pytest.raises(CommandRejected, match="is before the oldest binlog"):
            find(reader, written.times[2], None)
        with pytest.raises(CommandRejected, match="2106-02-07T06:28:15Z or later"):
            find(reader, 10**17, None)
