"""Bootstraps a cluster from an archive after all disks are lost, with the same files, positions and GTIDs.

1. The newest binlog file is downloaded into a staging directory, without any incomplete last transaction. Older files
   are read from the bucket as usual. Until step 2 ends the node counts as empty, also after a crash.
2. A new term appends the metadata that may be out of date (`_new_metadata`), and this node as the only member. One
   durable write then installs the staged log together with the cluster id.
3. An archive that grows has a live cluster. The node remembers that, because an idle cluster looks like a lost one.
4. If several nodes get the command, the object store picks one: each first tries to create the same claim object. The
   claim holds until more binlogs are archived, however long that takes, since the new cluster may be waiting for voters
   or for the store. So its name has the last binlog position, which a cluster's own entries do not change.

With ``continue_archive``, the cluster starts empty only once the store has shown that it holds no binlogs.
"""

import logging
import secrets
import shutil
import threading
import time
import uuid
from collections.abc import Callable
from concurrent import futures
from concurrent.futures import Future
from contextlib import closing
from typing import Final

from kingbus_node.admin.bodies import BootstrapRequest
from kingbus_node.api.cluster import BootstrapResult
from kingbus_node.archive.cache import unpack
from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.format import ObjectError, ObjectMetadata, headers_in
from kingbus_node.archive.ranges import end_state
from kingbus_node.archive.select_archive import NoArchiveError, open_archive
from kingbus_node.cluster.bootstrap import CLAIM_SECONDS
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.schema import Config
from kingbus_node.ingest.source_choice import describe_choices
from kingbus_node.ingest.switch import COMMIT_TIMEOUT, as_rejection
from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.source import settings
from kingbus_node.store.entry import Entry, Flag, Kind, Meta, parse, prepare
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, ContinuedArchive, Metadata, Part, ReadRoute, StoredArchive
from kingbus_node.store.state import LogState
from kingbus_node.store.transfer import stage
from kingbus_node.util.errors import CommandRejected
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

logger = logging.getLogger("kingbus_node.restore.bootstrap")  # a public name

STAGING_DIRECTORY: Final = "from-archive"  # the staging directory for the new log, inside the log's directory
_PROGRESS_AFTER: Final = 30.0  # seconds after which the caller gets a progress report instead of the result
_MAX_WATCH: Final = 120.0  # the most seconds to watch an archive for growth, however long ``archive.interval`` is
_MAX_CLAIM: Final = 200  # the most bytes of a claim to read
_CLAIM_DELAY: Final = 3.0  # before reading a claim back: of two simultaneous uploads, some stores keep the later
_NO_RAFT_LISTEN: Final = (
    "raft.listen is not set, so this node has already bootstrapped its own cluster: set raft.listen (127.0.0.1:7401 "
    "will do for a single node), and start it with an empty data directory"
)


