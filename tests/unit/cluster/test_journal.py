"""Raft's storage on real files: every rule of `storage.Storage`, and recovery from a kill at any point."""

import errno
import os
import queue
import shutil
import threading
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

import pytest
from unit.store.kills import abandon, finishes_before_kill
from unit.store.samples import CANCEL, NOOP, Source, executed

from kingbus_node.cluster import syncer as syncers
from kingbus_node.cluster.journal import (
    Draft,
    Journal,
    LocalEntry,
)
from kingbus_node.cluster.syncer import Syncer
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.configuration import Member as Membership
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ProtocolError
from kingbus_node.raft.messages import Append, AppendReply, Entry, Kind, decode, encode
from kingbus_node.raft.settings import Settings
from kingbus_node.raft.storage import Identity, Snapshot, Storage
from kingbus_node.store import durable
from kingbus_node.store import entry as store
from kingbus_node.store import log as log_module
from kingbus_node.store.durable import HardState
from kingbus_node.store.errors import CorruptLogError, InvalidEntryError, LogFailedError, PurgedError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.segment import log_path
from kingbus_node.util.crc import crc32

THREE = Configuration(tuple(map(Membership, ["a:1", "b:1", "c:1"])))
FOUR = THREE.with_member(Membership("d:1"))


class Disk:
    """A log, its journal, and a source of entries for it."""

    def __init__(self, directory: Path, *, segment_bytes: int = 1 << 20) -> None:
        self.directory = directory
        self.segment_bytes = segment_bytes
        self.source = Source()
        self.open()

    def open(self) -> None:
        self.log = Log.open(self.directory, segment_bytes=self.segment_bytes)
        self.journal = Journal(self.log, min_free_bytes=1)

    def restart(self, *, kill: bool = False) -> None:
        abandon(self.log) if kill else self.log.close()
        self.open()

    def propose(self, *entries: store.Entry, term: int | None = None) -> Sequence[Entry]:
        term = max(1, self.log.last_term) if term is None else term
        first = self.journal.last_index + 1
        indexed = [Draft(entry).to_entry(index, term) for index, entry in enumerate(entries, first)]
        self.journal.append(indexed)
        return indexed

    def begin(self, transactions: int = 0, term: int = 1) -> None:
        self.propose(self.source.flavor(), self.source.file(), term=term)
        self.propose(*(self.source.transaction() for _ in range(transactions)), term=term)

    def control(self, kind: Kind, body: bytes = b"", term: int = 1) -> Entry:
        entry = self.journal.control_entry(kind, body, self.journal.last_index + 1, term)
        self.journal.append([entry])
        return entry

    def commit(self) -> None:
        self.log.sync()
        self.journal.commit(self.journal.last_index)
        self.log.flush_mark()


@pytest.fixture
def disk(tmp_path: Path) -> Disk:
    return Disk(tmp_path / "one", segment_bytes=4096)


def round_trip(entries: Sequence[Entry], term: int = 99) -> Sequence[Entry]:
    """Return the entries as another node receives them."""
    first = entries[0]
    message = decode(b"".join(bytes(part) for part in encode(Append(term, 0, first.index - 1, 0, 0, tuple(entries)))))
    assert isinstance(message, Append)
    return message.entries


def bytes_of(journal: Journal) -> list[tuple[int, int, Kind, bytes]]:
    """Return every entry, without the header's checksum and the writer's durable index."""
    found, index = [], journal.first_index
    while index <= journal.last_index:
        for entry in journal.read(index, 5000):
            data = b"".join(bytes(part) for part in entry.parts)
            assert len(data) == entry.size
            found.append((entry.index, entry.term, entry.kind, data[8:76] + data[80:]))
            index += 1
    return found


def test_empty_journal_implements_storage(disk: Disk) -> None:
    storage: Storage = disk.journal
    assert (storage.first_index, storage.last_index, storage.commit_floor, storage.writable) == (1, 0, 0, True)
    assert (storage.term_at(0), storage.term_at(1), storage.term_at(-1)) == (0, None, None)
    assert (storage.last_at_most(9, 9), storage.last_at_most(0, 0)) == (0, 0)
    assert (list(storage.configurations()), storage.hard_state()) == ([], HardState())
    assert (storage.snapshot().index, storage.snapshot().term, storage.snapshot().configuration) == (0, 0, None)


