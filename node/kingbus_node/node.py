"""One node: starts its components in order, and stops them in roughly the reverse order.

Start: configuration, log (with crash recovery), reserve session, Raft, serve processes, admin API, read lease, leader
tasks, and the watcher of the configuration file. A failure raises ``FatalError`` with a message for the user, and the
components already started are stopped.

Stop: the node reports that it is not ready, stops the source reader at a transaction boundary, transfers leadership,
disconnects the replicas, stops the admin API and Raft, and syncs the log. A second signal ends the process at once; the
log then recovers as after any crash. If Kubernetes is deleting the whole cluster, the source is released before that.
"""

import contextlib
import logging
import os
import shutil
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus_node import __version__
from kingbus_node.admin import binlog_search
from kingbus_node.admin import status as admin_status
from kingbus_node.admin.archived_files import FileStarts
from kingbus_node.admin.backend import NodeBackend
from kingbus_node.admin.commands import AdminCommands
from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.serve_backend import ServeBackend
from kingbus_node.admin.server import AdminError, AdminServer
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.filtered_recorder import FilteredRecorder
from kingbus_node.cluster.options import ClusterOptions, PeerTlsError
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.loader import ConfigError, load
from kingbus_node.config.schema import Config
from kingbus_node.config.watcher import ConfigWatcher
from kingbus_node.failover.controller import FailoverController
from kingbus_node.failover.faults import crash_wait_with_kept_address
from kingbus_node.failover.nodes import INFO_SERVE, replica_address
from kingbus_node.failover.release import release_source
from kingbus_node.failover.sites.hosts import own_info
from kingbus_node.failover.state import read_fallback, readers_with_room, routed_server
from kingbus_node.failover.topology import Topology
from kingbus_node.healing.errant_files import ErrantFiles
from kingbus_node.healing.healer import Healer
from kingbus_node.healing.rewind_process import NodeServices
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.reserve_keeper import ReserveKeeper
from kingbus_node.ingest.switch import SourceSwitcher
from kingbus_node.kube.api import expected_cluster
from kingbus_node.kube.deletion import Deletion
from kingbus_node.kube.leader_service import LeaderService
from kingbus_node.kube.read_service import ReadService
from kingbus_node.kube.source_service import Routing, SourceService
from kingbus_node.raft.errors import ConsensusError, OutdatedLogError
from kingbus_node.retention.controller import NO_ARCHIVE, RetentionController, policy_of
from kingbus_node.retention.disks import ClusterDisks
from kingbus_node.retention.known_replicas import KnownReplicas
from kingbus_node.serve.read_lease import ReadLease
from kingbus_node.serve.settings import ServedRetention, ServeOptions
from kingbus_node.serve.stale_logins import StaleLogins
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.serve.tls import TlsError
from kingbus_node.serve.users import UsersError, UsersFileCheck
from kingbus_node.source.settings import check_reload
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.scrub import Scrub
from kingbus_node.util import audit, logging_setup
from kingbus_node.util.files import exists
from kingbus_node.util.last_release import FEATURE_FLAGS
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.signals import ShutdownSignal, catch_shutdown_signals
from kingbus_node.util.startup import raise_open_file_limit
from kingbus_node.util.suggestions import suggest
from kingbus_node.util.systemd import sd_notify

if TYPE_CHECKING:  # only a node with an archive imports these
    from kingbus_node.admin.archive_bootstrap import Bootstrap
    from kingbus_node.archive.client import ArchiveClient
    from kingbus_node.archive.controller import ArchiveController
    from kingbus_node.archive.existing import ExistingArchives

logger = logging.getLogger(__name__)

_POLL_INTERVAL = 0.5
_INGEST_STOP_TIMEOUT = 5.0
_TRANSFER_TIMEOUT = 5.0
_RELEASE_TIMEOUT = 45.0  # more than the 30 s of a DNS cache, and less than a pod's grace period
SET_ASIDE = "log-set-aside"
"""The directory, next to the log, that keeps an outdated log while the node copies the cluster's."""
_REPAIR_TIMEOUT = 5.0  # how long a read of a corrupt segment waits for its repair
_SWITCH_INTERVAL = 0.0005  # Python's thread switch interval: see docs/decisions/0011-links-and-loop.md


class FatalError(Exception):
    """An error that keeps the node from starting or continuing. The message is for the user."""


