"""Archived logs of real events with known GTIDs and commit times, for restore tests."""

import shutil
import struct
import tempfile
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

import numpy as np
from support.binlogs.packets import packetize
from unit.store.samples import CANCEL, NOOP, write

from kingbus_node.archive.bucket import Bucket
from kingbus_node.archive.catalog import ArchiveCatalog, Part
from kingbus_node.archive.format import Keys
from kingbus_node.archive.select_archive import open_archive
from kingbus_node.archive.uploader import CommitTimes, Uploader
from kingbus_node.binlog.build import make_event
from kingbus_node.binlog.constants import EventType, Flavor
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import Events
from kingbus_node.binlog.transactions import TransactionTracker
from kingbus_node.config.schema import ArchiveSettings
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.target import RestoreTarget
from kingbus_node.source.imports import Checkpoint, unlogged_changes
from kingbus_node.store.entry import WHOLE, Entry, Flag, Kind, Meta, SourceFile
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes
from kingbus_node.store.watermark import Watermark

SOURCE_UUID = uuid.UUID("3091a0af-e696-11f1-9062-02fc00000001")
REPLICA_UUID = uuid.UUID(int=2)
IMPORTED = f"{uuid.UUID(int=9)}:1-7"
BEGIN = 1_790_000_000_000_000
MINUTE = 60_000_000