def test_terms_stay_correct_through_appends_and_truncations(disk: Disk) -> None:
    rng = Random(7)
    terms, term = [0], 0
    for _ in range(150):
        if rng.random() < 0.2 and len(terms) > 1:
            index = rng.randint(1, len(terms) - 1)
            disk.journal.truncate_from(index)
            del terms[index:]
        else:
            term = max(terms[-1], term) + rng.choice([0, 0, 0, 1, 3])
            count = rng.randint(1, 20)
            disk.propose(*[NOOP] * count, term=term)
            terms += [term] * count
        if rng.random() < 0.1:
            disk.restart(kill=rng.random() < 0.5)
        journal = disk.journal
        assert journal.last_index == len(terms) - 1
        assert journal.term_at(len(terms)) is None
        for index in {rng.randrange(len(terms)) for _ in range(10)} | {0, len(terms) - 1}:
            assert journal.term_at(index) == terms[index]
            wanted = rng.randint(0, terms[-1] + 1)
            best = max(n for n in range(index + 1) if n == 0 or terms[n] <= wanted)
            assert journal.last_at_most(index, wanted) == best
    disk.log.close()


def test_read_respects_the_limit_but_returns_at_least_one_entry(disk: Disk) -> None:
    disk.begin()
    disk.propose(*(disk.source.transaction((79, 400, 31)) for _ in range(40)), disk.source.transaction((9000,)))
    for index in (1, 5, 30, 43):
        for limit in (1, 700, 3000, 1 << 20):
            entries = disk.journal.read(index, limit)
            assert [e.index for e in entries] == list(range(index, index + len(entries)))
            assert len(entries) == 1 or sum(e.size for e in entries) <= limit
    assert sum(e.size for e in disk.journal.read(43, 1)) > 9000
    assert len(bytes_of(disk.journal)) == 43


def test_entries_are_the_same_bytes_on_every_node(disk: Disk, tmp_path: Path) -> None:
    other = Disk(tmp_path / "two", segment_bytes=8192)
    disk.begin(20)
    disk.control(Kind.NOOP, term=2)
    disk.control(Kind.CONFIGURATION, THREE.encode(), term=2)
    disk.propose(disk.source.fragment(first=True), disk.source.fragment(), CANCEL, term=2)
    while other.journal.last_index < disk.journal.last_index:
        other.journal.append(round_trip(disk.journal.read(other.journal.last_index + 1, 1500)))
        other.log.sync()
    assert bytes_of(other.journal) == bytes_of(disk.journal)
    kinds = [kind for _, _, kind, _ in bytes_of(disk.journal)]
    assert kinds == [Kind.DATA] * 22 + [Kind.NOOP, Kind.CONFIGURATION] + [Kind.DATA] * 3
    disk.commit()
    other.commit()
    assert other.log.state == disk.log.state


def test_read_entries_do_not_alias_the_proposers_buffer(disk: Disk) -> None:
    disk.begin()
    made = disk.source.transaction()
    buffer = bytearray(made.payload)
    disk.propose(store.Entry(made.kind, made.flags, made.file_id, made.timestamp, made.start_pos, made.end_pos,
                             made.meta, made.packets, buffer, made.event_count, made.transaction_count))  # fmt: skip
    read = disk.journal.read(3, 1 << 20)
    buffer[:] = bytes(len(buffer))
    assert bytes(read[0].parts[0])[-len(buffer) :] == made.payload


def test_corrupt_or_misplaced_peer_entries_are_refused_atomically(disk: Disk, tmp_path: Path) -> None:
    other = Disk(tmp_path / "two")
    disk.begin(3)
    good = round_trip(disk.journal.read(1, 1 << 20))

    def changed(entry: Entry, at: int = -3, **fields: int) -> Entry:
        data = bytearray(bytes(entry.parts[0]))
        data[at] ^= 1 if not fields else 0
        values = {"index": entry.index, "term": entry.term, "kind": entry.kind, "size": entry.size, **fields}
        return Entry(values["index"], values["term"], Kind(values["kind"]), (bytes(data),), values["size"])

    for bad in (
        changed(good[4]),
        changed(good[4], 20),
        changed(good[4], index=6),
        changed(good[4], term=2),
        changed(good[4], kind=Kind.NOOP),
        Entry(5, 1, Kind.DATA, (b"short",), 5),
    ):
        with pytest.raises(ProtocolError):
            other.journal.append([*good[:4], bad])
        assert other.journal.last_index == 0
    with pytest.raises(ProtocolError, match="expected entry 1, found entry 2"):
        other.journal.append(good[1:])
    bad_members = disk.journal.control_entry(Kind.CONFIGURATION, b"nonsense", 6, 1)
    with pytest.raises(ProtocolError, match="configuration"):
        other.journal.append([*good, *round_trip([bad_members])])
    assert other.journal.last_index == 0
    other.journal.append(good)
    assert bytes_of(other.journal) == bytes_of(disk.journal)


