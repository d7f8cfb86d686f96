"""A simulated disk: a power failure loses unsynced writes, and the last write may be torn.

It implements ``Storage`` for the Raft core. It numbers its writes to track durability independently, because the core's
own tracking is under test.
"""

import random
import zlib
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.messages import Entry, Kind
from kingbus_node.raft.storage import Identity, Snapshot
from kingbus_node.store.durable import HardState


class DiskWatcher(Protocol):
    """A listener that checks every change to a disk."""

    def appended(self, disk: Disk, entry: Entry) -> None: ...
    def removed(self, disk: Disk, entry: Entry) -> None: ...
    def replaced(self, disk: Disk, snapshot: Snapshot) -> None: ...


@dataclass(frozen=True, slots=True)
class Text:
    """A simulated proposal: a few unique bytes."""

    data: bytes

    def to_entry(self, index: int, term: int) -> Entry:
        """Implement ``Proposal``."""
        return Entry(index, term, Kind.DATA, (self.data,), len(self.data))


def bytes_of(entry: Entry) -> bytes:
    """Return the entry's bytes in one piece."""
    return b"".join(bytes(part) for part in entry.parts)


def fold(state: int, entry: Entry) -> int:
    """Add an entry to the simulated state machine, which is a checksum over all entries so far."""
    return zlib.crc32(b"%d %d %d " % (entry.index, entry.term, entry.kind) + bytes_of(entry), state)


@dataclass(frozen=True, slots=True)
class Image:
    """The contents of a disk at one time: a backup, or the disk itself after its removal."""

    entries: tuple[tuple[int, Entry], ...]
    base: Snapshot
    durable_writes: int
    hard_state: HardState
    identity: Identity
    recorded_commit: int

    @property
    def last_index(self) -> int:
        return self.base.index + len(self.entries)

    @property
    def configuration(self) -> Configuration:
        """The latest configuration."""
        for _, entry in reversed(self.entries):
            if entry.kind is Kind.CONFIGURATION:
                return Configuration.decode(bytes_of(entry))
        return self.base.configuration or self.identity.initial_members


