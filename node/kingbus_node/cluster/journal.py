"""Raft's storage, implemented on the log of ``store``. Raft and the store share the entries and their encoding.

Each node writes an entry once. The checksum of its body is computed once per cluster, in the proposer's thread
(``Draft``). A follower verifies it, sets ``Header.unsynced`` from its own sync state, and stores the body unchanged.

The leader sends entries from its log, through the page cache, and not from the proposal: a proposal's buffers are
reused once it is committed, and a slow follower needs the entry later than that. Long entries go from the page cache to
the socket without passing through this process. Only a small last entry is sent from a copy.

Memory does not grow with the log. Terms are read from the ``.idx`` files. Only the start of the last term is cached,
which answers nearly every lookup.

``syncer`` does the syncing. Only the core's owner changes the journal. The archive may remove old segments at any time,
so a read can raise ``PurgedError``.
"""

import json
import shutil
import time
from collections.abc import Callable, Sequence

import numpy as np

from kingbus_node.cluster.identity import load_identity, save_identity
from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.errors import CorruptEntryError, ProtocolError
from kingbus_node.raft.messages import Buffer, Entry, Kind
from kingbus_node.raft.storage import Identity, Snapshot
from kingbus_node.store import entry as stored_entry
from kingbus_node.store.durable import FileHandle, FileSlice, HardState, fsync_directory
from kingbus_node.store.entry import Encoded, Meta, parse, prepare
from kingbus_node.store.entry_offsets import EntryLocation
from kingbus_node.store.errors import CorruptLogError, InvalidEntryError, LogFullError, PurgedError
from kingbus_node.store.install import INCOMING
from kingbus_node.store.log import Log
from kingbus_node.store.space import DiskSpace
from kingbus_node.store.state import LogState
from kingbus_node.store.transfer import StagedLog

DEFAULT_MIN_FREE = 1 << 30
_MAX_BUFFERED_READ = 64 << 10  # reads up to this many bytes go into memory; larger ones are sent from the file
_KINDS: dict[int, Kind] = {
    **dict.fromkeys(stored_entry.Kind, Kind.DATA),
    stored_entry.Kind.NOOP: Kind.NOOP,
    stored_entry.Kind.CONFIGURATION: Kind.CONFIGURATION,
}  # the store's entry kinds as Raft sees them


class LocalEntry(Entry):
    """An entry created on this node, so it needs no verification. `parts` is built on demand: it is rarely needed."""

    __slots__ = ("encoded",)
    encoded: Encoded

    def __init__(self, encoded: Encoded) -> None:
        header = encoded.header
        self.encoded = encoded
        self.index = header.index
        self.term = header.term
        self.kind = _KINDS[header.kind]
        self.size = header.size

    @property
    def parts(self) -> tuple[Buffer, ...]:  # type: ignore[override]
        return (self.encoded.header.encode(), *self.encoded.body)


class Draft:
    """A `storage.Proposal`, encoded and checksummed in the proposer's thread. Raises InvalidEntryError."""

    def __init__(self, entry: stored_entry.Entry) -> None:
        self._encoded = prepare(entry)
        self.size = self._encoded.header.size

    def to_entry(self, index: int, term: int) -> Entry:
        return LocalEntry(self._encoded.at(index, term))