def test_invalid_proposal_raises_and_appends_nothing(disk: Disk) -> None:
    disk.begin()
    with pytest.raises(InvalidEntryError, match="none is open"):
        disk.propose(disk.source.transaction(), disk.source.fragment(last=True))
    assert disk.journal.last_index == 2


def test_truncation_is_durable_and_refuses_committed_entries(disk: Disk) -> None:
    disk.begin(5)
    disk.commit()
    disk.propose(*(disk.source.transaction() for _ in range(60)), term=2)
    disk.log.sync()
    with pytest.raises(StoreError, match="committed"):
        disk.journal.truncate_from(7)
    disk.journal.truncate_from(9)
    disk.restart(kill=True)
    assert (disk.journal.last_index, disk.journal.term_at(8), disk.journal.commit_floor) == (8, 2, 7)
    disk.control(Kind.NOOP, term=3)
    assert [term for _, term, _, _ in bytes_of(disk.journal)] == [1] * 7 + [2, 3]


def test_configurations_survive_restarts_purges_and_truncations(disk: Disk) -> None:
    disk.begin(20)
    disk.control(Kind.CONFIGURATION, THREE.encode())
    disk.propose(*(disk.source.transaction() for _ in range(60)), disk.source.end_of_file(), disk.source.file())
    disk.propose(*(disk.source.transaction() for _ in range(20)))
    disk.commit()
    disk.propose(disk.log.purge_entry(2))
    disk.commit()
    assert disk.journal.first_index == disk.log.state.first_index > 23
    disk.propose(*[NOOP] * 5)
    four = disk.control(Kind.CONFIGURATION, FOUR.encode())
    assert disk.journal.control_body(four) == FOUR.encode()
    disk.log.sync()
    disk.restart(kill=True)
    assert disk.journal.configurations() == [(23, THREE), (four.index, FOUR)]
    disk.journal.truncate_from(four.index)
    disk.restart(kill=True)
    assert disk.journal.configurations() == [(23, THREE)]
    assert disk.journal.snapshot().configuration == THREE
    disk.control(Kind.CONFIGURATION, FOUR.encode(), term=2)
    disk.commit()
    disk.restart()
    assert disk.journal.configurations() == [(four.index, FOUR)]


def test_term_vote_and_identity_are_durable_when_saved(tmp_path: Path) -> None:
    disk = Disk(tmp_path / "one")
    identity = disk.journal.identity()
    assert (identity.admitted, identity.initial_members, identity.cluster) == (False, Configuration(), "")
    assert identity.incarnation != Disk(tmp_path / "two").journal.identity().incarnation
    disk.journal.save_hard_state(HardState(7, "b:1"))
    disk.restart(kill=True)
    assert (disk.journal.hard_state(), disk.journal.identity()) == (HardState(7, "b:1"), identity)
    disk.journal.save_hard_state(HardState(8, None))
    initial_members = Configuration((Membership("a:1", incarnation=identity.incarnation),), expected_voters=3)
    admitted = Identity(identity.incarnation, True, initial_members, "the first cluster")
    disk.journal.save_identity(admitted)
    disk.restart(kill=True)
    assert (disk.journal.hard_state(), disk.journal.identity()) == (HardState(8, None), admitted)
    disk.log.close()
    path = tmp_path / "one" / "identity"
    good = path.read_bytes()
    for at in (0, 12, 20, 24, len(good) - 1):
        path.write_bytes(good[:at] + bytes([good[at] ^ 1]) + good[at + 1 :])
        log = Log.open(tmp_path / "one")
        with pytest.raises(CorruptLogError, match="identity"):
            Journal(log)
        log.close()


def purged(disk: Disk) -> None:
    """Write three source files and purge the first two. A transaction of the second spans two segments."""
    disk.begin(10)
    disk.control(Kind.CONFIGURATION, THREE.encode())
    for number in range(2):
        disk.propose(disk.source.fragment(first=True), *(disk.source.fragment((900,)) for _ in range(9)))
        disk.propose(disk.source.fragment(last=True), *(disk.source.transaction() for _ in range(number)))
        disk.propose(disk.source.end_of_file(), disk.source.file(), disk.source.transaction(), term=2)
    disk.commit()
    disk.propose(disk.log.purge_entry(3), term=2)
    disk.commit()
    disk.propose(*(disk.source.transaction() for _ in range(20)), term=3)
    disk.commit()


