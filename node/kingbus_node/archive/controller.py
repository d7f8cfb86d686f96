"""Maintains the cluster metadata about the archive, and the list of binlogs that exist only in the archive.

The metadata lists the archive's parts. Each part starts at an entry, and only the newest is written to. A cluster that
was bootstrapped from another cluster's log starts a new part. Retention deletes archived binlogs from the disks, but
they remain in the log and replicas can still read them. If the archive has a gap, everything before it is purged from
the log, so that no reader skips transactions. The objects before the gap remain for point-in-time recovery.
"""

import contextlib
import logging
import secrets
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from itertools import islice
from typing import Final, NamedTuple

from kingbus_node.archive.catalog import unlisted_files
from kingbus_node.archive.client import ArchiveClient
from kingbus_node.archive.uploader import CHECK_INTERVALS
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.metadata import MetadataWriter
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.raft.expected_cluster import is_successor
from kingbus_node.source.status import SourceStatus
from kingbus_node.store.catalogue import CatalogueReader, FileInfo
from kingbus_node.store.entry import Flag, Kind
from kingbus_node.store.errors import RetryLaterError, StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata, Part, RecordedGap, StoredArchive
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Text

logger = logging.getLogger(__name__)

_GAP_REPORT_PERIOD: Final = 86400.0
_MISSING_RPC: Final = "archive-missing"
_FILES_RPC: Final = "archive-files"
_MAX_FILES: Final = 10_000  # the most files to add to the catalogue at once
_FIRST_FILES: Final = 500  # a multiple of what the archive process reads at once
_MAX_SAMPLES: Final = 3600  # the most samples of the source's time to keep while nothing is being archived
_STALL_TIMEOUT: Final = 60.0  # seconds of unknown progress before it is reported: a file system can hang
_INTERVAL: Final = 1.0
_TIMEOUT: Final = 10.0
_FOREIGN_INTERVAL: Final = 5.0  # seconds between listings while status reports another cluster's archive


class Coverage(NamedTuple):
    """Says up to which time the entries up to `entry_index` hold all of the source's commits (Unix seconds).

    :ivar time: takes a source that sends its heartbeats for quiet until now, so it can be a few seconds too late
    :ivar confirmed: the time for which a heartbeat has vouched; 0 if none has. A restore relies only on this one
    :ivar is_relayed: the source is a replica or a member of a group, so it may itself lack commits of that time
    """

    entry_index: int = 0
    time: float = 0.0
    confirmed: float = 0.0
    is_relayed: bool = False


def sample_coverage(previous: Coverage, source: SourceStatus, last_index: int, written: int, now: float) -> Coverage:
    """Return the coverage of the whole log, whose newest event has the timestamp `written`."""
    confirmed = previous.confirmed
    if source.confirmed_age is not None and source.clock is not None and source.doubt is None:
        # A restore's target is by the source's clock or by the cluster's, depending on the server.
        confirmed = max(confirmed, min(now, source.clock) - source.confirmed_age)
    until = now - (source.lag_seconds or 0.0)
    if not source.is_receiving or source.lag_seconds is None:
        # A client can date an event ahead with SET TIMESTAMP, so that time must not pass for progress later on.
        reached = float(written) if last_index != previous.entry_index else min(float(written), previous.time)
        until = min(until, max(confirmed, reached))
    is_relayed = previous.is_relayed if source.identity is None else source.relays
    return Coverage(last_index, until, confirmed, is_relayed)


def _conflict_message(url: str | None) -> str:
    """Return the error for an archive that another cluster also writes to. Show it only once the conflict is in the
    cluster metadata; otherwise it would still be shown after ``archive.url`` is changed.
    """
    return (
        f"{url} holds binlogs that differ from this log: a cluster that was copied from this one also writes there. "
        "Archiving has stopped. Give this cluster another archive.url (docs/reference/archive.md#a-copy-of-a-cluster)"
    )


