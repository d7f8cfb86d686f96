"""Runs the real reader without threads, sockets or disks, from an `SourceModel` into an in-memory log.

`resume`, `framing`, `batch` and `dump` are real; only the socket and Raft are fakes. `MemoryLog` applies each entry
to a real `LogState`, which rejects invalid sequences.
"""

import zlib
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager

import pytest
from unit.source.source_model import SourceModel, stream

from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster.leader_term import CommitListener
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.errors import Disconnected, DumpError, ServerError
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo
from kingbus_node.source.dump import IngestDump, OpenedDump
from kingbus_node.source.errors import PositionGone
from kingbus_node.source.live import LiveIngest
from kingbus_node.source.metadata_changes import metadata_changes
from kingbus_node.source.reader import SourceReader
from kingbus_node.source.resume import DumpPlan, make_plan
from kingbus_node.source.settings import Switch
from kingbus_node.store.entry import HEADER_SIZE, OFFSET_MASK, Entry, Flag, Kind, encode
from kingbus_node.store.state import LogState

FLAVORS = pytest.mark.parametrize("flavor", list(Flavor), ids=str)
SEMI_SYNC = pytest.mark.parametrize("semi_sync", [False, True], ids=["plain", "semi-sync"])

CONTINUATION = 0x80000000


class MemoryLog:
    """An in-memory log that commits at once or, if `held_back` is set, on `release`."""

    def __init__(self) -> None:
        self.entries: list[Entry] = []
        self.folded = LogState()
        self.listener: CommitListener = lambda _index: None
        self.held_back = False
        self.commit_index = 0
        self.refusal: ConsensusError | None = None

    # The part of store.log.Log that the reader uses
    @property
    def state(self) -> LogState:
        return self.folded.copy()

    @property
    def first_index(self) -> int:
        return 1

    def read(self, index: int) -> Entry:
        return self.entries[index - 1]

    def state_at(self, index: int) -> LogState:
        state = LogState()
        for number, entry in enumerate(self.entries[:index], start=1):
            state.apply(encode(entry, number, 1, 0)[0], entry.meta)
        return state

    # source.proposal_queue.Proposer
    def propose(self, entries: Sequence[Entry]) -> int:
        if self.refusal is not None:
            raise self.refusal
        for entry in entries:
            index = len(self.entries) + 1
            header, before = encode(entry, index, 1, 0)
            assert header.body_crc == zlib.crc32(entry.payload, zlib.crc32(before[HEADER_SIZE:]))
            self.folded.apply(header, entry.meta)
            self.entries.append(entry)
        if not self.held_back:
            self.release()
        return len(self.entries)

    def release(self) -> None:
        """Commit everything."""
        self.commit_index = len(self.entries)
        self.listener(self.commit_index)

    @property
    def last_index(self) -> int:
        return len(self.entries)

    def wait_committed(self, index: int, deadline: float) -> bool:
        del index, deadline
        return True

    def check_free_space(self) -> None:
        return

    def add_commit_listener(self, listener: CommitListener) -> None:
        self.listener = listener

    # For assertions
    def live(self) -> Iterator[Entry]:
        """Return the DATA entries that were not cancelled."""
        opened: list[Entry] = []
        for entry in self.entries:
            if entry.kind == Kind.CANCEL:
                opened = []
            if entry.kind != Kind.DATA:
                continue
            opened.append(entry)
            if entry.flags & Flag.LAST:
                yield from opened
                opened = []

    def files(self) -> dict[str, bytes]:
        """Return the bytes of each file, without the magic number, by its served name."""
        out: dict[str, bytearray] = {}
        name = ""
        for entry in self.live():
            if entry.meta.file is not None:
                name = entry.meta.file.name
                assert name not in out
                out[name] = bytearray()
            out[name] += events_of(entry)
        return {name: bytes(data) for name, data in out.items()}


def events_of(entry: Entry) -> bytes:
    """The payload without packet headers and status bytes."""
    out = bytearray()
    ends = [*(packet & OFFSET_MASK for packet in entry.packets.tolist()[1:]), len(entry.payload)]
    for packet, end in zip(entry.packets.tolist(), ends, strict=True):
        at = packet & OFFSET_MASK
        assert entry.payload[at + 3] == 0
        out += bytes(entry.payload[at + (4 if packet >= CONTINUATION else 5) : end])
    return bytes(out)