def test_follower_resets_its_log_to_a_snapshot(disk: Disk, tmp_path: Path) -> None:
    purged(disk)
    other = Disk(tmp_path / "two", segment_bytes=4096)
    other.begin(40)
    other.log.sync()
    other.journal.commit(12)
    reader = LogReader(other.directory)
    cursor = reader.cursor(5)
    snapshot = disk.journal.snapshot()
    assert (snapshot.index, snapshot.configuration) == (disk.journal.first_index - 1, THREE)
    incarnation = other.journal.identity().incarnation
    other.journal.save_hard_state(HardState(3, "a:1"))
    other.journal.reset(snapshot)
    for _ in range(2):
        journal = other.journal
        assert (journal.first_index, journal.last_index) == (snapshot.index + 1, snapshot.index)
        assert journal.term_at(snapshot.index) == snapshot.term
        assert [c for _, c in journal.configurations()] == [THREE]
        assert journal.snapshot() == snapshot
        assert (journal.hard_state(), journal.identity().incarnation) == (HardState(3, "a:1"), incarnation)
        other.restart(kill=True)
    assert other.journal.commit_floor == snapshot.index
    with pytest.raises(PurgedError):
        cursor.read(1 << 20)
    while other.journal.last_index < disk.journal.last_index:
        other.journal.append(round_trip(disk.journal.read(other.journal.last_index + 1, 3000)))
    other.commit()
    assert bytes_of(other.journal) == bytes_of(disk.journal)
    assert other.log.state == disk.log.state
    for _ in range(2):
        reader = LogReader(other.directory)
        assert list(reader.files()) == list(LogReader(disk.directory).files())
        assert str(reader.purged()) == str(LogReader(disk.directory).purged()) == executed(14)
        other.restart()


@pytest.mark.parametrize("cancelled", [False, True])
def test_snapshot_does_not_purge_archived_segments(tmp_path: Path, cancelled: bool) -> None:
    """Dropped segments are still in the archive. A segment can begin anywhere, even inside a transaction."""
    origin = Disk(tmp_path / "origin", segment_bytes=4096)
    origin.begin(40)
    origin.propose(origin.source.end_of_file(), origin.source.file(), origin.source.fragment(first=True))
    origin.propose(*(origin.source.fragment() for _ in range(40)))
    origin.propose(CANCEL if cancelled else origin.source.fragment(last=True))
    origin.commit()
    inside = []
    for file in origin.log.segment_files()[1:]:
        origin.log.drop_segments_before(file.first_index)
        inside.append(origin.log.state_at(file.first_index - 1).open_index is not None)
        other = Disk(tmp_path / str(file.first_index), segment_bytes=4096)
        other.journal.reset(origin.journal.snapshot())
        other.restart(kill=True)
        while other.journal.last_index < origin.journal.last_index:
            other.journal.append(round_trip(origin.journal.read(other.journal.last_index + 1, 3000)))
        other.commit()
        assert other.log.state == LogReader(other.directory).state() == origin.log.state
    assert set(inside) == {False, True}


def test_reader_continues_after_a_log_reset(disk: Disk, tmp_path: Path) -> None:
    purged(disk)
    other = Disk(tmp_path / "two", segment_bytes=4096)
    reader = LogReader(other.directory)
    assert reader.state().index == 0
    other.journal.reset(disk.journal.snapshot())
    other.journal.append(round_trip(disk.journal.read(other.journal.last_index + 1, 3000)))
    other.commit()
    assert reader.state() == other.log.state
    assert [info.id for info in reader.files()] == [3]


def test_invalid_snapshot_is_refused(disk: Disk, tmp_path: Path) -> None:
    purged(disk)
    good = disk.journal.snapshot()
    other = Disk(tmp_path / "two")
    for bad in (
        Snapshot(good.index, good.term, THREE, b"not JSON"),
        Snapshot(good.index, good.term, THREE, b"{}"),
        Snapshot(good.index + 1, good.term, THREE, good.state),
        Snapshot(good.index, good.term + 1, THREE, good.state),
    ):
        with pytest.raises(ProtocolError):
            other.journal.reset(bad)
    assert (other.journal.first_index, other.journal.last_index) == (1, 0)
    with pytest.raises(ProtocolError, match="is committed"):
        disk.journal.reset(good)


