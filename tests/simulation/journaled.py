"""A simulated disk that also drives a real `Journal`, and asserts that both give the same results.

Real files cannot lose power on demand, so every crash here is a process kill. Nothing is purged, because the model's
snapshot state differs from the store's. `tests/unit/store` tests both on real files.
"""

import random
import shutil
import tempfile
import weakref
from collections.abc import Sequence
from pathlib import Path

from kingbus_node.cluster.journal import (
    Draft,
    Journal,
)
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.messages import Entry, Kind
from kingbus_node.raft.storage import Identity
from kingbus_node.store import entry as store
from kingbus_node.store.durable import HardState
from kingbus_node.store.log import Log

from .disk import Disk, DiskWatcher, Image, bytes_of

_SEGMENT_BYTES = 4096
_MEMORY = Path("/dev/shm")  # the files need not be durable


class JournaledDisk(Disk):
    """A `Disk` that mirrors every operation to a real journal."""

    def __init__(self, address: str, watcher: DiskWatcher, rng: random.Random) -> None:
        self._directory = Path(tempfile.mkdtemp(prefix="kingbus-", dir=_MEMORY if _MEMORY.is_dir() else None))
        weakref.finalize(self, shutil.rmtree, self._directory)
        self._disks = 0
        super().__init__(address, watcher, rng)

    def _format(self) -> None:
        super()._format()
        if self._disks:
            self._log.close()
        self._disks += 1
        self._open()
        self.save_identity(self._identity)

    def _open(self) -> None:
        self._log = Log.open(self._directory / str(self._disks), segment_bytes=_SEGMENT_BYTES)
        self._journal = Journal(self._log, min_free_bytes=1)

    # Faults and other events

    def crash(self, power: bool) -> None:  # noqa: ARG002
        super().crash(power=False)
        self._log._closed = True  # skip the final sync and commit record
        self._log._lock_file.close()
        self._open()
        self._commit_floor = self._journal.commit_floor
        _assert_same("what was committed", self._commit_floor, self._recorded_commit)
        _assert_same("the last entry", self._journal.last_index, self.last_index)
        _assert_same("the term and the vote", self._journal.hard_state(), self._hard_state)
        _assert_same("the disk's identity", self._journal.identity(), self._identity)

    def replace(self, image: Image | None) -> None:
        super().replace(None)
        if image is not None:
            self._journal.append([self._real(entry) for _, entry in image.entries])
            self._journal.save_hard_state(image.hard_state)
            self._journal.save_identity(image.identity)
            self._log.sync()
            self._log.commit(image.recorded_commit)
            self._load(image)

    def purge(self, upto: int) -> None:  # noqa: ARG002
        return

    def sync_finished(self, ticket: int) -> None:
        super().sync_finished(ticket)
        self._log.sync()

    def record_commit(self, index: int) -> None:
        super().record_commit(index)
        self._journal.commit(index)
        self._log.flush_mark()

    # Storage

    def term_at(self, index: int) -> int | None:
        result = super().term_at(index)
        _assert_same(f"the term of entry {index}", self._journal.term_at(index), result)
        return result

    def last_at_most(self, index: int, term: int) -> int:
        result = super().last_at_most(index, term)
        _assert_same(f"the last entry of term {term} before {index}", self._journal.last_at_most(index, term), result)
        return result

    def append(self, entries: Sequence[Entry]) -> None:
        self._journal.append([self._real(entry) for entry in entries])
        super().append(entries)
        _assert_same("the last entry", self._journal.last_index, self.last_index)

    def truncate_from(self, index: int) -> None:
        super().truncate_from(index)
        self._journal.truncate_from(index)
        _assert_same("the last entry", self._journal.last_index, self.last_index)

    def read(self, index: int, max_bytes: int) -> Sequence[Entry]:
        result = super().read(index, max_bytes)
        stored = self._journal.read(index, 1 << 20)  # up to the end of a segment
        for simulated, real in zip(result, stored, strict=False):
            wanted = store.parse(bytes_of(self._real(simulated)))
            found = store.parse(bytes_of(real))
            _assert_same(f"entry {simulated.index}", (found.header.term, found.meta), (wanted.header.term, wanted.meta))
        return result

    def configurations(self) -> Sequence[tuple[int, Configuration]]:
        result = super().configurations()
        _assert_same("the configurations", list(self._journal.configurations()), list(result))
        return result

    def save_hard_state(self, state: HardState) -> None:
        super().save_hard_state(state)
        self._journal.save_hard_state(state)

    def save_identity(self, identity: Identity) -> None:
        super().save_identity(identity)
        self._journal.save_identity(identity)

    def _real(self, entry: Entry) -> Entry:
        """Convert a simulated entry to a real log entry, as received from a peer."""
        if entry.kind is Kind.DATA:
            state = store.Entry(store.Kind.STATE, meta=store.Meta(json={"simulated": bytes_of(entry).decode()}))
            real = Draft(state).to_entry(entry.index, entry.term)
        else:
            real = self._journal.control_entry(entry.kind, bytes_of(entry), entry.index, entry.term)
        return Entry(real.index, real.term, real.kind, (bytes_of(real),), real.size)


def _assert_same(what: str, journal: object, model: object) -> None:
    assert journal == model, f"{what}: the journal says {journal}, the model {model}"