class Disk:
    """The storage at a node's address. It survives crashes of the node."""

    def __init__(self, address: str, watcher: DiskWatcher, rng: random.Random) -> None:
        self.address = address
        self.full = False
        self.low_on_space = False
        self.loses_all_unsynced = False
        self.diverged = False
        """Whether this disk holds a diverged history, because its node cannot reach the real cluster for now."""
        self._lost: dict[tuple[int, int], Entry] = {}
        self._watcher = watcher
        self._rng = rng
        self._format()

    def _format(self) -> None:
        self._writes = 0
        self._entries: list[tuple[int, Entry]] = []
        self.configured: list[int] = []
        self._base = Snapshot(0, 0, None, b"0")
        self._durable_writes = 0
        self._hard_state = HardState()
        self._identity = Identity(self._rng.getrandbits(63) | 1)
        self._recorded_commit = 0
        self._commit_floor = 0

    # Faults and other events

    def crash(self, power: bool) -> None:
        """Simulate a process crash. With `power`, also lose the unsynced entries from a random point on."""
        if power:
            durable = sum(number <= self._durable_writes for number, _ in self._entries)
            torn_at = durable if self.loses_all_unsynced else self._rng.randint(durable, len(self._entries))
            self._cut(torn_at)
        self._durable_writes = self._writes  # opening the log syncs it
        self._commit_floor = min(self._rng.choice([0, self._recorded_commit, self._recorded_commit]), self.last_index)
        self._commit_floor = max(self._commit_floor, self._base.index)

    def _cut(self, at: int) -> None:
        del self._entries[at:]
        while self.configured and self.configured[-1] > self.last_index:
            self.configured.pop()

    def image(self) -> Image:
        """Return a copy of the contents."""
        return Image(
            tuple(self._entries),
            self._base,
            self._durable_writes,
            self._hard_state,
            self._identity,
            self._recorded_commit,
        )

    def replace(self, image: Image | None) -> None:
        """Replace the disk with one that holds `image`, or with an empty one."""
        if not self.diverged:
            self._lost |= {(e.index, e.term): e for number, e in self._entries if number <= self._durable_writes}
        self.diverged = False
        self._format()
        if image is not None:
            self._load(image)

    def _load(self, image: Image) -> None:
        self._entries, self._base = list(image.entries), image.base
        self.configured = [entry.index for _, entry in self._entries if entry.kind is Kind.CONFIGURATION]
        self._writes = max([image.durable_writes, *(number for number, _ in self._entries)])
        self._durable_writes = image.durable_writes
        self._hard_state, self._identity = image.hard_state, image.identity
        self._recorded_commit = image.recorded_commit
        self.crash(power=True)

    def sync_started(self) -> int:
        """Start a sync and return its ticket."""
        return self._writes

    def sync_finished(self, ticket: int) -> None:
        """Make durable what was written before the matching ``sync_started``."""
        self._durable_writes = max(self._durable_writes, ticket)

    def record_commit(self, index: int) -> None:
        """Record the published commit index, which is written but never synced."""
        self._recorded_commit = max(self._recorded_commit, index)

    def purge(self, upto: int) -> None:
        """Drop the committed entries up to `upto`, as retention does."""
        base = self._base
        configuration, state = base.configuration, int(base.state)
        count = upto - base.index
        for _, entry in self._entries[:count]:
            state = fold(state, entry)
            if entry.kind is Kind.CONFIGURATION:
                configuration = Configuration.decode(bytes_of(entry))
        self._base = Snapshot(upto, self._entries[count - 1][1].term, configuration, b"%d" % state)
        del self._entries[:count]
        self.configured = [index for index in self.configured if index > upto]

    def durable(self, index: int) -> Entry | None:
        """Return the entry at `index` if it would survive a power failure."""
        at = index - self._base.index - 1
        if not 0 <= at < len(self._entries):
            return None
        number, entry = self._entries[at]
        return entry if number <= self._durable_writes else None

    def was_durable(self, entry: Entry) -> bool:
        """Return whether `entry` is durable on this disk, or was on an earlier, lost disk at this address."""
        held = self.durable(entry.index)
        if held is None or held.term != entry.term:
            held = self._lost.get((entry.index, entry.term))
        return held is not None and bytes_of(held) == bytes_of(entry)

    def entry(self, index: int) -> Entry | None:
        """Return the entry at `index`, durable or not."""
        at = index - self._base.index - 1
        return self._entries[at][1] if 0 <= at < len(self._entries) else None

    @property
    def configuration(self) -> Configuration:
        """The latest configuration."""
        return self.image().configuration

    # Storage

    @property
    def first_index(self) -> int:
        return self._base.index + 1

    @property
    def last_index(self) -> int:
        return self._base.index + len(self._entries)

    @property
    def commit_floor(self) -> int:
        return self._commit_floor

    @property
    def writable(self) -> bool:
        return not self.full

    def term_at(self, index: int) -> int | None:
        at = index - self._base.index - 1
        if at == -1:
            return self._base.term
        return self._entries[at][1].term if 0 <= at < len(self._entries) else None

    def last_at_most(self, index: int, term: int) -> int:
        at = min(index, self.last_index)
        while at > self._base.index and self._entries[at - self._base.index - 1][1].term > term:
            at -= 1
        return max(at, self._base.index)

    def append(self, entries: Sequence[Entry]) -> None:
        for entry in entries:
            assert entry.index == self.last_index + 1, f"entry {entry.index} appended behind {self.last_index}"
            kept = Entry(entry.index, entry.term, entry.kind, (bytes_of(entry),), entry.size)
            self._writes += 1
            self._watcher.appended(self, kept)
            self._entries.append((self._writes, kept))
            if kept.kind is Kind.CONFIGURATION:
                self.configured.append(kept.index)

    def truncate_from(self, index: int) -> None:
        at = index - self._base.index - 1
        assert 0 <= at < len(self._entries), (
            f"truncation from {index} of a log from {self.first_index} to {self.last_index}"
        )
        for _, entry in self._entries[at:]:
            self._watcher.removed(self, entry)
        self._cut(at)

    def reset(self, snapshot: Snapshot) -> None:
        for _, entry in self._entries:
            if entry.index > snapshot.index:
                self._watcher.removed(self, entry)
        self._watcher.replaced(self, snapshot)
        self._cut(0)
        self._base = snapshot

    def snapshot(self) -> Snapshot:
        return self._base

    def read(self, index: int, max_bytes: int) -> Sequence[Entry]:
        at = index - self._base.index - 1
        out: list[Entry] = []
        size = 0
        for _, entry in self._entries[at:]:
            if out and size + entry.size > max_bytes:
                break
            out.append(entry)
            size += entry.size
        return out

    def control_entry(self, kind: Kind, body: bytes, index: int, term: int) -> Entry:
        return Entry(index, term, kind, (body,), len(body))

    def control_body(self, entry: Entry) -> bytes:
        return bytes_of(entry)

    def configurations(self) -> Sequence[tuple[int, Configuration]]:
        found = [] if self._base.configuration is None else [(self._base.index, self._base.configuration)]
        for _, entry in self._entries:
            if entry.kind is Kind.CONFIGURATION:
                if found and entry.index <= self._commit_floor:
                    found.clear()
                found.append((entry.index, Configuration.decode(bytes_of(entry))))
        return found

    def hard_state(self) -> HardState:
        return self._hard_state

    def save_hard_state(self, state: HardState) -> None:
        self._hard_state = state

    def identity(self) -> Identity:
        return self._identity

    def save_identity(self, identity: Identity) -> None:
        self._identity = identity