@pytest.mark.parametrize("scenario", ["append", "truncate", "reset", "vote"])
def test_kill_at_any_system_call_loses_no_durable_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, scenario: str
) -> None:
    monkeypatch.setattr(log_module, "SEGMENT_ENTRIES", 6)
    origin = Disk(tmp_path / "origin")
    purged(origin)
    snapshot = origin.journal.snapshot()
    base = Disk(tmp_path / "base")
    base.begin(5)
    base.commit()
    base.propose(*(base.source.transaction() for _ in range(8)), term=2)
    base.log.sync()
    base.journal.save_hard_state(HardState(2, "a:1"))
    before = bytes_of(base.journal)
    base.log.close()

    def run(journal: Journal) -> None:
        if scenario == "append":
            first = journal.last_index + 1
            journal.append([Draft(NOOP).to_entry(index, 3) for index in range(first, first + 15)])
        elif scenario == "truncate":
            journal.truncate_from(9)
        elif scenario == "reset":
            journal.reset(snapshot)
        else:
            journal.save_hard_state(HardState(3, "c:1"))
            journal.save_identity(Identity(5, True))

    killed_at, finished = 0, False
    while not finished:
        directory = tmp_path / str(killed_at)
        shutil.copytree(base.directory, directory)
        log = Log.open(directory)
        journal = Journal(log)
        identity = journal.identity()
        finished = finishes_before_kill(partial(run, journal), killed_at, monkeypatch)
        abandon(log)
        log = Log.open(directory)
        journal = Journal(log)
        was_reset = journal.first_index > 1
        assert was_reset or bytes_of(journal)[:8] == before[:8]
        state = journal.hard_state()
        if scenario == "append":
            assert bytes_of(journal)[: len(before)] == before
        elif scenario == "truncate":
            assert journal.last_index == 8 if finished else 8 <= journal.last_index <= len(before)
        elif scenario == "reset":
            assert was_reset or bytes_of(journal) == before
            assert was_reset or not finished
            if was_reset:
                assert journal.snapshot() == snapshot
                assert journal.last_index == journal.commit_floor == snapshot.index
                journal.append(round_trip(origin.journal.read(snapshot.index + 1, 1 << 20)))
        else:
            assert state in (HardState(2, "a:1"), HardState(3, "c:1"))
            assert journal.identity() in (identity, Identity(5, True))
            assert not finished or (state.term, journal.identity()) == (3, Identity(5, True))
        journal.append([journal.control_entry(Kind.NOOP, b"", journal.last_index + 1, 9)])
        log.close()
        shutil.rmtree(directory)
        killed_at += 1
    assert killed_at > 3


def unexpected(failure: Exception) -> None:
    pytest.fail(f"no failure was expected: {failure}")


def test_sync_is_reported_when_done_and_covers_the_request(disk: Disk) -> None:
    reached: queue.SimpleQueue[int] = queue.SimpleQueue()
    syncer = Syncer(disk.log, lambda: reached.put(disk.log.durable_index), unexpected)
    for count in range(1, 4):
        disk.propose(*[NOOP] * count)
        assert disk.log.durable_index < disk.journal.last_index
        syncer.request()
        assert reached.get(timeout=30) == disk.journal.last_index
    syncer.close()
    assert reached.empty()
    assert len(syncer.seconds) == 3