class StaleDataError(FatalError):
    """The data directory is an old copy, such as a backup. The node can restart with an empty log and catch up."""


def run(path: Path) -> int:
    """Run a node with the given configuration file until it gets a stop signal. Returns the exit code."""
    warnings: list[str] = []
    try:
        config = load(path, warn=warnings.append)
    except ConfigError as error:
        sys.stderr.write(f"kingbus: {error}\n")
        return 1
    logging_setup.configure(config.log.level, config.log.format)
    audit.ignore_log_level()
    sys.setswitchinterval(_SWITCH_INTERVAL)
    raise_open_file_limit()
    logger.info("starting", extra={"node": config.node.name, "version": __version__, "pid": os.getpid()})
    for warning in warnings:
        logger.warning("%s", warning)
    with catch_shutdown_signals() as stop_signal, _collect_crashes() as crashes:
        while not stop_signal.wait(0):
            node = Node(config, path)
            try:
                node.start()
                sd_notify("READY=1")
                node.wait(stop_signal, crashes)
                node.release_if_deleted()
            except StaleDataError as error:
                logger.warning("%s", error)
                node.stop()
                config = node.config
                set_log_aside(config)
            except FatalError as error:
                logger.critical("%s", error)
                return 1
            finally:
                node.stop()
    logger.info("stopped")
    return 0


def set_log_aside(config: Config) -> None:
    """Move the log aside, so that the node starts with an empty one. The other nodes have all of its contents."""
    data = config.node.data_dir
    old = data / "log"
    kept = data / SET_ASIDE
    shutil.rmtree(kept, ignore_errors=True)
    old.rename(kept)
    fsync_directory(data)
    logger.warning("moved the old log to %s; it is deleted when this node votes again or needs the space", kept)