class Journal:
    """The implementation of `storage.Storage`, which documents the methods. The caller owns and closes the log."""

    def __init__(self, log: Log, *, min_free_bytes: int = DEFAULT_MIN_FREE) -> None:
        """Sync the log: the core takes all entries present at start-up for durable. Raises StoreError."""
        self._log = log
        self._space = DiskSpace(log.directory, min_free_bytes)
        self.copying = False
        self.corrupt_tail = 0
        """The index of a corrupt uncommitted entry, which prevents this node from replicating its log; 0 if none."""
        self.on_corruption: Callable[[int], None] = lambda _entry: None
        """A callback that receives the index of an unreadable entry. It must not block."""
        log.sync()
        self.last_index = log.last_index
        self.commit_floor = log.commit_index
        """The commit index that was stored beside the log when it was opened; never beyond the durable entries."""
        self._identity = load_identity(log.directory, holds_log=log.last_index > 0)
        self._last_read: tuple[int, int, Sequence[Entry]] | None = None  # the last read: index, max_bytes, result
        self._proposed: tuple[Entry] | None = None  # a copy of the last entry, if it is small and was made here
        self._last_term_start = self._last_term = 0
        self._find_last_term()
        self.check_space()

    # Reading

    @property
    def first_index(self) -> int:
        """The first entry of the oldest retained source file. Older entries in its segment count as purged."""
        return self._log.retained_index

    def check_space(self) -> None:
        """Bring `writable` and `low_on_space` up to date. They do not ask the disk themselves."""
        self._space.check(time.monotonic(), self._log.disk_full_at)

    def report_corruption(self, entry: int) -> None:
        self.on_corruption(entry)

    @property
    def writable(self) -> bool:
        """Whether entries can be appended: there is space (`DiskSpace.exhausted`), and no log copy is running."""
        return not self.copying and not self._space.exhausted

    @property
    def low_on_space(self) -> bool:
        return self._space.low

    @property
    def low_space_reason(self) -> str | None:
        """The status message for ``low_on_space``, or None if there is enough space."""
        return self._space.describe() if self._space.low else None

    @property
    def unwritable_reason(self) -> str | None:
        """The status message for not being ``writable``, or None."""
        if self.copying:
            return "it is copying the log from another node"
        return self._space.describe() if self._space.exhausted else None

    @property
    def corrupt_tail_reason(self) -> str | None:
        """The status message for ``corrupt_tail``; None if there is none, or it is committed and so can be repaired."""
        if self._log.commit_index >= self.corrupt_tail:
            return None
        return f"uncommitted entry {self.corrupt_tail} of its log is corrupt"

    def lacks_space(self, size: int) -> bool:
        """Return whether space is low, or `size` more bytes would leave less than twice the minimum free."""
        return self._space.low or self._space.free_bytes() - size < 2 * self._space.min_free_bytes

    def check_free_space(self, size: int) -> None:
        """Raise LogFullError if `size` more bytes would leave less than the minimum free."""
        free = self._space.free_bytes()
        minimum = self._space.min_free_bytes
        if free - size < minimum:
            raise LogFullError(
                f"no space to copy {size} bytes: {free} are free, and storage.min_free_bytes is {minimum}"
            )

    def term_at(self, index: int) -> int | None:
        if index == self.last_index or self._last_term_start <= index == self.last_index - 1:  # never purged
            return self._last_term
        if index > self.last_index or index < self.first_index - 1:
            return None
        if index >= self._last_term_start:
            return self._last_term
        try:
            return self._log.term_of(index)
        except PurgedError:
            return None

    def last_at_most(self, index: int, term: int) -> int:
        """Return the last index up to `index` whose term is at most `term`, by binary search: terms never decrease."""
        low = self.first_index - 1
        high = min(index, self.last_index)
        if high >= self._last_term_start:
            if self._last_term <= term:
                return max(low, high)
            high = self._last_term_start - 1
        while low < high:
            middle = (low + high + 1) // 2
            if self._log.term_of(middle) <= term:
                low = middle
            else:
                high = middle - 1
        return low

    def read(self, index: int, max_bytes: int) -> Sequence[Entry]:
        """Read entries from one segment. Short reads share an immutable buffer; long ones are file slices.

        The last read is cached, because followers that keep up need the same entries in turn. A follower in the middle
        of the cached range gets only the rest of it, and is then in step with the other.
        """
        proposed = self._proposed
        cached = self._last_read
        if proposed is not None and proposed[0].index == index:
            return proposed
        if cached is not None and cached[1] == max_bytes and cached[0] <= index < cached[0] + len(cached[2]):
            return cached[2][index - cached[0] :]
        try:
            entries = _to_raft_entries(*self._log.locate_entries(index, self.last_index, max_bytes))
        except CorruptLogError:
            self.on_corruption(index)
            raise
        self._last_read = (index, max_bytes, entries)
        return entries

    def configurations(self) -> Sequence[tuple[int, Configuration]]:
        known = max(self.commit_floor, self._log.first_index - 1)
        floor = self._log.state_at(known)
        found = [(floor.members_index, Configuration.decode(floor.members))] if floor.members else []
        index = known + 1
        while index <= self.last_index:
            records = self._log.records_from(index, self.last_index)
            changes = np.flatnonzero(records["kind"] == stored_entry.Kind.CONFIGURATION) + index
            found += [(at, Configuration.decode(self._log.read(at).meta.members)) for at in changes.tolist()]
            index += len(records)
        return found

    def clear_read_cache(self) -> None:
        """Drop the cached entries, which a repair or truncation may have made stale. Thread-safe."""
        self._last_read = self._proposed = None

    # Writing

    def append(self, entries: Sequence[Entry]) -> None:
        """Append `entries`, all or none. Raises LogFullError; after LogFailedError the node must stop.

        A corrupt or misplaced entry raises CorruptEntryError if it is from a peer, and otherwise InvalidEntryError.
        """
        try:
            self.last_index = self._log.append(list(map(_to_stored_entry, entries)))
        except LogFullError:
            self.check_space()
            raise
        except InvalidEntryError as error:
            if all(isinstance(entry, LocalEntry) for entry in entries):
                raise
            text = f"invalid entries {entries[0].index} to {entries[-1].index} from a peer: {error}"
            raise CorruptEntryError(entries[0].index, text) from error
        self._proposed = None
        if len(entries) == 1 and isinstance(only := entries[0], LocalEntry) and only.size <= _MAX_BUFFERED_READ:
            self._proposed = (Entry(only.index, only.term, only.kind, (b"".join(only.parts),), only.size),)
        for entry in entries:
            if entry.term != self._last_term:
                self._last_term_start, self._last_term = entry.index, entry.term

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on, or raise StoreError if one is committed. LogFailedError is fatal."""
        self.clear_read_cache()
        if index <= self.corrupt_tail:
            self.corrupt_tail = 0
        self._log.truncate_from(index)
        self.last_index = self._log.last_index
        if index <= self._last_term_start:
            self._find_last_term()

    def commit(self, index: int) -> int:
        """Publish the entries up to `index` to readers, and return the log's commit index: see `Log.commit`."""
        self._log.commit(index, defer_mark=True)
        return self._log.commit_index

    # Snapshots

    def snapshot(self) -> Snapshot:
        """Return the state before the oldest retained source file, in the form of a segment header.

        The purged GTIDs and files are brought up to date, because the receiver will have nothing older. Entries that
        were only removed from the local disk are not purged. In that case, as in a copy, this is the state before the
        oldest segment, wherever that starts.
        """
        index = self.first_index - 1
        state = self._log.state_at(index)
        if index and state.open_index is None and self._log.state.first_index == index + 1:
            state.oldest_file, state.first_index = state.file_id + 1, index + 1
            state.purged = None if state.executed is None else state.executed.copy()
        configuration = Configuration.decode(state.members) if state.members else None
        return Snapshot(index, state.term, configuration, json.dumps(state.to_json(), sort_keys=True).encode())

    def reset(self, snapshot: Snapshot) -> None:
        """Replace the log with `snapshot`, or raise ProtocolError if that is unusable. LogFailedError is fatal."""
        try:
            state = LogState.from_json(json.loads(snapshot.state))
        except (ValueError, KeyError, TypeError, IndexError) as error:
            raise ProtocolError(f"cannot decode the snapshot at entry {snapshot.index}: {error!r}") from error
        if (state.index, state.term) != (snapshot.index, snapshot.term):
            raise ProtocolError(
                f"expected a snapshot at entry {snapshot.index} of term {snapshot.term}, found one at entry "
                f"{state.index} of term {state.term}"
            )
        if snapshot.configuration is not None and not state.members:
            state.members, state.members_index = snapshot.configuration.encode(), snapshot.index
        if state.index <= self._log.commit_index or state.first_index > state.index + 1:
            raise ProtocolError(
                f"cannot install the snapshot at entry {state.index}: entry {self._log.commit_index} is committed, and "
                f"the oldest source file starts at entry {state.first_index}"
            )
        self.clear_read_cache()
        self._log.reset(state)
        self.commit_floor = state.index
        self._find_last_term()

    def install(self, staged: StagedLog) -> tuple[int, Configuration | None]:
        """Durably replace the log with a staged copy, and return the arguments for ``Raft.log_installed``.

        Raises StoreError, and changes nothing, unless the copy is longer. After LogFailedError the node must stop.
        """
        self.clear_read_cache()
        state = staged.state
        self._log.install(staged.first_indexes, state)
        self.commit_floor = state.index
        self._find_last_term()
        return state.members_index, Configuration.decode(state.members) if state.members else None

    def install_with_identity(self, staged: StagedLog, identity: Identity) -> tuple[int, Configuration | None]:
        """Like `install`, from any directory on this file system, and atomically with a new identity."""
        incoming = self._log.directory / INCOMING
        save_identity(staged.directory, identity)
        shutil.rmtree(incoming, ignore_errors=True)
        staged.directory.rename(incoming)
        fsync_directory(self._log.directory)
        members = self.install(staged)
        self._identity = identity
        return members

    # No-op and configuration entries

    def control_entry(self, kind: Kind, body: bytes, index: int, term: int) -> Entry:
        if kind is Kind.CONFIGURATION:
            entry = stored_entry.Entry(stored_entry.Kind.CONFIGURATION, meta=Meta(members=body))
        elif kind is Kind.NOOP and not body:
            entry = stored_entry.Entry(stored_entry.Kind.NOOP)
        else:
            raise ValueError(f"Raft has no {kind.name} entries of its own with {len(body)} bytes")
        return LocalEntry(prepare(entry).at(index, term))

    def control_body(self, entry: Entry) -> bytes:
        try:
            return _to_stored_entry(entry).meta.members
        except InvalidEntryError as error:
            raise ProtocolError(f"invalid entry {entry.index} from a peer: {error}") from error

    # Hard state and identity

    def hard_state(self) -> HardState:
        return self._log.hard_state

    def save_hard_state(self, state: HardState) -> None:
        """Save the term and vote. Raises LogFullError, or LogFailedError if the disk fails."""
        self._log.set_hard_state(state)

    def identity(self) -> Identity:
        return self._identity

    def save_identity(self, identity: Identity) -> None:
        """Save the identity. Raises OSError if the disk fails."""
        save_identity(self._log.directory, identity)
        self._identity = identity

    def _find_last_term(self) -> None:
        """Read the end of the log after it was cut or replaced, and find the first retained entry of its last term."""
        self.last_index, self._last_term = last, term = self._log.last_index, self._log.last_term
        self._last_term_start = last + 1  # disables the cache for the search below
        self._last_term_start = self.last_at_most(last, term - 1) + 1 if last >= self.first_index else last