def test_sync_failure_is_reported(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    def failing(_: int) -> None:
        raise OSError(errno.EIO, "Input/output error")

    failures: queue.SimpleQueue[Exception] = queue.SimpleQueue()
    syncer = Syncer(disk.log, lambda: pytest.fail("it was not done"), failures.put)
    disk.propose(NOOP)
    monkeypatch.setattr(durable, "fdatasync", failing)
    syncer.request()
    failure = failures.get(timeout=30)
    assert isinstance(failure, LogFailedError)
    assert "Input/output error" in str(failure)
    syncer.close()
    assert failures.empty()


def test_sync_is_retried_after_enospc(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    tried = threading.Semaphore(0)
    reached: queue.SimpleQueue[int] = queue.SimpleQueue()
    monkeypatch.setattr(syncers, "_FULL_SECONDS", 0.01)

    def full(_: int) -> None:
        tried.release()
        raise OSError(errno.ENOSPC, "No space left on device")

    syncer = Syncer(disk.log, lambda: reached.put(disk.log.durable_index), unexpected)
    disk.propose(NOOP)
    with monkeypatch.context() as patch:
        patch.setattr(durable, "fdatasync", full)
        syncer.request()
        assert tried.acquire(timeout=30)
    assert reached.get(timeout=30) == 1
    syncer.close()


def test_syncer_closes_while_the_disk_is_full(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    tried = threading.Semaphore(0)

    def full(_: int) -> None:
        tried.release()
        raise OSError(errno.ENOSPC, "No space left on device")

    syncer = Syncer(disk.log, lambda: pytest.fail("it was not done"), unexpected)
    disk.propose(NOOP)
    with monkeypatch.context() as patch:
        patch.setattr(durable, "fdatasync", full)
        syncer.request()
        assert tried.acquire(timeout=30)
        syncer.close()


def test_the_checksum_of_a_body_is_computed_by_the_proposer_only(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    disk.begin()
    draft = Draft(disk.source.transaction((100_000,)))
    computed: list[int] = []

    def counting(data: bytes, value: int = 0) -> int:
        computed.append(len(data))
        return crc32(data, value)

    monkeypatch.setattr(store, "crc32", counting)
    indexed = draft.to_entry(3, 1)
    assert isinstance(indexed, LocalEntry)
    disk.journal.append([indexed])
    assert max(computed) < 4096


class Member:
    """A node of a small cluster: a `Raft` over a real journal, synced only when the test says so."""

    def __init__(self, address: str, directory: Path, segment_bytes: int) -> None:
        self.address = address
        self.disk = Disk(directory, segment_bytes=segment_bytes)
        self.disk.journal.save_identity(Identity(self.disk.journal.identity().incarnation, True, THREE, "one cluster"))
        self.start(0.0)

    def start(self, now: float) -> None:
        self.syncing = True
        self.raft = Raft(self.address, self.disk.journal, Settings(append_bytes=2000), Random(self.address), now)

    def crash(self) -> None:
        """Simulate a power loss: discard everything that was not synced."""
        log = self.disk.log
        kept, newest = log.durable_index, log._segments.newest
        end = log._segments.open(newest).header().data_start
        for located, _ in log._segments.entries(newest, kept):
            end = located.offset + located.header.size
        abandon(log)
        os.truncate(log_path(self.disk.directory, newest), end)


class Cluster:
    """Three members, virtual time, and a network that carries bytes in order."""

    def __init__(self, directory: Path, segment_bytes: int = 1 << 20) -> None:
        self.now = 0.0
        self.members = {a: Member(a, directory / a[0], segment_bytes) for a in THREE.voters}
        self.up = set(self.members)
        self.connect(*self.up)

    def connect(self, *addresses: str) -> None:
        for address in sorted(addresses):
            for other in sorted(self.up - {address}):
                for here, there in ((address, other), (other, address)):
                    if there not in self.members[here].raft.peers:
                        self.members[here].raft.connected(there, self.now)

    def run(self, until: Callable[[], bool]) -> None:
        for _ in range(3000):
            self.now += 0.01
            for address in sorted(self.up):
                member = self.members[address]
                raft = member.raft
                if self.now >= raft.deadline:
                    raft.tick(self.now)
                for peer, message in raft.messages(self.now):
                    if peer in self.up:
                        data = b"".join(bytes(part) for part in encode(message))
                        self.members[peer].raft.step(address, decode(data), self.now)
                if member.syncing and raft.needs_sync:
                    raft.sync_started()
                    member.disk.log.sync()
                    raft.sync_finished(self.now)
                member.disk.journal.commit(raft.readable_index)
            if until():
                return
        raise AssertionError("the cluster did not get there in 30 s of its time")

    def leader(self) -> Member | None:
        leaders = [self.members[a] for a in self.up if self.members[a].raft.is_leader]
        return max(leaders, key=lambda m: m.raft.term, default=None)

    def await_leader(self) -> Member:
        def ready() -> bool:
            leader = self.leader()
            return leader is not None and leader.raft.leadership is not None and leader.raft.leadership.ready

        self.run(ready)
        leader = self.leader()
        assert leader is not None
        return leader

    def crash(self, member: Member) -> None:
        self.up.discard(member.address)
        member.crash()
        for other in sorted(self.up):
            self.members[other].raft.disconnected(member.address, self.now)

    def restart(self, member: Member) -> None:
        member.disk.open()
        member.start(self.now)
        self.up.add(member.address)
        self.connect(member.address)

    def settled(self) -> bool:
        logs = [self.members[a].disk.log for a in self.up]
        return all(log.commit_index == log.last_index == logs[0].last_index for log in logs)


@pytest.mark.parametrize("who", ["leader", "follower"])
def test_three_nodes_over_real_journals_agree_after_a_crash(tmp_path: Path, who: str) -> None:
    cluster = Cluster(tmp_path)
    source = Source()

    def propose(leader: Member, *entries: store.Entry) -> int:
        return leader.raft.propose([Draft(entry) for entry in entries], cluster.now)

    leader = cluster.await_leader()
    assert all(member.disk.journal.identity().admitted for member in cluster.members.values())
    propose(leader, source.flavor(), source.file(), *(source.transaction() for _ in range(60)))
    cluster.run(cluster.settled)
    victim = leader if who == "leader" else next(m for m in cluster.members.values() if m is not leader)
    victim.syncing = False
    last = propose(leader, *(source.transaction((79, 900, 31)) for _ in range(5)))
    if who == "leader":
        # Both followers have synced it, so it is committed although the leader has not synced it.
        cluster.run(lambda: leader.raft.commit_index == last)
        assert leader.raft.readable_index == leader.disk.log.durable_index == last - 5
    else:
        cluster.run(lambda: leader.raft.commit_index == victim.disk.log.last_index == last)
    alone = 0
    if who == "leader":
        for member in cluster.members.values():
            if member is not leader:
                leader.raft.disconnected(member.address, cluster.now)
        alone = propose(leader, Source().flavor(), NOOP)  # reaches no follower
    cluster.crash(victim)
    leader = cluster.await_leader()
    assert leader is not victim
    propose(leader, *(source.transaction() for _ in range(40)))
    cluster.run(cluster.settled)
    cluster.restart(victim)
    assert victim.disk.log.last_index == last - 5 < max(last, alone)
    cluster.run(cluster.settled)
    contents = [bytes_of(member.disk.journal) for member in cluster.members.values()]
    assert contents[0] == contents[1] == contents[2]
    for member in cluster.members.values():
        assert str(member.disk.log.state.executed) == executed(105)
        assert str(LogReader(member.disk.directory).state().executed) == executed(105)
        assert member.disk.log.hard_state.term == leader.raft.term
        member.disk.log.close()


def test_a_conflicting_tail_that_was_durable_is_replaced(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    source = Source()
    leader = cluster.await_leader()
    leader.raft.propose([Draft(source.flavor()), Draft(source.file())], cluster.now)
    cluster.run(cluster.settled)
    for member in cluster.members.values():
        if member is not leader:
            leader.raft.disconnected(member.address, cluster.now)
    leader.raft.propose([Draft(NOOP) for _ in range(200)], cluster.now)
    leader.disk.log.sync()
    cluster.crash(leader)
    new = cluster.await_leader()
    new.raft.propose([Draft(source.transaction())], cluster.now)
    cluster.run(cluster.settled)
    cluster.restart(leader)
    assert leader.disk.log.last_index > 200
    cluster.run(cluster.settled)
    assert bytes_of(leader.disk.journal) == bytes_of(new.disk.journal)
    assert str(leader.disk.log.state.executed) == executed(1)


def with_crashed_follower(directory: Path) -> tuple[Cluster, Member, Member]:
    """Return a cluster, its leader, and a crashed follower."""
    cluster = Cluster(directory, segment_bytes=8192)
    leader = cluster.await_leader()
    crashed = next(m for m in cluster.members.values() if m is not leader)
    cluster.run(cluster.settled)
    cluster.crash(crashed)
    return cluster, leader, crashed


def test_follower_that_needs_purged_entries_gets_a_snapshot(tmp_path: Path) -> None:
    cluster, leader, crashed = with_crashed_follower(tmp_path)
    source = Source()
    leader.raft.propose([Draft(source.flavor()), Draft(source.file())], cluster.now)
    leader.raft.propose([Draft(source.transaction()) for _ in range(60)], cluster.now)
    leader.raft.propose([Draft(source.end_of_file()), Draft(source.file())], cluster.now)
    leader.raft.propose([Draft(source.transaction()) for _ in range(60)], cluster.now)
    cluster.run(cluster.settled)
    leader.raft.propose([Draft(leader.disk.log.purge_entry(2))], cluster.now)
    cluster.run(cluster.settled)
    assert leader.disk.log.first_index > 1
    cluster.restart(crashed)
    cluster.run(cluster.settled)
    assert crashed.raft.configuration == THREE
    # The first configuration comes with the snapshot: a node that joined later would not know it.
    state, members = crashed.disk.log.state, crashed.disk.log.state.members
    assert Configuration.decode(members) == THREE
    assert replace(state, members=b"", members_index=0) == leader.disk.log.state
    assert bytes_of(crashed.disk.journal) == bytes_of(leader.disk.journal)
    assert str(LogReader(crashed.disk.directory).purged()) == executed(60)


@pytest.mark.parametrize("asked", ["entries", "state"])
def test_follower_catches_up_despite_a_concurrent_purge(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, asked: str
) -> None:
    cluster, leader, crashed = with_crashed_follower(tmp_path)
    source = Source()
    leader.raft.propose([Draft(source.flavor())], cluster.now)
    for _ in range(3):
        leader.raft.propose([Draft(source.file())], cluster.now)
        leader.raft.propose([Draft(source.transaction()) for _ in range(60)], cluster.now)
        leader.raft.propose([Draft(source.end_of_file())], cluster.now)
    cluster.run(cluster.settled)
    journal, commit = leader.disk.journal, leader.disk.journal.commit
    if asked == "state":
        leader.raft.propose([Draft(leader.disk.log.purge_entry(2))], cluster.now)
        cluster.run(cluster.settled)
    last = leader.raft.propose([Draft(leader.disk.log.purge_entry(3))], cluster.now)
    monkeypatch.setattr(journal, "commit", lambda _: None)
    cluster.run(lambda: leader.raft.readable_index == last)
    owner, name = (journal, "read") if asked == "entries" else (leader.disk.log, "state_at")
    real = getattr(owner, name)

    def in_between(*arguments: int) -> object:
        """Commit the purge, as the loop's thread would while a proposer's thread is sending."""
        monkeypatch.setattr(owner, name, real)
        monkeypatch.setattr(journal, "commit", commit)
        commit(last)
        assert leader.disk.log.first_index > 100
        return real(*arguments)

    monkeypatch.setattr(owner, name, in_between)
    cluster.restart(crashed)
    cluster.run(cluster.settled)
    assert getattr(owner, name) == real
    assert bytes_of(crashed.disk.journal) == bytes_of(leader.disk.journal)


def prioritized(cluster: Cluster, priorities: Mapping[str, int]) -> Member:
    """Commit the priorities on all nodes, and return the leader."""
    leader = cluster.await_leader()
    wanted = leader.raft.configuration
    for address, priority in priorities.items():
        wanted = wanted.with_member(Membership(address, priority=priority))
    leader.raft.propose_configuration(wanted, cluster.now)
    cluster.run(cluster.settled)
    return leader


def test_leadership_does_not_move_to_a_node_with_a_full_disk(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    preferred = next(m for m in cluster.members.values() if m is not cluster.await_leader())
    leader = prioritized(cluster, {preferred.address: 5})
    preferred.disk.journal.copying = True  # as if its disk were full
    preferred.raft.suspend("its disk is full", cluster.now)
    with pytest.raises(AssertionError, match="did not get there"):
        cluster.run(lambda: leader.raft.leadership is None or leader.raft.leadership.transfer_target is not None)
    preferred.disk.journal.copying = False
    preferred.raft.suspend(None, cluster.now)
    cluster.run(lambda: preferred.raft.is_leader)


def test_transfer_prefers_a_voter_to_a_witness_that_synced_first(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    witness, voter = (m for m in cluster.members.values() if m is not cluster.await_leader())
    leader = prioritized(cluster, {witness.address: -1})
    voter.syncing = False
    source = Source()
    last = leader.raft.propose([Draft(source.flavor()), Draft(source.file())], cluster.now)
    cluster.run(lambda: leader.raft.commit_index == voter.disk.log.last_index == last)
    assert leader.raft.transfer(None, cluster.now) == voter.address
    voter.syncing = True
    cluster.run(lambda: voter.raft.is_leader)
    # The witness is chosen if no other voter is up.
    cluster.crash(leader)
    cluster.run(lambda: voter.raft.leadership is not None and voter.raft.leadership.ready)
    assert voter.raft.transfer(None, cluster.now) == witness.address


def test_commit_notice_gets_no_reply_but_a_heartbeat_does(tmp_path: Path) -> None:
    cluster = Cluster(tmp_path)
    leader = cluster.await_leader().raft
    follower = next(m.raft for m in cluster.members.values() if not m.raft.is_leader)
    cluster.run(lambda: follower.durable_index == leader.storage.last_index)
    follower.messages(cluster.now)
    news = Append(leader.term, 0, 0, 0, leader.storage.last_index)
    follower.step(leader.address, news, cluster.now)
    assert follower.commit_index == leader.storage.last_index
    assert follower.messages(cluster.now) == []
    follower.step(leader.address, news._replace(clock=7), cluster.now)
    ((peer, answer),) = follower.messages(cluster.now)
    assert peer == leader.address
    assert isinstance(answer, AppendReply)