class Node:
    """The components of one node. Call ``start`` and ``stop`` once each; `backend` exists after the start."""

    def __init__(self, config: Config, path: Path) -> None:
        """`config` was loaded from the file `path`."""
        self._live = LiveConfig(config)
        self._watcher = ConfigWatcher(path, self._live, lambda *change: check_reload(self._log.state.metadata, *change))
        self._cleanup = contextlib.ExitStack()
        self._stopping = threading.Event()
        self._metrics = Metrics(__version__)
        self._users_file = UsersFileCheck(config.serve.users_file)
        self._archive = self._create_archive(config)
        self._supervisor = Supervisor(self._serve_options())
        self.backend: NodeBackend
        self._log: Log
        self._cluster: Cluster
        self._bootstrap: Bootstrap | None = None
        self._existing: ExistingArchives | None = None
        self._lease: ReadLease
        self._ingest: IngestManager
        self._release_source: Callable[[float], None]
        self._is_deleted = False
        self._archiver: ArchiveController | None = None

    @property
    def config(self) -> Config:
        return self._live.current

    def start(self) -> None:
        """Start all components. Raises ``FatalError``; call ``stop`` in either case."""
        try:
            self._start()
        except (OSError, StoreError, ConsensusError, AdminError) as error:
            raise FatalError(str(error)) from error

    def _start(self) -> None:
        config = self.config
        live = self._live
        directory = config.node.data_dir / "log"
        try:
            self._log = Log.open(directory, segment_bytes=config.storage.segment_bytes)
        except OSError as error:
            raise FatalError(f"node.data_dir {config.node.data_dir} cannot be used: {error}") from error
        # Callbacks run last to first. The stop order is not exactly the reverse of the start order.
        self._cleanup.callback(self._log.close)
        if self._archive is not None:
            self._archive.start()
            self._cleanup.callback(self._archive.stop)
            self._log.set_remote(self._archive)
        reader = LogReader(
            directory,
            on_corruption=lambda error: self.wait_repaired(error.segment or 0, _REPAIR_TIMEOUT),
            remote=self._archive,
        )
        self._log.on_drop = reader.close_purged
        archived_files = None if self._archive is None else FileStarts(self._archive.file_start)
        binlog_index = binlog_search.BinlogIndex(reader, archived_files)
        self._cleanup.callback(reader.close)
        reserve = ReserveKeeper(live, self._log)
        self._cleanup.callback(reserve.stop)
        reserve.start()
        self._cluster = cluster = self._start_raft()
        reserve.is_voter = lambda: cluster.is_voter
        self._cleanup.callback(cluster.close)
        self._lease = ReadLease(cluster, self._log, config.raft.isolation)
        self._cleanup.callback(self._lease.stop)
        self._ingest = IngestManager(live, self._log, cluster, reserve, cluster.attach_feed, self._metrics.observe_ack)
        connections = self._supervisor.connections
        known = KnownReplicas(config.node.data_dir / "replicas.json", self._log, cluster, connections)
        disks = ClusterDisks(cluster, self._log, config.storage.min_free_bytes, has_archive=self._archive is not None)
        policy = policy_of(config.storage)
        clock = self._ingest.source_clock
        retention = RetentionController(
            self._log, cluster, policy, clock=clock, readers=known, disks=disks, archive=self
        )
        if self._archive is not None:
            from kingbus_node.admin.archive_bootstrap import Bootstrap
            from kingbus_node.archive.controller import ArchiveController
            from kingbus_node.archive.existing import ExistingArchives

            self._bootstrap = Bootstrap(live, self._log, cluster)
            self._existing = ExistingArchives(config.archive, lambda: cluster.is_new)
            self._cleanup.callback(self._existing.stop)
            self._existing.start()
            cluster.bootstrap_advice = self._empty_node_advice
            purge = retention.purge_lost
            interval = config.archive.interval
            metadata = self._ingest.metadata
            source = self._ingest.status
            self._archiver = ArchiveController(self._log, cluster, metadata, self._archive, purge, interval, source)
            self._cleanup.callback(self._archiver.stop)
            self._archiver.start()
        switcher = SourceSwitcher(live, self._log, cluster, self._ingest, connections.replicas)
        filtered_users = self._users_file.filtered_users
        table_filters = self._users_file.table_filters
        recorder = FilteredRecorder(self._log, cluster, self._ingest.metadata, connections.take_filtered)
        logins = StaleLogins(cluster, connections.stale_logins)
        failover = FailoverController(live, self._log, cluster, self._ingest, switcher, filtered_users, logins.current)
        errant_files = ErrantFiles(config, cluster, self._archive, lambda: self._log.state.metadata)
        healer = Healer(
            failover.topology, failover.doubts, NodeServices(cluster, connections, errant_files, self._find)
        )
        self._release_source = partial(release_source, failover.topology, cluster, (healer.thread, failover.thread))
        commands = AdminCommands(
            live, self._log, cluster, self._ingest, retention, switcher, failover, self._init_warnings, table_filters
        )
        serve_backend = ServeBackend(live, self._log, cluster, self._ingest, commands, self._lease)
        scrub = Scrub(directory, config.storage.scrub, lambda corruptions: self.backend.report_corruption(corruptions))
        self.backend = NodeBackend(
            live=live,
            watcher=self._watcher,
            log=self._log,
            reader=reader,
            binlog_index=binlog_index,
            cluster=cluster,
            lease=self._lease,
            ingest=self._ingest,
            failover=failover,
            errant_files=errant_files,
            retention=retention,
            supervisor=self._supervisor,
            known_replicas=known,
            users_file=self._users_file,
            scrub=scrub,
            count_corruption=self._metrics.count_corruption,
            archive=self._archive,
            archive_controller=self._archiver,
            archived_index=self.archived_index,
            bootstrapper=None if self._bootstrap is None else self._bootstrap.start,
            is_stopping=self._stopping.is_set,
        )
        admin = AdminServer(config.admin, config.node.name, self.backend, commands, self._metrics)
        self._cleanup.callback(admin.stop)
        self._cleanup.callback(known.file.stop)
        self._cleanup.callback(recorder.stop)
        self._cleanup.callback(logins.stop)
        self._cleanup.callback(self._supervisor.stop)
        self._cleanup.callback(self._transfer_leadership)
        self._cleanup.callback(self._ingest.stop, _INGEST_STOP_TIMEOUT)  # commits wait from here until the transfer
        self._cleanup.callback(retention.stop)
        self._cleanup.callback(failover.thread.stop)
        self._cleanup.callback(failover.source_watch.stop)
        self._cleanup.callback(healer.thread.stop)
        self._cleanup.callback(errant_files.stop)
        self._cleanup.callback(scrub.stop)
        self._cleanup.callback(self._watcher.stop)
        live.subscribe(partial(self._on_reload, retention))
        live.subscribe(lambda reloaded: admin.access.reload(reloaded.admin))
        cluster.add_commit_listener(self._on_commit)
        self._start_kube_services(failover.topology)
        known.file.start()
        self._start_serving(serve_backend)
        self._users_file.problem()  # read it while it is valid, in case it is broken later
        recorder.start()
        logins.start()
        self._metrics.attach(self.backend)
        admin.start()
        self._lease.start()
        self._ingest.start()
        cluster.add_term_listener(self._ingest.set_leader_term)
        failover.thread.start()
        cluster.add_term_listener(failover.thread.set_term)
        failover.source_watch.start()
        errant_files.start()
        healer.thread.start()
        cluster.add_term_listener(healer.thread.set_term)
        retention.start()
        scrub.start()
        self._watcher.start()

    def _on_reload(self, retention: RetentionController, config: Config) -> None:
        retention.policy = policy_of(config.storage)
        self._supervisor.connections.set_retention(ServedRetention.of(config))
        logging_setup.set_level(config.log.level)

    def _find(self, gtid: str) -> tuple[str, int]:
        found = self.backend.find(None, gtid)
        return found.file, found.position

    def _empty_node_advice(self) -> Text:
        if self._bootstrap is not None and (step := self._bootstrap.progress):
            return Message(suggest("init --from-archive"), f" is running: {step}")
        return "" if self._existing is None else self._existing.advice()

    def _init_warnings(self) -> Sequence[Text]:
        return self._existing.warnings() if self._existing is not None and self._cluster.is_new else ()

    def _start_raft(self) -> Cluster:
        config = self.config
        published = {
            admin_status.INFO_ADMIN: admin_status.admin_url(config, config.admin.listen),
            INFO_SERVE: replica_address(config),
            **FEATURE_FLAGS,
            **own_info(),
        }
        options = ClusterOptions.of(
            config.raft,
            info={key: str(address) for key, address in published.items() if address is not None},
            min_free_bytes=config.storage.min_free_bytes,
            own_cluster=expected_cluster(),
        )
        try:
            return Cluster(
                self._log,
                config.node.name,
                options,
                on_sync=self._metrics.observe_fsync,
                on_commit=self._metrics.observe_commit,
                on_corruption=self._metrics.count_corruption,
            )
        except PeerTlsError as error:
            raise FatalError(f"raft.tls: {error}") from error

    def _transfer_leadership(self) -> None:
        """Transfer leadership before the replicas are disconnected, which is faster than waiting for an election."""
        cluster = self._cluster
        if cluster.failure is not None or len([member for member in cluster.members() if member.role != "learner"]) < 2:
            return
        if cluster.is_leader and not self._is_deleted:  # a successor would make commits wait again
            try:
                name = cluster.membership.transfer(None, time.monotonic() + _TRANSFER_TIMEOUT)
                logger.info("transferred leadership to %s", name)
            except ConsensusError as error:
                logger.warning("cannot transfer leadership: %s", error)
        cluster.suspend("the node is being stopped")
        self._ingest.await_hand_over()

    def _start_kube_services(self, topology: Topology) -> None:
        """In Kubernetes, start the threads that update the cluster's Services while this node leads."""
        routing = Routing(
            lambda: routed_server(self.config, self._log.state.metadata),
            topology.identified_ip,
            topology.is_same_server,
            lambda server: crash_wait_with_kept_address(self.config, topology.metadata, server),
        )
        fallback = replace(routing, server=lambda: read_fallback(self.config, topology.metadata))
        source = SourceService.in_pod(routing)
        reads = ReadService.beside(source, fallback, lambda: readers_with_room(topology.metadata)) if source else None
        for service in (LeaderService.in_pod(), source, reads):
            if service is not None:
                self._cleanup.callback(service.thread.stop)
                service.thread.start()
                self._cluster.add_term_listener(service.thread.set_term)

    def _start_serving(self, backend: ServeBackend) -> None:
        listen = self.config.serve.listen
        try:
            self._supervisor.start(backend, self)
        except UsersError as error:
            raise FatalError(f"serve.users_file: {error}") from error
        except TlsError as error:
            raise FatalError(f"serve.tls: {error}") from error
        except OSError as error:
            raise FatalError(f"serve.listen {listen}: {error}") from error

    def _on_commit(self, index: int) -> None:
        """Wake the waiters for a commit, the semi-sync acknowledgement first. Runs in the Raft thread."""
        self._ingest.committed(index)
        self._supervisor.wake()

    def _serve_options(self) -> ServeOptions:
        config = self.config
        serve = config.serve
        return ServeOptions(
            log_dir=config.node.data_dir / "log",
            keys_dir=config.node.data_dir / "keys",
            users_file=serve.users_file,
            host=serve.listen.host,
            port=serve.listen.port,
            workers=serve.worker_count(os.cpu_count() or 1),
            server_id=serve.server_id,
            version=serve.advertised_version,
            tls_certificate=serve.tls.cert,
            tls_key=serve.tls.key,
            tls_ca=serve.tls.ca,
            tls_require=serve.tls.require,
            compression_algorithms=serve.compression_algorithms,
            max_connections=serve.max_connections,
            max_query_connections=serve.max_query_connections,
            read_lease=config.raft.isolation,
            archive_cache=None if self._archive is None else self._archive.directory,
            retention=ServedRetention.of(config),
        )

    @staticmethod
    def _create_archive(config: Config) -> ArchiveClient | None:
        if config.archive.url is None:
            return None
        from kingbus_node.archive.client import ArchiveClient

        return ArchiveClient(config)

    def archived_index(self) -> int | None:
        """Return the last archived log index, None if unknown, or `NO_ARCHIVE`. If binlogs are only in an archive but
        archive.url is not set, return 0, which pauses retention.
        """
        if self._archive is not None:
            return self._archive.state.stored
        state = self._log.state
        return 0 if state.metadata.archive is not None and state.first_index < self._log.first_index else NO_ARCHIVE

    def is_archived(self, index: int) -> bool:
        return self._archive is not None and self._archive.oldest(index) == index

    def fetch(self, index: int, seconds: float) -> None:
        assert self._archive is not None  # workers fetch only if they were given an archive cache
        self._archive.fetch(index, seconds)

    def wait_repaired(self, entry: int, seconds: float) -> bool:
        if self._archive is not None and entry < self._log.first_index:
            self._archive.evict(entry)
            return True
        return self._cluster.repairer.wait_repaired(entry, seconds)

    def wait(self, stop_signal: ShutdownSignal, crashes: Sequence[str] = ()) -> None:
        """Wait for a stop signal. Raises ``FatalError`` if the node cannot continue or a thread has crashed."""
        while not stop_signal.wait(_POLL_INTERVAL):
            self._clear_old_log()
            if crashes:
                raise FatalError(f"the thread {crashes[0]} crashed with an internal error; see the traceback above")
            failure = self._cluster.failure
            if isinstance(failure, OutdatedLogError):
                raise StaleDataError(f"{failure}. This node restarts with an empty log and copies the leader's")
            if failure is not None:
                raise FatalError(f"cannot write to the log: {failure}")

    def release_if_deleted(self) -> None:
        """Release the source if this pod is stopping because its whole cluster is being deleted."""
        deadline = time.monotonic() + _RELEASE_TIMEOUT
        deletion = Deletion.in_pod()
        self._is_deleted = deletion is not None and deletion.confirm(deadline)
        if self._is_deleted:
            logger.warning("the cluster is being deleted, with the source's Service: point applications at the source")
            self._release_source(deadline)

    def _clear_old_log(self) -> None:
        """Delete the log that was set aside once this node votes again, or needs the space to catch up."""
        kept = self.config.node.data_dir / SET_ASIDE
        cluster = self._cluster
        if not exists(kept):
            return
        if cluster.has_quorum_contact and cluster.is_voter:
            reason = "this node votes again"
        elif cluster.leader is not None and cluster.lacks_space:
            reason = f"the space is needed to copy the log from {cluster.leader}"
        else:
            return
        shutil.rmtree(kept, ignore_errors=True)
        logger.info("deleted the old log in %s: %s", kept, reason)

    def stop(self) -> None:
        self._stopping.set()
        self._cleanup.close()


@contextlib.contextmanager
def _collect_crashes() -> Iterator[Sequence[str]]:
    """Log uncaught exceptions in threads, and yield a list that collects the names of those threads."""
    names: list[str] = []

    def on_crash(args: threading.ExceptHookArgs) -> None:
        name = args.thread.name if args.thread is not None else "?"
        error = args.exc_value or args.exc_type()
        logger.critical("the thread %s crashed", name, exc_info=(args.exc_type, error, args.exc_traceback))
        names.append(name)

    before, threading.excepthook = threading.excepthook, on_crash
    try:
        yield names
    finally:
        threading.excepthook = before