def _to_stored_entry(entry: Entry) -> Encoded:
    """Return the entry in the store's form, verifying it if it came from a peer. Raises InvalidEntryError."""
    if isinstance(entry, LocalEntry):
        return entry.encoded
    data = entry.parts[0] if len(entry.parts) == 1 else b"".join(map(bytes, entry.parts))
    stored = parse(bytes(data) if isinstance(data, FileSlice) else data)
    header = stored.header
    kind = _KINDS.get(header.kind)
    if kind is None:
        raise InvalidEntryError(f"entry {header.index} is of unknown kind {header.kind}: written by a newer release?")
    if (header.index, header.term, kind, header.size) != (entry.index, entry.term, entry.kind, entry.size):
        raise InvalidEntryError(
            f"announced as entry {entry.index} of term {entry.term}, {entry.kind.name}, {entry.size} bytes; it is "
            f"entry {header.index} of term {header.term}, {kind.name}, {header.size} bytes"
        )
    if kind is Kind.CONFIGURATION:
        try:
            Configuration.decode(stored.meta.members)  # validate it now; the core decodes it only after the append
        except ProtocolError as error:
            raise InvalidEntryError(str(error)) from error
    return stored


def _to_raft_entries(file: FileHandle, places: Sequence[EntryLocation]) -> Sequence[Entry]:
    """Return Raft entries for stored entries that are contiguous in `file`."""
    start = places[0].offset
    end = places[-1].offset + places[-1].size
    if end - start > _MAX_BUFFERED_READ:
        return [Entry(p.index, p.term, _KINDS[p.kind], (FileSlice(file, p.offset, p.size),), p.size) for p in places]
    view = memoryview(bytes(FileSlice(file, start, end - start)))
    return [
        Entry(p.index, p.term, _KINDS[p.kind], (view[p.offset - start : p.offset - start + p.size],), p.size)
        for p in places
    ]