class Bootstrap:
    """The bootstrap from an archive, which runs in the background. Thread-safe."""

    def __init__(self, live: LiveConfig, log: Log, cluster: Cluster) -> None:
        self._live = live
        self._cluster = cluster
        self._staging = log.directory / STAGING_DIRECTORY
        self._lock = threading.Lock()
        self._work: tuple[BootstrapRequest, Future[BootstrapResult]] | None = None
        self._growing: set[str] = set()
        self.progress = ""  # the current step; empty while no cluster is being started from the archive
        shutil.rmtree(self._staging, ignore_errors=True)

    def start(self, request: BootstrapRequest, wait: float | None = None) -> BootstrapResult:
        """Start the bootstrap, or join the running one, and return its result. If that takes over `wait` seconds,
        return the progress with ``fetching`` set; the caller then calls again. Raises CommandRejected.
        """
        if self._live.current.raft.listen is None:
            raise CommandRejected(_NO_RAFT_LISTEN)
        with self._lock:
            if self._work is None or (self._work[0] != request and self._work[1].done()):
                self._work = request, Future()
                threading.Thread(target=self._run, args=self._work, name="bootstrap", daemon=True).start()
            running, outcome = work = self._work
        if running != request:
            summary = Message("a different bootstrap is running on this node (from an earlier ", suggest("init"), ")")
            raise CommandRejected(summary, advice="restart the node to cancel it")
        if not futures.wait([outcome], _PROGRESS_AFTER if wait is None else wait).done:
            return BootstrapResult("", str(self._cluster.incarnation), fetching=True, progress=self.progress)
        with self._lock:
            if outcome.exception() is not None and self._work is work:
                self._work = None
        return outcome.result()

    def _run(self, request: BootstrapRequest, outcome: Future[BootstrapResult]) -> None:
        try:
            try:
                self.progress = f"looking for the end of {self._live.current.archive.url}"
                with as_rejection():
                    result = self._bootstrap(request)
            finally:
                self.progress = ""
            outcome.set_result(result)
        except Exception as error:  # noqa: BLE001 - raised again in the caller of `start`
            logger.warning("cannot bootstrap from the archive: %s", error)
            shutil.rmtree(self._staging, ignore_errors=True)
            known = isinstance(error, StoreError | OSError)
            outcome.set_exception(CommandRejected(Message(error)) if known else error)

    def _bootstrap(self, request: BootstrapRequest) -> BootstrapResult:
        config = self._live.current
        cluster = self._cluster
        if request.cluster_id == cluster.cluster_id:
            return BootstrapResult(cluster.cluster_id, str(cluster.incarnation))
        cluster.bootstrapper.check_new(request.cluster_id, None if request.disk is None else int(request.disk))
        cluster_id = request.cluster_id or str(uuid.uuid4())
        if (catalog := _find_archive(config, request)) is None:
            self.progress = "the archive holds no binlogs: starting with an empty log"
            deadline = time.monotonic() + COMMIT_TIMEOUT
            created = cluster.bootstrapper.bootstrap(cluster_id=cluster_id, voters=request.voters, deadline=deadline)
            return BootstrapResult(created.cluster_id, str(created.incarnation))
        newest = self._check_idle(catalog, None)
        deadline = time.monotonic() + CLAIM_SECONDS + min(config.archive.interval, _MAX_WATCH)
        only = Member(cluster.address, incarnation=cluster.incarnation, name=cluster.name)
        first, entries = _download(catalog, _file_start(*_download(catalog, newest.first)))
        logger.info("downloading entries %d to %d of archive %s", first.first, newest.last, catalog.parts[-1].name)

        def report(last: int) -> None:
            percent = 100 * (last + 1 - first.first) // (newest.last + 1 - first.first)
            self.progress = f"downloading the newest binlog: {percent} %"

        self._staging.mkdir()
        unpack(self._staging, first, entries)
        with closing(Log.open(self._staging, segment_bytes=config.storage.segment_bytes)) as log:
            end = _download_into(log, catalog, newest.last, report)
            metadata = _new_metadata(config, end, cluster_id, catalog, is_unattended=request.continue_archive)
            own = (
                Entry(Kind.STATE, meta=Meta(json=metadata)),
                Entry(Kind.CONFIGURATION, meta=Meta(members=Configuration((only,), request.voters).encode())),
            )
            log.append(prepare(entry).at(index, end.term + 1) for index, entry in enumerate(own, end.index + 1))
            staged = stage(log)
        warnings = _warnings(config, staged.state, _end_time(catalog, end))
        self.progress = f"checking for {max(0.0, deadline - time.monotonic()):.0f} s that the old cluster has stopped"
        time.sleep(max(0.0, deadline - time.monotonic()))
        self._check_idle(catalog, newest)
        # another node may have been bootstrapped from it meanwhile
        open_archive(config.archive, catalog.parts[-1].name, latest=True)
        self.progress = "claiming the archive and starting the cluster"
        self._claim(catalog, end)
        created = cluster.bootstrapper.bootstrap_staged(staged, cluster_id, time.monotonic() + COMMIT_TIMEOUT)
        for warning in warnings:
            logger.warning("%s", warning)
        return BootstrapResult(created.cluster_id, str(created.incarnation), warnings=warnings)

    def _check_idle(self, catalog: ArchiveCatalog, before: ObjectMetadata | None) -> ObjectMetadata:
        """Return the newest object. Raises CommandRejected if it is not `before`, or if this node has ever seen the
        archive grow: its cluster may be running.
        """
        name = catalog.parts[-1].name
        newest = catalog.newest()
        if newest is None:
            raise ObjectError(f"archive {name} is empty")
        if name in self._growing or before not in (None, newest):
            self._growing.add(name)
            raise CommandRejected(
                f"archive {name} has grown, so its cluster is still running: refusing to bootstrap a second one. If "
                "all its nodes have been permanently lost since, restart this node and try again. If this is to be a "
                "separate cluster, give it another archive.url"
            )
        return newest

    def _claim(self, catalog: ArchiveCatalog, end: LogState) -> None:
        """Create the claim object, so that only one node bootstraps from this archive. Raises CommandRejected if
        another node has it. The same data directory may claim it again, after a crash or a lost response.
        """
        position = 0 if end.file is None else end.file.end_pos
        bucket = catalog.bucket
        name = f"{catalog.parts[0].name}/claim-{end.file_id}-{position}"
        owner = f"disk {self._cluster.incarnation} ".encode()
        bucket.create(name, owner + f"of {self._cluster.name}".encode())
        time.sleep(_CLAIM_DELAY)
        if not (found := bucket.read(name, _MAX_CLAIM)).startswith(owner):
            raise CommandRejected(
                f"a cluster was already bootstrapped from this archive, on {found.decode(errors='replace')!r}: add "
                f"this node to it. If all its disks are permanently lost, delete {name} in {bucket.url} and try again"
            )