@dataclass
class Source:
    """A builder of entries from real events. It records each transaction's GTID and time, in log order."""

    flavor: Flavor
    begin: int = BEGIN
    file_id: int = 0
    position: int = 4
    server_id: int = 1
    domain: int = 0
    query: bytes = b""  # the body of the QUERY event of MariaDB's transactions, if not an INSERT
    lag: int = 0  # microseconds from a commit until a replica in between has logged it
    set_timestamp: int = 0  # Unix seconds: the time that the client has given its events, if any
    commits: list[tuple[str, int]] = field(default_factory=list)
    is_anonymous: bool = False
    starts: list[FilePosition] = field(default_factory=list)  # of the commits
    tracker: TransactionTracker = field(init=False)

    def __post_init__(self) -> None:
        self.tracker = TransactionTracker(self.flavor)

    @property
    def now(self) -> int:
        return self.begin + len(self.commits) * MINUTE

    @property
    def event_time(self) -> int:
        return self.set_timestamp or self.now // 1_000_000

    def event(self, kind: EventType, body: bytes) -> bytes:
        size = 19 + len(body) + 4
        self.position += size
        event = make_event(
            kind,
            body,
            server_id=self.server_id,
            checksum=True,
            timestamp=self.event_time,
            log_pos=self.position,
            flags=0,
        )
        return bytes(event)

    def entry(self, events: list[bytes], flags: int, start: int, file: SourceFile | None = None) -> Entry:
        payload, packets = bytearray(), []
        for event in events:
            packets.append(len(payload))
            payload += packetize(event)
        table = np.array(packets, np.uint32)
        found = self.tracker.feed(bytes(payload), Events.gather(bytes(payload), table))
        meta = Meta(found.delta(0, len(found)) if len(found) else b"", file)
        return Entry(Kind.DATA, flags, self.file_id, self.event_time, start, self.position, meta, table, bytes(payload),
                     len(events), len(found))  # fmt: skip

    def file(self) -> Entry:
        self.file_id, self.position = self.file_id + 1, 4
        version = b"10.11.18-MariaDB" if self.flavor is Flavor.MARIADB else b"9.7.4"
        body = struct.pack("<H50sIB", 4, version, self.now // 1_000_000, 19) + bytes(42) + b"\1"
        name = f"binlog.{self.file_id:06}"
        return self.entry([self.event(EventType.FORMAT_DESCRIPTION, body)], WHOLE | Flag.FILE_START, 4,
                          SourceFile(name, name))  # fmt: skip

    def transaction(self) -> list[bytes]:
        number, at = len(self.commits) + 1, self.now
        writer = SOURCE_UUID if self.server_id == 1 else REPLICA_UUID
        self.starts[number - 1 :] = [FilePosition(f"binlog.{self.file_id:06}", self.position)]
        query = struct.pack("<IIBHH", 1, 0, 0, 0, 0) + b"\0"
        if self.flavor is Flavor.MARIADB:
            begin = self.event(EventType.MARIADB_GTID, struct.pack("<QIB", number, self.domain, 0) + bytes(6))
            events = [begin, self.event(EventType.QUERY, self.query or query + b"INSERT x")]
            self.commits.append((f"{self.domain}-1-{number}", at))
        else:
            kind, *name = (
                (EventType.ANONYMOUS_GTID, b"", 0) if self.is_anonymous else (EventType.GTID, writer.bytes, number)
            )
            gtid = struct.pack("<B16sqBqq", 1, *name, 2, 0, 1) + self._commit_times() + b"\x50"
            events = [self.event(kind, gtid), self.event(EventType.QUERY, query + b"BEGIN")]
            self.commits.append((f"{SOURCE_UUID}:{number}", at))
        return [*events, self.event(EventType.XID, struct.pack("<Q", number))]

    def _commit_times(self) -> bytes:
        original = self.now.to_bytes(7, "little")
        return ((self.now + self.lag) | 1 << 55).to_bytes(7, "little") + original if self.lag else original

    def batch(self, count: int) -> Entry:
        start = self.position
        return self.entry([event for _ in range(count) for event in self.transaction()], WHOLE, start)

    def long(self, *, cancelled: bool) -> Iterator[Entry]:
        """Build a transaction of two entries, which may be left unfinished."""
        start, commits = self.position, list(self.commits)
        first, query, end = self.transaction()
        middle = start + len(first) + len(query)
        end_position, self.position = self.position, middle
        yield self.entry([first, query], Flag.FIRST, start)
        if cancelled:
            self.tracker = TransactionTracker(self.flavor, self.tracker.checksum)
            self.position, self.commits = start, commits
            yield CANCEL
        else:
            self.position = end_position
            yield self.entry([end], Flag.LAST, middle)


class _FixedTimes(CommitTimes):
    """The arrival times of a test's transactions."""

    def __init__(self, watermark: Watermark, arrivals: list[tuple[int, int]]) -> None:
        super().__init__(watermark)
        self._samples.clear()
        self._samples.extend(arrivals)


@contextmanager
def archived(flavor: Flavor, plan: list[str | bytes | Changes]) -> Iterator[tuple[ArchiveSettings, Source, Path]]:
    directory = Path(tempfile.mkdtemp())
    (directory / "bucket").mkdir()
    log, source = Log.open(directory / "log"), Source(flavor)
    catalog = ArchiveCatalog(
        Bucket(settings := ArchiveSettings(url=f"file://{directory}/bucket")), Keys(), [Part("a", 1)]
    )
    arrivals: list[tuple[int, int]] = []
    write(log, Entry(Kind.STATE, meta=Meta(json={"flavor": flavor.value})), source.file())
    watermark = Watermark.open(directory / "log")

    def put(*entries: Entry) -> None:
        at = source.now - MINUTE + source.lag  # of the last transaction
        arrivals.append((write(log, *entries), at // 1000))

    polled = Checkpoint(GtidSet(), 0)
    for step in plan:
        match step:
            case dict():
                write(log, Entry(Kind.STATE, meta=Meta(json=step)))
            case bytes():
                source.query = step
            case "one":
                put(source.batch(1))
            case "dated back" | "dated ahead":  # one transaction, after SET TIMESTAMP
                source.set_timestamp = 1_000_000_000 if step == "dated back" else 2_000_000_000
                put(source.batch(1))
                source.set_timestamp = 0
            case "three":
                for _ in range(3 if flavor is Flavor.MARIADB else 0):  # MariaDB's commit times are per entry
                    put(source.batch(1))
                if flavor is Flavor.MYSQL:
                    put(source.batch(3))
            case "long":
                put(*source.long(cancelled=False))
            case "slow":
                first, last = source.long(cancelled=False)
                arrivals.append((write(log, first), (source.now - 2 * MINUTE) // 1000))
                put(last)
            case "cancelled":
                put(*source.long(cancelled=True))
            case "file":
                write(log, source.file())
            case "unnoted" | "slow clock":
                index, at = arrivals.pop()
                arrivals.append((index, 0 if step == "unnoted" else at - 86_400_000))
            case "late":  # the cluster was a day behind its source
                index, at = arrivals.pop()
                arrivals.append((index, at + 86_400_000))
            case "outage" | "backlog":  # the last three transactions arrive together, or each ten minutes late
                late = arrivals[-1][1] + MINUTE // 1000
                arrivals[-3:] = [(index, late if step == "outage" else at + 600_000) for index, at in arrivals[-3:]]
            case "anew":  # from the first transaction on
                reset = Meta(json={"anew": source.file_id + 1, "purged": gtids_up_to(source, 1)})
                arrivals.append((write(log, Entry(Kind.STATE, meta=reset), source.file()), source.now // 1000))
                source.begin += len(source.commits) * MINUTE
                del source.commits[1:]
            case "gap":  # accepted long after what follows it was committed
                gap = f"{uuid.UUID(int=1)}:1"
                accepted = Meta(json={"accepted_purged": {str(source.file_id + 1): gap}})
                arrivals.append(
                    (write(log, Entry(Kind.STATE, meta=accepted), source.file()), source.now // 1000 + 10**7)
                )
            case "errant":  # another source, which has an old transaction of its own
                write(log, Entry(Kind.STATE, meta=Meta(json={"source": {"since_file": source.file_id + 1}})))
                file, begin, at = source.file(), source.begin, source.now
                source.begin -= 1000 * MINUTE
                arrivals.append((write(log, file, source.batch(1)), at // 1000))
                source.begin = begin
            case "force":
                forced = Meta(json={"source": {}, "source_settings": {"accept_missing": source.commits[-1][0]}})
                arrivals.append(
                    (write(log, Entry(Kind.STATE, meta=forced), source.file()), source.now // 1000 - 20_000)
                )
            case "replica" | "switch":  # the source becomes server 2, which replicates from server 1; or server 3
                number = 2 if step == "replica" else 3
                new = {"since_file": source.file_id + 1, "server_id": number, "server_uuid": str(uuid.UUID(int=number))}
                write(log, Entry(Kind.STATE, meta=Meta(json={"source": new, "untold": None})), source.file())
            case "gtids off":
                source.is_anonymous = True
                write(log, Entry(Kind.STATE, meta=Meta(json={"gtid_mode": "OFF", "gtids_after_anonymous": ""})))
            case "gtids on":  # and one transaction
                source.is_anonymous = False
                put(source.batch(1))
                later = {"gtid_mode": None, "gtids_after_anonymous": source.commits[-1][0]}
                write(log, Entry(Kind.STATE, meta=Meta(json=later)))
            case "next domain":
                source.domain += 1
            case "delete other domains":  # than that of the last transaction
                write(log, source.file())
                start, listed = source.position, MariadbState.parse(source.commits[-1][0])
                write(log, source.entry([source.event(EventType.GTID_LIST, listed.encode())], WHOLE, start))
            case "lag":
                source.lag = 10 * MINUTE
            case "own":  # server 2 writes, five minutes after the next commit on server 1
                own = replace(source, server_id=2, begin=source.now + 5 * MINUTE, lag=0, commits=[])
                own.tracker = source.tracker
                arrivals.append((write(log, own.batch(1)), (own.begin + 1000) // 1000))
                source.position = own.position
            case "poll":  # 20 seconds after the last transaction
                polled = Checkpoint(log.state.executed, (source.now - MINUTE) // 1000 + 20_000)
            case "import" | "no import" | "old import":  # a poll's result; the last as earlier releases record it
                changes = unlogged_changes(log.state, GtidSet.parse("" if step == "no import" else IMPORTED), polled)
                found = Meta(json={"untold": IMPORTED} if step == "old import" else changes)
                arrivals.append((write(log, Entry(Kind.STATE, meta=found)), (source.now - MINUTE) // 1000 + 30_000))
            case "quiet":
                write(log, NOOP)
            case "elected":  # long after the last transaction
                arrivals.append((write(log, NOOP), source.now // 1000 + 10**7))
            case "store":
                uploader = Uploader(directory / "log", watermark, catalog, _FixedTimes(watermark, arrivals), 0)
                while uploader.step():
                    pass
    uploader = Uploader(directory / "log", watermark, catalog, _FixedTimes(watermark, arrivals), 0)
    while uploader.step():
        pass
    log.close()
    try:
        yield settings, source, directory
    finally:
        shutil.rmtree(directory)


def restored_gtids(settings: ArchiveSettings, directory: Path, target: RestoreTarget) -> str:
    """Return the transactions that a restored server ends up with."""
    restore = Restore(open_archive(settings), directory / "restore", 1 << 30, target)
    try:
        return str(restore.state.executed)
    finally:
        restore.close()


def gtids_up_to(source: Source, count: int) -> str:
    if not count:
        return ""
    if source.flavor is Flavor.MARIADB:
        return f"0-1-{count}"
    return f"{SOURCE_UUID}:1-{count}" if count > 1 else f"{SOURCE_UUID}:1"


def objects(directory):
    """Return the names of the objects by their number, from 1."""
    return {number: f"a/{path.name}" for number, path in enumerate(sorted((directory / "bucket" / "a").iterdir()), 1)}