class FakeSocket:
    """A fake socket that delivers the given bytes in portions, and then disconnects."""

    def __init__(self, data: bytes, chunks: Iterator[int], end: ServerError | None = None) -> None:
        self.data = memoryview(data)
        self.chunks = chunks
        self.end = end
        self.sent: list[bytes] = []
        self.pause = False
        self.backlog = b""

    def receive_into(self, buffer: memoryview) -> int:
        if self.pause:
            self.pause = False
            return 0
        if not self.data:
            raise self.end or Disconnected("the script is over")
        count = min(len(buffer), len(self.data), next(self.chunks))
        buffer[:count] = self.data[:count]
        self.data = self.data[count:]
        self.pause = True
        return count

    def has_data(self, timeout: float) -> bool:
        del timeout
        return bool(self.data)

    def wait(self, timeout: float) -> bool:
        del timeout
        return True

    def send_nowait(self, data: bytes) -> None:
        self.sent.append(data)

    def has_next_record(self) -> bool:
        return True

    def drain(self) -> None:
        pass

    def close(self) -> None:
        pass


def max_chunks() -> Iterator[int]:
    """Deliver portions of the maximum size."""
    while True:
        yield 1 << 30


class Harness:
    """A reader with its log. `entry_bytes`: as for `SourceReader`. `live`: the reader may use the live path."""

    def __init__(self, *, start: str = "earliest", entry_bytes: int = 1 << 20, live: bool = False) -> None:
        self.log = MemoryLog()
        settings = SourceSettings.model_validate({"endpoints": ["127.0.0.1:1"], "user": "repl", "start": start})
        replica = ReplicaIdentity(100, "77777777-e697-11f1-8268-02fc00000001")
        lend = self._drive if live else None
        self.live_entries = 0
        self.reader = SourceReader(settings, self.log, self.log, replica, entry_bytes=entry_bytes, lend=lend)
        self.log.add_commit_listener(self.reader.committed)
        self.start = start
        self.switch: Switch | None = None
        self.gone: tuple[str, int] | None = None
        self.acks: list[bytes] = []
        self.commands: list[bytes] = []

    @contextmanager
    def _drive(self, feed: LiveIngest) -> Iterator[None]:
        """Play the Raft loop in the reader's own thread, until the feed asks to be dropped."""

        def offer(entry: Entry) -> int:
            self.live_entries += 1
            return self.log.propose([entry])

        while feed.pull(offer) and feed.committed(self.log.commit_index):
            pass
        feed.dropped()
        yield

    def session(
        self,
        origin: SourceModel,
        *,
        cut: int | None = None,
        chunks: Iterator[int] | None = None,
        semi_sync: bool = False,
        wanted: Sequence[bytes] = (),
        corrupt: Callable[[bytes], bytes] | None = None,
    ) -> ServerError:
        """Run one connection, cut after `cut` bytes if given, and return the error that ended it.

        `corrupt` modifies the dump in transit. Like the reader, this retries if the source no longer has the file.
        """
        corrupt = corrupt or (lambda data: data if cut is None else data[:cut])
        error = self._session(origin, corrupt, chunks or max_chunks(), semi_sync, wanted)
        if isinstance(error, PositionGone):
            self.gone = (origin.info().identity, self.log.state.file_id)
            error = self._session(origin, corrupt, chunks or max_chunks(), semi_sync, wanted)
        return error

    def _session(
        self,
        origin: SourceModel,
        corrupt: Callable[[bytes], bytes],
        chunks: Iterator[int],
        semi_sync: bool,
        wanted: Sequence[bytes],
    ) -> ServerError:
        try:
            self.reader._commit_pending()
            info = origin.info(semi_sync=semi_sync)
            plan = self._plan(origin, info)
            self.commands.append(plan.command)
            events: list[bytes] = []
            end: ServerError | None = None
            try:
                events.extend(origin.dump(plan.command, plan.connect_state))
            except DumpError as error:
                end = error
            data = stream(events, semi_sync=semi_sync, wanted=wanted)
            corrupted = corrupt(data)
            link = FakeSocket(corrupted, chunks, end if len(corrupted) == len(data) else None)
            try:
                changes = metadata_changes(self.log.state, info, plan, self._pending_switch())
                IngestDump(self.reader._context, OpenedDump(link, info, plan, changes)).run()  # type: ignore[arg-type]
            finally:
                self.acks += link.sent
        except ServerError as error:
            return error

    def _pending_switch(self) -> Switch | None:
        return None if self.switch is None or self.switch.is_committed(self.log.state.metadata) else self.switch

    def _plan(self, origin: SourceModel, info: SourceInfo) -> DumpPlan:
        gone = self.gone == (info.identity, self.log.state.file_id)
        return make_plan(
            self.log,
            info,
            100,
            self.start,
            file_is_gone=gone,
            gtid_position=origin.gtid_position,
            switch=self._pending_switch(),
        )

    def length(self, origin: SourceModel) -> int:
        """Return the size in bytes of the next session's dump."""
        plan = self._plan(origin, origin.info())
        return len(stream(list(origin.dump(plan.command, plan.connect_state))))


def assert_holds(harness: Harness, origin: SourceModel) -> None:
    """Assert that the log holds the origin's files, byte for byte, and its GTIDs."""
    assert harness.log.files() == {file.name: file.bytes for file in origin.files}
    assert str(harness.log.state.executed) == str(origin.executed)
