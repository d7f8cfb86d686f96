"""An archive of any age, whose objects are computed when they are read: a year has three million.

It repeats a `Sample` of a real MySQL, node and backup: a log entry every second, an object every 10 seconds, and a
binlog file every 5 minutes, as on Amazon RDS. Each transaction inserts a row and deletes it, so all backups have the
same rows. One field is not as an uploader writes it: `ObjectMetadata.offset`, which only status shows, is an estimate.
"""

import heapq
import struct
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterator
from dataclasses import asdict, replace
from itertools import accumulate
from pathlib import Path
from typing import NamedTuple

import numpy as np

from kingbus_node.archive.backups import Backup, BackupStore, new_backup_id
from kingbus_node.archive.format import Keys, ObjectMetadata, object_name, pack, pack_sections
from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.binlog.checksum import with_checksum
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, FIRST_POSITION, HEADER_LENGTH
from kingbus_node.binlog.event import Gtid
from kingbus_node.binlog.gtid import GtidSet, format_uuid
from kingbus_node.config.loader import load_archive_config
from kingbus_node.dbserver.fingerprints.stored import encode_fingerprints
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.entry import WHOLE, Entry, Flag, Kind, Meta, SourceFile, encode
from kingbus_node.store.state import CurrentFile, LogState
from support.binlogs.captured import split_file
from support.binlogs.packets import packetize
from support.jobs.restoring_into import ArchivedSource

TABLE = "shop.carts"
TRANSACTION = ("BEGIN", f"INSERT INTO {TABLE} VALUES (2)", f"DELETE FROM {TABLE} WHERE id = 2", "COMMIT")
OBJECT_SECONDS = 10
FILE_SECONDS = 300
_FIRST_FILE = 3  # its entry, after the leader's first and the metadata
_TRANSACTIONS = FILE_SECONDS - 2  # of a file; its other entries are the header and the ROTATE
_OBJECT_BYTES = 2000
_PADDING = b"\n"  # each part of a backup after the first
_TERM = 1


class Sample(NamedTuple):
    state: LogState
    events: list[bytes]  # a binlog file of one transaction
    backup: Backup
    dump: bytes
    fingerprints: bytes


def take_sample(site: ArchivedSource) -> Sample:
    """Write to a new MySQL 8 source, back it up, and kill its node."""
    source = site.source
    source.sql("CREATE DATABASE shop", f"CREATE TABLE {TABLE} (id INT PRIMARY KEY)", f"INSERT INTO {TABLE} VALUES (1)")
    source.sql("FLUSH BINARY LOGS", *TRANSACTION, "FLUSH BINARY LOGS")
    events = list(split_file((source.data / source.binary_logs()[-2]).read_bytes()))
    site.archive()
    catalog = open_archive(load_archive_config(site.config).archive)
    store = BackupStore(catalog.bucket, catalog.keys)
    backup = store.get(site.back_up())
    site.node.kill()
    fingerprints = encode_fingerprints(store.read_fingerprints(backup))
    return Sample(end_state(catalog), events, backup, b"".join(store.read(backup)), fingerprints)


class _Series(NamedTuple):
    """Objects whose names ascend with their numbers."""

    numbers: range
    name: Callable[[int], str]
    data: Callable[[int], bytes]


