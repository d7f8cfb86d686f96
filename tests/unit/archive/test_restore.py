"""For any log and target, point-in-time recovery stops where a linear scan of the transactions would."""

from __future__ import annotations

import shutil
import struct
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from unit.store.samples import CANCEL, NOOP, examples, write

from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.catalog import Parcels, Part
from kingbus_node.archive.format import About, Keys
from kingbus_node.archive.uploader import Moments, Writer
from kingbus_node.archive.verify import Check, when
from kingbus_node.binlog.build import make_event, packetize
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.scan import Events
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.config import ArchiveSettings
from kingbus_node.restore.select_archive import parcels_of
from kingbus_node.restore.server import Restore
from kingbus_node.restore.target import Finder, RestoreError, Until
from kingbus_node.source.settings import accepted_missing
from kingbus_node.store.entry import WHOLE, Entry, Flag, Kind, Meta, SourceFile
from kingbus_node.store.log import Log
from kingbus_node.store.watermark import Watermark

WHO = uuid.UUID("3091a0af-e696-11f1-9062-02fc00000001")
BEGIN = 1_790_000_000_000_000
MINUTE = 60_000_000


@dataclass
class Source:
    """A builder of entries from real events. It records each transaction's GTID and time, in log order."""

    flavor: Flavor
    begin: int = BEGIN
    file_id: int = 0
    position: int = 4
    told: list[tuple[str, int]] = field(default_factory=list)
    tracker: TransactionTracker = field(init=False)

    def __post_init__(self) -> None:
        self.tracker = TransactionTracker(self.flavor)

    @property
    def now(self) -> int:
        return self.begin + len(self.told) * MINUTE

    def event(self, kind: EventType, body: bytes) -> bytes:
        size = 19 + len(body) + 4
        self.position += size
        made = make_event(
            kind, body, server_id=1, checksum=True, timestamp=self.now // 1_000_000, log_pos=self.position, flags=0
        )
        return bytes(made)

    def entry(self, events: list[bytes], flags: int, start: int, file: SourceFile | None = None) -> Entry:
        payload, packets = bytearray(), []
        for event in events:
            packets.append(len(payload))
            payload += packetize(event)
        table = np.array(packets, np.uint32)
        found = self.tracker.feed(bytes(payload), Events.gather(bytes(payload), table))
        meta = Meta(found.delta(0, len(found)) if len(found) else b"", file)
        stamp = self.now // 1_000_000
        return Entry(Kind.DATA, flags, self.file_id, stamp, start, self.position, meta, table, bytes(payload),
                     len(events), len(found))  # fmt: skip

    def file(self) -> Entry:
        self.file_id, self.position = self.file_id + 1, 4
        version = b"10.11.18-MariaDB" if self.flavor is Flavor.MARIADB else b"9.7.4"
        body = struct.pack("<H50sIB", 4, version, self.now // 1_000_000, 19) + bytes(42) + b"\1"
        name = f"binlog.{self.file_id:06}"
        return self.entry([self.event(EventType.FORMAT_DESCRIPTION, body)], WHOLE | Flag.FILE_START, 4,
                          SourceFile(name, name))  # fmt: skip

    def transaction(self) -> list[bytes]:
        number, at = len(self.told) + 1, self.now
        query = struct.pack("<IIBHH", 1, 0, 0, 0, 0) + b"\0"
        if self.flavor is Flavor.MARIADB:
            begin = self.event(EventType.MARIADB_GTID, struct.pack("<QIB", number, 0, 0) + bytes(6))
            events = [begin, self.event(EventType.QUERY, query + b"INSERT x")]
            self.told.append((f"0-1-{number}", at))
        else:
            gtid = struct.pack("<B16sqBqq", 1, WHO.bytes, number, 2, 0, 1) + at.to_bytes(7, "little") + b"\x50"
            events = [self.event(EventType.GTID, gtid), self.event(EventType.QUERY, query + b"BEGIN")]
            self.told.append((f"{WHO}:{number}", at))
        return [*events, self.event(EventType.XID, struct.pack("<Q", number))]

    def batch(self, count: int) -> Entry:
        start = self.position
        return self.entry([event for _ in range(count) for event in self.transaction()], WHOLE, start)

    def long(self, *, cancelled: bool) -> Iterator[Entry]:
        """Build a transaction of two entries, which may be left unfinished."""
        start, told = self.position, list(self.told)
        first, query, end = self.transaction()
        middle = start + len(first) + len(query)
        behind, self.position = self.position, middle
        yield self.entry([first, query], Flag.FIRST, start)
        if cancelled:
            self.tracker.reset()
            self.position, self.told = start, told
            yield CANCEL
        else:
            self.position = behind
            yield self.entry([end], Flag.LAST, middle)


class _Known(Moments):
    """The arrival times of a test's transactions."""

    def __init__(self, watermark: Watermark, noted: list[tuple[int, int]]) -> None:
        super().__init__(watermark)
        self._noted.clear()
        self._noted.extend(noted)


@contextmanager
def archived(flavor: Flavor, plan: list[str]) -> Iterator[tuple[ArchiveSettings, Source, Path]]:
    folder = Path(tempfile.mkdtemp())
    (folder / "bucket").mkdir()
    log, source = Log.open(folder / "log"), Source(flavor)
    parcels = Parcels(Bucket(settings := ArchiveSettings(url=f"file://{folder}/bucket")), Keys(), [Part("a", 1)])
    noted: list[tuple[int, int]] = []
    write(log, Entry(Kind.STATE, meta=Meta(json={"flavor": flavor.value})), source.file())
    watermark = Watermark.open(folder / "log")

    def put(*entries: Entry) -> None:
        at = source.now - MINUTE  # of the last transaction
        noted.append((write(log, *entries), at // 1000))

    for what in plan:
        match what:
            case "one":
                put(source.batch(1))
            case "three":
                for _ in range(3 if flavor is Flavor.MARIADB else 0):  # MariaDB's commit times are per entry
                    put(source.batch(1))
                if flavor is Flavor.MYSQL:
                    put(source.batch(3))
            case "long":
                put(*source.long(cancelled=False))
            case "slow":
                first, last = source.long(cancelled=False)
                noted.append((write(log, first), (source.now - 2 * MINUTE) // 1000))
                put(last)
            case "cancelled":
                put(*source.long(cancelled=True))
            case "file":
                write(log, source.file())
            case "unnoted" | "slow clock":
                index, at = noted.pop()
                noted.append((index, 0 if what == "unnoted" else at - 86_400_000))
            case "late":  # the cluster was a day behind its source
                index, at = noted.pop()
                noted.append((index, at + 86_400_000))
            case "anew":  # from the first transaction on
                anew = Meta(json={"anew": source.file_id + 1, "purged": expected(source, 1)})
                noted.append((write(log, Entry(Kind.STATE, meta=anew), source.file()), source.now // 1000))
                source.begin += len(source.told) * MINUTE
                del source.told[1:]
            case "gap":  # accepted long after what follows it was committed
                gap = f"{uuid.UUID(int=1)}:1"
                accepted = Meta(json={"accepted_purged": {str(source.file_id + 1): gap}})
                noted.append((write(log, Entry(Kind.STATE, meta=accepted), source.file()), source.now // 1000 + 10**7))
            case "errant":  # another source, which has an old transaction of its own
                write(log, Entry(Kind.STATE, meta=Meta(json={"source": {"since_file": source.file_id + 1}})))
                file, begin, at = source.file(), source.begin, source.now
                source.begin -= 1000 * MINUTE
                noted.append((write(log, file, source.batch(1)), at // 1000))
                source.begin = begin
            case "force":
                forced = Meta(json={"source": {}, "source_settings": {"accept_missing": source.told[-1][0]}})
                noted.append((write(log, Entry(Kind.STATE, meta=forced), source.file()), source.now // 1000 - 20_000))
            case "quiet":
                write(log, NOOP)
            case "elected":  # long after the last transaction
                noted.append((write(log, NOOP), source.now // 1000 + 10**7))
            case "store":
                writer = Writer(folder / "log", watermark, parcels, _Known(watermark, noted), 0)
                while writer.step():
                    pass
    writer = Writer(folder / "log", watermark, parcels, _Known(watermark, noted), 0)
    while writer.step():
        pass
    log.close()
    try:
        yield settings, source, folder
    finally:
        shutil.rmtree(folder)


def served(settings: ArchiveSettings, folder: Path, until: Until) -> str:
    """Return the transactions that a restored server ends up with."""
    found = Restore(parcels_of(settings), folder / "restore", 1 << 30, until)
    try:
        return str(found.state.executed)
    finally:
        found.close()


def expected(source: Source, count: int) -> str:
    if source.flavor is Flavor.MARIADB:
        return f"0-1-{count}" if count else ""
    return f"{WHO}:1-{count}" if count > 1 else f"{WHO}:1" * count


@pytest.mark.fuzz
@examples(5)
@given(
    st.sampled_from(Flavor),
    st.lists(
        st.sampled_from(["one", "slow", "three", "long", "cancelled", "file", "quiet", "store", "store"]), max_size=14
    ),
    st.data(),
)
def test_a_restore_ends_where_a_plain_look_says(flavor: Flavor, plan: list[str], data: st.DataObject) -> None:
    with archived(flavor, ["one", *plan]) as (settings, source, folder):
        number = data.draw(st.integers(1, len(source.told)))
        gtid, at = source.told[number - 1]
        assert served(settings, folder, Until(gtid=gtid)) == expected(source, number)
        assert served(settings, folder, Until(gtid=gtid, before=True)) == expected(source, number - 1)
        assert served(settings, folder, Until(moment=at + MINUTE // 2)) == expected(source, number)
        assert served(settings, folder, Until()) == expected(source, len(source.told))


@pytest.mark.parametrize("flavor", Flavor)
def test_an_end_that_is_nowhere_is_refused(flavor: Flavor) -> None:
    with archived(flavor, ["one", "store", "three"]) as (settings, _, folder):
        unknown = "0-2-2" if flavor is Flavor.MARIADB else f"{WHO}:99"
        for before in (True, False):
            with pytest.raises(RestoreError, match="no transaction"):
                served(settings, folder, Until(gtid=unknown, before=before))


def test_what_the_oldest_objects_held_is_not_needed() -> None:
    with archived(Flavor.MYSQL, ["one", "store", "file", "one", "store", "file", "one", "store", "one"]) as (
        settings,
        source,
        folder,
    ):
        oldest = min((folder / "bucket" / "a").iterdir())
        oldest.unlink()
        assert served(settings, folder, Until(gtid=source.told[2][0])) == expected(source, 3)


def test_a_long_transaction_of_a_mariadb_counts_from_its_end() -> None:
    with archived(Flavor.MARIADB, ["one", "slow"]) as (settings, _, folder):
        assert served(settings, folder, Until(moment=BEGIN + MINUTE // 2)) == "0-1-1"


@pytest.mark.parametrize("flavor", Flavor)
def test_a_moment_before_the_archive_is_refused(flavor: Flavor) -> None:
    with (
        archived(flavor, ["one"]) as (settings, _, folder),
        pytest.raises(RestoreError, match="begins after that time"),
    ):
        served(settings, folder, Until(moment=BEGIN - 1))


@pytest.mark.parametrize("left", [None, 0, 10, -10], ids=["missing", "empty", "head", "entries"])
@pytest.mark.parametrize("flavor", Flavor)
def test_only_an_end_in_what_is_lost_is_refused(flavor: Flavor, left: int | None) -> None:
    with archived(flavor, ["one", "store", *["file", "one", "store"] * 4]) as (settings, source, folder):
        third = sorted((folder / "bucket" / "a").iterdir())[2]
        if left is None:
            third.unlink()
        else:
            third.write_bytes(third.read_bytes()[:left])
        gtid, at = source.told[2]
        for until in (Until(gtid=gtid), Until(moment=at), Until(moment=at - 1)):
            with pytest.raises(RestoreError, match="lists the gaps"):
                served(settings, folder, until)
        assert served(settings, folder, Until(gtid=source.told[1][0])) == expected(source, 2)
        for number in (1, 4, 5):
            assert served(settings, folder, Until(moment=source.told[number - 1][1])) == expected(source, number)
        before, problem, missing, behind = Check().run(parcels_of(settings))
        assert f"up to {expected(source, 2)} (2026-" in before
        assert problem.startswith("Problem")
        assert gtid in missing
        assert f"a backup with {expected(source, 3)} " in behind
        assert f"up to {expected(source, 5)} " in behind


@pytest.mark.parametrize("flavor", Flavor)
def test_whole_objects_are_read_near_the_end_alone(flavor: Flavor, monkeypatch: pytest.MonkeyPatch) -> None:
    with archived(flavor, ["one", "store"] * 40) as (settings, source, _):
        parcels = parcels_of(settings)
        entries, read = parcels.entries, []

        def noted(index: int) -> tuple[About, bytes] | None:
            read.append(index)
            return entries(index)

        monkeypatch.setattr(parcels, "entries", noted)
        gtid, at = source.told[8]
        for until in (Until(gtid=gtid), Until(moment=at)):
            assert Finder(parcels, flavor, 42).find(until) == (12, None)
        assert set(read) <= {10, 11, 12, 13}


@pytest.mark.parametrize(("flavor", "doubt"), [(Flavor.MARIADB, "unnoted"), (Flavor.MYSQL, "slow clock")])
def test_no_end_is_guessed(flavor: Flavor, doubt: str) -> None:
    with archived(flavor, [*["one", "store"] * 3, "one", doubt, *["store", "one"] * 3]) as (settings, source, folder):
        with pytest.raises(RestoreError, match=f"cannot tell whether {source.told[3][0]} was committed by that time"):
            served(settings, folder, Until(moment=source.told[3][1] - 1))
        for number in (1, 2, 5, 7):
            assert served(settings, folder, Until(moment=source.told[number - 1][1])) == expected(source, number)


@pytest.mark.parametrize("apart", [[], ["store"]])
@pytest.mark.parametrize("flavor", Flavor)
def test_two_histories_are_not_mixed(flavor: Flavor, apart: list[str]) -> None:
    with archived(flavor, [*["one", *apart] * 5, "anew", *[*apart, "one"] * 2]) as (settings, source, folder):
        assert served(settings, folder, Until(moment=BEGIN + 4 * MINUTE + 1)) == expected(source, 5)
        assert served(settings, folder, Until(moment=source.told[1][1])) == expected(source, 2)
        assert served(settings, folder, Until(gtid=source.told[0][0][:-1] + "4")) == expected(source, 4)
        with pytest.raises(RestoreError, match="used more than once"):
            served(settings, folder, Until(gtid=source.told[2][0]))
        assert [line.split()[0] for line in Check().run(parcels_of(settings))] == ["Can", "Break:", "Can"]


def test_an_archive_without_the_beginning_of_its_binlog_has_a_problem() -> None:
    with archived(Flavor.MYSQL, ["one", "store"] * 3) as (settings, _, folder):
        min((folder / "bucket" / "a").iterdir()).unlink()
        check = Check()
        assert "FLUSH BINARY LOGS" in "".join(check.run(parcels_of(settings)))
        assert check.problems == 1


def test_a_moment_in_an_accepted_gap_is_refused_and_one_in_the_backlog_behind_it_is_found() -> None:
    with archived(Flavor.MYSQL, ["three", "gap", "three"]) as (settings, source, folder):
        assert served(settings, folder, Until(moment=source.told[4][1])) == expected(source, 5)
        with pytest.raises(RestoreError, match="transactions that the new source had purged"):
            served(settings, folder, Until(moment=source.told[3][1] - 1))


@pytest.mark.parametrize("count", range(2, 7))
def test_an_old_transaction_of_the_next_source_moves_no_end(count: int) -> None:
    with archived(Flavor.MYSQL, [*["one", "store"] * count, "errant", "store", "one"]) as (settings, source, folder):
        for number in range(1, count):
            assert served(settings, folder, Until(moment=source.told[number - 1][1])) == expected(source, number)
        assert served(settings, folder, Until(moment=source.told[-1][1])) == expected(source, count + 2)


@pytest.mark.parametrize("flavor", Flavor)
@pytest.mark.parametrize("behind", [[], ["one"]])
def test_before_a_switch_by_force_nothing_is_given_up(flavor: Flavor, behind: list[str]) -> None:
    with archived(flavor, ["one", "one", "force", *behind]) as (settings, source, folder):
        lost, at = source.told[1]
        for moment, given_up in ((at + MINUTE // 2, ""), (at + 10 * MINUTE, lost)):
            with closing(Restore(parcels_of(settings), folder / "restore", 1 << 30, Until(moment=moment))) as found:
                assert accepted_missing(found.state.facts) == given_up


@pytest.mark.parametrize("flavor", Flavor)
@pytest.mark.parametrize("apart", [[], ["store"]])
def test_verify_shows_a_break_at_a_forced_switch(flavor: Flavor, apart: list[str]) -> None:
    with archived(flavor, ["one", "one", *apart, "force", *apart, "one"]) as (settings, source, _):
        check = Check()
        before, switch, after = check.run(parcels_of(settings))
        assert f"any backup, up to {expected(source, 2)} (" in before
        assert switch.startswith("Break: at 2026-")
        assert f"a forced source switch gave up {source.told[1][0]}," in switch
        assert f"a backup with {expected(source, 2)} (" in after
        assert check.problems == 0


@pytest.mark.parametrize("came", [[], ["late"]])
def test_the_archive_reaches_no_further_for_a_cluster_that_was_behind(came: list[str]) -> None:
    with archived(Flavor.MYSQL, ["one", *came]) as (settings, source, folder):
        with closing(Restore(parcels_of(settings), folder / "restore", 1 << 30, Until())) as found:
            told = found.reaches()
        written = source.now // 1000  # the events of a batch have the time at which the next one begins
        assert told.startswith(when(written if came else source.told[-1][1] // 1000))


@pytest.mark.parametrize("apart", [[], ["store"]])
def test_a_range_ends_when_its_last_binlog_came_and_not_with_a_later_election(apart: list[str]) -> None:
    with archived(Flavor.MARIADB, ["one", *apart, "elected"]) as (settings, source, _):
        (told,) = Check().run(parcels_of(settings))
        assert told.endswith(f"up to 0-1-1 ({when(source.told[0][1] // 1000)})")