def _find_archive(config: Config, request: BootstrapRequest) -> ArchiveCatalog | None:
    """Return the archive to continue, or None if the request allows an empty log and there are no binlogs."""
    if request.from_archive:
        return open_archive(config.archive, request.archive, latest=True)
    try:
        catalog = open_archive(config.archive, latest=True)
    except NoArchiveError:
        return None
    return None if end_state(catalog).file is None else catalog


def _download(catalog: ArchiveCatalog, index: int) -> tuple[ObjectMetadata, bytes]:
    found = catalog.entries(index)
    if found is None:
        advice = Message("run ", suggest("archive verify"))
        raise ObjectError(f"the archive has a gap in its newest binlog, at entry {index}", advice=advice)
    return found


def _file_start(newest: ObjectMetadata, entries: bytes) -> int:
    """Return a log index in the object where the last binlog file starts. The download must begin with that object."""
    file = LogState.from_json(newest.snapshot).file
    begins = any(h.kind == Kind.DATA and h.flags & Flag.FILE_START for _, h in headers_in(entries))
    return newest.first if begins or file is None else file.start_index


def _download_into(log: Log, catalog: ArchiveCatalog, last: int, report: Callable[[int], None]) -> LogState:
    """Download complete transactions up to entry `last` into `log`, and return its state. `report` gets progress."""
    while log.last_index < last:
        report(log.last_index)
        obj, entries = _download(catalog, log.last_index + 1)
        view = memoryview(entries)
        wanted = []
        for at, header in headers_in(entries):
            if log.last_index < header.index <= obj.last:
                wanted.append(parse(view[at : at + header.size]))
        log.append(wanted)
    if (opened := log.tail_state.open_index) is not None:
        log.truncate_from(opened)
    return log.tail_state


def _new_metadata(
    config: Config, end: LogState, cluster: str, catalog: ArchiveCatalog, *, is_unattended: bool
) -> Changes:
    """Return the metadata that replaces the old cluster's.

    The old cluster acknowledged commits that this log lacks, so no server is protected. It may also have changed its
    source in its last seconds. Replicating from the old source would then acknowledge the commits that wait there, and
    make it writable. If that is possible, replication stays stopped until an administrator names the source.
    It always does if `is_unattended`: nobody has asked for this archive, so the servers may be new and empty.
    """
    parts = [*(part for part in catalog.parts if part.first <= end.index), Part(secrets.token_hex(8), end.index + 1)]
    metadata = Metadata.archive.to(StoredArchive(cluster, parts)) | Metadata.cluster_uuid.to(str(uuid.uuid4()))
    metadata |= Metadata.protected.to(()) | Metadata.promotion.to(None) | Metadata.read_route.to(ReadRoute())
    metadata |= Metadata.foreign_archives.to(()) | Metadata.source_starts.to(None)
    promotes = config.source.failover.mode != "off" or end.metadata.writable is not None
    if is_unattended or promotes or settings.first_endpoint(config, end.metadata) not in config.source.endpoints:
        metadata |= Metadata.settings.to(settings.with_stopped(config, end.metadata, True))
        continued = ContinuedArchive(catalog.parts[-1].name, end.metadata.settings.switches)
        metadata |= Metadata.writable.to(False) | Metadata.continued_archive.to(continued)
    return metadata


def _end_time(catalog: ArchiveCatalog, end: LogState) -> float:
    """Return the Unix time up to which the source's commits are archived. It is the last event's time, because the
    cluster may have lagged or been disconnected, but never later than that entry reached the cluster.
    """
    obj = catalog.lookup(end.index)
    times = [] if obj is None else [at for index, at in obj.times if index <= end.index]
    return min(filter(None, (max(times, default=0) / 1000, end.timestamp)), default=0)


def _warnings(config: Config, state: LogState, timestamp: float) -> list[Text]:
    when = time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(timestamp))
    extent = (
        f"the archive ends at {when}, {max(0.0, time.time() - timestamp):.0f} s ago. Later transactions must come "
        f"from {settings.first_endpoint(config, state.metadata)}; if that server is lost too, they may be lost even if "
        "they were acknowledged"
    )
    warnings: list[Text] = [extent]
    if state.metadata.settings.stopped:
        source = settings.first_endpoint(config, state.metadata)
        advice = describe_choices(config, state.metadata) or Message("To resume, run ", suggest("source start"))
        warnings.append(Message(f"replication is stopped. The last known source is {source}. ", advice))
    return warnings