class OldArchive:
    """`files` binlog files up to the Unix time `end`, and evenly spaced `backups` of `parts` parts each."""

    def __init__(self, sample: Sample, end: int, *, files: int, backups: int, parts: int = 1) -> None:
        self._sample, self._parts = sample, parts
        self.files, self.end = files, end
        self._last = _FIRST_FILE + files * FILE_SECONDS - 1
        self.start = end - self._last  # entry n is from n seconds later
        gtid = Gtid.parse(sample.events[2], True)
        self._uuid, self._purged = format_uuid(gtid.uuid), gtid.number
        self._header_end = FIRST_POSITION + sum(map(len, sample.events[:2]))
        self._transaction_bytes = sum(map(len, sample.events[2:-1]))
        self.backups = [self._backup((2 * number + 1) * self._last // (2 * backups)) for number in range(backups)]
        self._series = (
            _Series(range(1, self._last + 1, OBJECT_SECONDS), self._object_name, self._object),
            _Series(range(backups), self._manifest_name, self._manifest),
            _Series(range(backups * (parts + 1)), self._part_name, self._part),
        )

    def names_after(self, after: str) -> Iterator[str]:
        """Return the names of all later objects, in order."""
        return heapq.merge(
            *(map(name, numbers[bisect_right(numbers, after, key=name) :]) for numbers, name, _ in self._series)
        )

    def read(self, name: str) -> bytes | None:
        for numbers, name_of, data in self._series:
            at = bisect_left(numbers, name, key=name_of)
            if at < len(numbers) and name_of(numbers[at]) == name:
                return data(numbers[at])
        return None

    def write_to(self, directory: Path) -> None:
        """Store all objects as a ``file://`` archive."""
        for numbers, name, data in self._series:
            for number in numbers:
                path = directory / name(number)
                path.parent.mkdir(parents=True, exist_ok=True)
                path.write_bytes(data(number))

    def gtids_at(self, time: int) -> str:
        """Return the GTIDs that were committed up to and in a Unix second."""
        return str(self._executed(time - self.start))

    def file_name(self, file_id: int) -> str:
        return f"{self._sample.state.file.name.partition('.')[0]}.{file_id:06}"

    # The log after entry `index`

    def _last_gtid(self, index: int) -> int:
        files, place = divmod(max(0, index - _FIRST_FILE), FILE_SECONDS)
        return self._purged + files * _TRANSACTIONS + min(place, _TRANSACTIONS)

    def _executed(self, index: int) -> GtidSet:
        return GtidSet.parse(f"{self._uuid}:1-{self._last_gtid(index)}")

    def _file(self, index: int) -> CurrentFile:
        files, place = divmod(index - _FIRST_FILE, FILE_SECONDS)
        name, is_closed = self.file_name(files + 1), place > _TRANSACTIONS
        end = self._header_end + min(place, _TRANSACTIONS) * self._transaction_bytes
        if is_closed:
            end += len(self._sample.events[-1])
        return CurrentFile(files + 1, name, name, index - place, end, is_closed)

    def _state(self, index: int) -> LogState:
        if not index:
            return LogState()
        return replace(
            self._sample.state,
            index=index,
            term=_TERM,
            executed=self._executed(index),
            purged=self._executed(0),
            file=self._file(index),
            timestamp=self.start + index,
            open_pos=0,
            open_timestamp=0,
        )

    # Binlogs

    def _object_name(self, first: int) -> str:
        return object_name(self._sample.backup.archive, first)

    def _object(self, first: int) -> bytes:
        indexes, data, files = range(first, min(first + OBJECT_SECONDS, self._last + 1)), bytearray(), []
        for index in indexes:
            entry = self._entry(index)
            data += encode(entry, index, _TERM, 0)[1] + entry.payload
            if entry.flags & Flag.FILE_START and index > _FIRST_FILE:
                files.append(FileInfo(*self._file(index - 1)))
        before, number = self._state(first - 1), first // OBJECT_SECONDS
        times = [(index, 1000 * (self.start + index) + 50) for index in indexes]
        about = ObjectMetadata(first, indexes[-1], len(data), before.term, times, before.to_json(), files)
        about = replace(about, number=number, offset=number * _OBJECT_BYTES)
        return pack(about, data, Keys(), self._object_name(first))

    def _entry(self, index: int) -> Entry:
        state = self._sample.state
        if index == 1:
            return Entry(Kind.NOOP)
        if index < _FIRST_FILE:
            return Entry(Kind.STATE, meta=Meta(json={**state.metadata, "purged": self._executed(0).to_json()}))
        file, time = self._file(index), self.start + index
        description, previous, gtid, *changes, rotate = (bytearray(e[:-CHECKSUM_LENGTH]) for e in self._sample.events)
        if index == file.start_index:
            previous[HEADER_LENGTH:] = self._executed(index).encode()
            meta = Meta(file=SourceFile(file.name, file.name))
            return _data_entry([description, previous], Flag.FILE_START, meta, file, time)
        if file.closed:
            rotate[HEADER_LENGTH + 8 :] = self.file_name(file.id + 1).encode()
            return _data_entry([rotate], Flag.FILE_END, Meta(), file, time)
        number, sequence = self._last_gtid(index), index - file.start_index
        committed = (time * 10**6).to_bytes(7, "little")
        struct.pack_into("<QBQQ7s", gtid, HEADER_LENGTH + 17, number, 2, sequence - 1, sequence, committed)
        return _data_entry([gtid, *changes], 0, Meta(GtidSet.parse(f"{self._uuid}:{number}").encode()), file, time)

    # Backups

    def _backup(self, index: int) -> Backup:
        time, gtids = float(self.start + index), self._executed(index).to_json()
        return replace(
            self._sample.backup,
            id=new_backup_id(time)[:-6] + "000000",
            gtids_before=gtids,
            gtids_after=gtids,
            started=time,
            finished=time + 1,
            server_clock=time,
            parts=self._parts,
            bytes=len(self._dump(gtids)) + len(_PADDING) * (self._parts - 1),
        )

    def _dump(self, gtids: str) -> bytes:
        return self._sample.dump.replace(self._sample.backup.gtids_after.encode(), gtids.encode())

    def _manifest_name(self, number: int) -> str:
        return f"backups/{self.backups[number].id}"

    def _manifest(self, number: int) -> bytes:
        name = self._manifest_name(number)
        return pack_sections({**asdict(self.backups[number]), "name": name}, b"", Keys(), name)

    def _part_name(self, number: int) -> str:
        backup, part = divmod(number, self._parts + 1)
        suffix = f"{part:08}" if part < self._parts else "fingerprints.00000000"
        return f"backup-parts/{self.backups[backup].id}.{suffix}"

    def _part(self, number: int) -> bytes:
        backup, part = divmod(number, self._parts + 1)
        bodies = {0: self._dump(self.backups[backup].gtids_after), self._parts: self._sample.fingerprints}
        name = self._part_name(number)
        return pack_sections({"name": name}, bodies.get(part, _PADDING), Keys(), name)


def _data_entry(events: list[bytearray], flags: int, meta: Meta, file: CurrentFile, time: int) -> Entry:
    """Give `events` their time, positions and checksums, and return them as the last entry of `file`."""
    start = position = file.end_pos - sum(len(event) + CHECKSUM_LENGTH for event in events)
    packets = []
    for event in events:
        position += len(event) + CHECKSUM_LENGTH
        struct.pack_into("<I", event, 0, time)
        struct.pack_into("<I", event, 13, position)
        packets.append(packetize(with_checksum(event)))
    offsets = np.array([*accumulate(map(len, packets[:-1]), initial=0)], np.uint32)
    entry = Entry(Kind.DATA, WHOLE | flags, file.id, time, start, position, meta, offsets, b"".join(packets))
    entry.event_count, entry.transaction_count = len(events), 1 if meta.gtids else 0
    return entry