class ArchiveController:
    """The controller that tells the archive process where and whether to upload, and handles gaps in the archive. Call
    `start` and `stop` once, and stop it before the `ArchiveClient`.
    """

    def __init__(
        self,
        log: Log,
        cluster: Cluster,
        metadata: MetadataWriter,
        archive: ArchiveClient,
        purge: Callable[[str], None],
        interval: float,
        source: Callable[[], SourceStatus],
    ) -> None:
        """`purge` purges up to the named file, even what readers need. `interval` is ``archive.interval``."""
        self._purge = purge
        self._source = source
        self._progress_at = time.monotonic()  # when the archive's progress was last known, or not needed
        self._samples: deque[Coverage] = deque(maxlen=_MAX_SAMPLES)  # those whose entries are not archived yet
        self._latest = Coverage()
        self.archived = Coverage()
        """On the leader: up to which time all of the source's commits are archived."""
        self._check_interval = CHECK_INTERVALS * interval
        self._next_check = time.monotonic() + self._check_interval
        self._next_foreign_check = 0.0
        self._lost: set[int] = set()  # entries that were missing at the last check
        self._skipped: int | None = None  # the last skip that was reported as a gap
        self._missed: int | None = None  # an entry that a reader on any node could not find
        self._log = log
        self._cluster = cluster
        self._metadata = metadata
        self._archive = archive
        self._stopping = threading.Event()
        self._threads = [
            threading.Thread(target=self._run, args=(work,), name=name, daemon=True)
            for name, work in (("archiving", self._reconcile), ("archive-survey", self._check_store))
        ]
        archive.on_foreign = self._record_foreign
        rpc.register(cluster, _MISSING_RPC, self._handle_missing)
        rpc.register(cluster, _FILES_RPC, self._handle_files)

    def start(self) -> None:
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop the threads, without waiting for one that is blocked on the object store."""
        self._stopping.set()
        for thread in self._threads:
            if thread.ident is not None:
                thread.join(_INTERVAL)

    @property
    def last_error(self) -> Text:
        """Why archiving has stopped, whichever node detected it; empty if it is working."""
        stored = self._log.state.metadata.archive
        url = self._archive.url
        conflict = stored is not None and stored.foreign == url
        stalled = (
            f"{url} is not responding: see the node's log"
            if time.monotonic() - self._progress_at > _STALL_TIMEOUT
            else ""
        )
        return _conflict_message(url) if conflict else read_message(self._archive.state.error) or stalled

    @property
    def gap(self) -> str:
        """The description of a gap that appeared in the archive within the last day; empty if there is none."""
        gap = self._log.state.metadata.archive_gap
        return gap.text if gap is not None and time.time() - gap.time < _GAP_REPORT_PERIOD else ""

    def _record_gap(self, text: str) -> None:
        """Log a gap and record it in the cluster metadata, so that later leaders report it. Raises ConsensusError."""
        logger.error("%s", text)
        value = Metadata.archive_gap.to(RecordedGap(int(time.time()), text))
        self._metadata.update(self._cluster.leader_term(), lambda _: value, time.monotonic() + _TIMEOUT)

    def _record_foreign(self, names: Sequence[str]) -> None:
        """Commit the names of the other clusters' archives that status reports. Raises RetryLaterError."""
        # A cluster that was forced from another one's log has that history, and is meant to upload beside it.
        change = Metadata.foreign_archives.to(() if is_successor(self._cluster.cluster_id) else names)
        try:
            self._metadata.commit(self._cluster.leader_term(), lambda _: change, "the list of other archives")
        except ConsensusError as error:
            raise RetryLaterError(str(error)) from error

    def _forget_moved_archives(self) -> None:
        """Stop reporting the other clusters' archives that are no longer at this cluster's URL."""
        known = self._log.state.metadata.foreign_archives
        if known and self._cluster.is_leader and time.monotonic() >= self._next_foreign_check:
            self._next_foreign_check = time.monotonic() + _FOREIGN_INTERVAL
            if len(left := sorted(set(known).intersection(self._archive.names()))) < len(known):
                self._record_foreign(left)

    def _run(self, work: Callable[[], None]) -> None:
        last_error = ""
        while not self._stopping.wait(_INTERVAL):
            try:
                work()
                last_error = ""
            except (ConsensusError, StoreError, OSError) as error:
                if str(error) != last_error:
                    logger.info("archive maintenance failed and will be retried: %s", error)
                last_error = str(error)

    def _reconcile(self) -> None:
        is_leader = self._cluster.is_leader
        if not is_leader or self._archive.state.stored is not None:
            self._progress_at = time.monotonic()
        if is_leader:
            self._update_coverage()
        else:  # the next leader may replace the entries that were not committed
            self._samples.clear()
            self._latest = Coverage()
        if is_leader and self._new_part(self._log.state.metadata):
            self._metadata.update(self._cluster.leader_term(), self._new_part, time.monotonic() + _TIMEOUT)
        stored = self._log.state.metadata.archive
        report = self._archive.state
        url = self._archive.url
        if stored is not None:
            writes = is_leader and stored.cluster == self._cluster.cluster_id and stored.foreign is None
            if writes and report.conflict == stored.parts[-1].name:
                found = Metadata.archive.to(replace(stored, foreign=url))
                self._metadata.update(self._cluster.leader_term(), lambda _: found, time.monotonic() + _TIMEOUT)
                logger.error("%s", _conflict_message(url))
            self._archive.set_parts(stored.parts, writes=writes)
        if is_leader and report.skipped not in (None, self._skipped):
            self._record_gap(self.gap or "binlogs were purged before they were archived")
            self._skipped = report.skipped
        if (corrupt := self._archive.state.corrupt) is not None:
            self._cluster.repairer.report(corrupt)

    def _update_coverage(self) -> None:
        """Update `archived` from the source's time. Arrival times would mislead: the cluster may be hours behind."""
        now = time.time()
        source = self._source()
        # Read after the source's status, and with the entries that await a quorum: they have commits of that time.
        latest = sample_coverage(self._latest, source, self._cluster.last_index, self._log.state.timestamp, now)
        self._latest = latest
        if self._samples and self._samples[-1].entry_index == latest.entry_index:
            self._samples.pop()
        self._samples.append(latest)
        stored = self._archive.state.stored
        archived = self.archived
        while self._samples and self._samples[0].entry_index <= (stored or 0):
            archived = self._samples.popleft()
        # This works without samples, too.
        if stored is not None and self._log.first_index <= stored < self._log.state.visible_index:
            written = float(self._log.records_from(stored, stored)[0]["timestamp"])
            archived = archived._replace(time=max(archived.time, min(written, latest.time)))
        self.archived = archived

    def _check_store(self) -> None:
        """List the archive-only binlog files, and check the archive for gaps. This may block on the object store."""
        state = self._log.state
        if state.metadata.archive is None:
            return
        self._forget_moved_archives()
        if state.file is not None and state.file.start_index < self._log.first_index:
            return  # a new data directory, which does not know yet where that file ends
        if files := unlisted_files(self._log.directory, state, self._files_before):
            self._log.add_files(files)
            logger.info("binlogs %s to %s are only in the archive", files[0].name, files[-1].name)
        elif time.monotonic() >= self._next_check:
            self._next_check = time.monotonic() + self._check_interval
            missed = None
            with contextlib.suppress(RetryLaterError):  # corruption is reported by the reader that hits it
                missed = self._missing_entry()
            if self._cluster.is_leader:
                self._handle_missing(missed)
                self._purge_before_gap()
                self._check_active_binlog()
            elif missed is not None:
                rpc.call_leader(self._cluster, _MISSING_RPC, missed, _TIMEOUT)

    def _files_before(self, index: int, oldest: int) -> Iterable[FileInfo]:
        """Return a batch of the binlog files before entry `index`, newest first, down to the id `oldest`. Ask the
        leader before the archive: that is faster and needs no object store.
        """
        if not self._cluster.is_leader:
            with contextlib.suppress(rpc.RpcError):
                rows = rpc.call_leader(self._cluster, _FILES_RPC, index, _TIMEOUT)
                if isinstance(rows, list) and (files := [FileInfo(*row) for row in rows if row[0] >= oldest]):
                    return files
        # Each file costs a request. The first batches are small, because replicas mostly wait for recent files.
        known = CatalogueReader(self._log.directory)
        count = min(_MAX_FILES, _FIRST_FILES * max(1, (known.last_id - known.first_id) // _FIRST_FILES))
        return islice(self._archive.files_before(index, oldest), count)

    def _handle_files(self, index: object) -> object:
        """Return the binlog files before entry `index` to a follower; None if no known file starts there."""
        with contextlib.suppress(StoreError):
            known = CatalogueReader(self._log.directory)
            file = known.first_file_from(index, known.first_id, known.last_id) if isinstance(index, int) else None
            if file is not None and file.start_index == index:
                return [item.to_row() for item in known.range(file.id - _MAX_FILES, file.id - 1)][::-1]
        return None

    def _check_active_binlog(self) -> None:
        """Report a gap if the bucket has expired the beginning of the active binlog, as with an idle source."""
        file = self._log.state.file
        if file is not None and not self.gap and (self._archive.oldest(file.start_index) or 0) > file.start_index:
            self._record_gap(
                f"the beginning of {file.name} is missing from the archive: run FLUSH BINARY LOGS on the source"
            )

    def _missing_entry(self) -> int | None:
        """Return an index that the archive lacks but this node needs, for a reader or to list older files."""
        state = self._log.state
        known = CatalogueReader(self._log.directory)
        index = self._archive.state.missing or 0
        if state.oldest_file < known.first_id <= known.last_id:
            index = max(index, known.get(known.first_id).start_index)
        return index if index >= state.first_index and self._archive.oldest(index) != index else None

    def _handle_missing(self, missed: object) -> None:
        if isinstance(missed, int):
            self._missed = missed

    def _first_boundary(self) -> int:
        """Return the first local index at a transaction boundary. A part must not start inside a transaction."""
        index = self._log.retained_index
        state = self._log.state_at(index - 1)
        while state.open_index is not None and index <= self._log.commit_index:
            record = self._log.records_from(index, index)[0]
            index += 1
            if record["kind"] == Kind.CANCEL or record["flags"] & Flag.LAST:
                break
        return index

    def _purge_before_gap(self) -> None:
        """Purge the log up to the first file after any missing objects, and report that. Lifecycle rules may delete old
        objects, and administrators any. An object counts as missing after two consecutive checks.
        """
        state = self._log.state
        first = state.first_index
        oldest = state.oldest_file
        wanted = {item for item in (first, self._missed or 0, *self._lost) if first <= item < self._log.first_index}
        next_stored = {index: self._archive.oldest(index) or index for index in wanted}
        before, self._lost = self._lost, {index for index in wanted if next_stored[index] > index}
        found = max((next_stored[index] for index in before & self._lost), default=None)
        if found is None:
            return
        known = CatalogueReader(self._log.directory)
        local = self._log.first_index  # keep what is on the disks, whatever the bucket has lost
        file = known.first_file_from(min(found, local), oldest, min(state.file_id, known.last_id))
        if file is None or (file.id == known.first_id and found < min(file.start_index, local)):
            return  # older files may be complete, but not listed yet
        if found == next_stored[first]:
            logger.info("purging the binlogs before %s, which have expired in the archive", file.name)
        else:
            self._record_gap(f"objects were deleted from the middle of the archive: purging binlogs before {file.name}")
        self._purge(file.name)

    def _new_part(self, metadata: Metadata) -> Changes:
        """Return the metadata change that starts a new archive part, or an empty dict if none is needed."""
        known = metadata.archive or StoredArchive()
        cluster = self._cluster.cluster_id
        if known.parts and known.cluster == cluster and known.foreign in (None, self._archive.url):
            return {}
        first = self._first_boundary()
        # the log may still include entries from earlier parts
        earlier = [part for part in known.parts if part.first < first] if self._log.state.first_index < first else []
        return Metadata.archive.to(StoredArchive(cluster, [*earlier, Part(secrets.token_hex(8), first)]))
