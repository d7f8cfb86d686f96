"""One node: starts its components in order, and stops them in roughly the reverse order.

Start: configuration, log (with crash recovery), Raft, serve processes, admin API, read lease, leader tasks. A failure
raises ``FatalError`` with a message for the user, and the components already started are stopped.

Stop: the node reports that it is not ready, stops the source reader at a transaction boundary, transfers leadership,
disconnects the replicas, stops the admin API and Raft, and syncs the log. A second signal ends the process at once; the
log then recovers as after any crash.
"""

from __future__ import annotations

import contextlib
import logging
import os
import shutil
import sys
import threading
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from http import HTTPStatus
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus_node import __version__
from kingbus_node.admin import binlog_search, download
from kingbus_node.admin import status as admin_status
from kingbus_node.admin.archived_files import FileStarts
from kingbus_node.admin.bodies import Birth
from kingbus_node.admin.commands import Orders
from kingbus_node.admin.health import WITH_FINDINGS, from_rpc, judge, to_rpc
from kingbus_node.admin.http import AdminError, AdminServer
from kingbus_node.admin.metrics import Metrics
from kingbus_node.admin.views import (
    Archived,
    Binlog,
    Counters,
    Found,
    Founded,
    Mended,
    Readiness,
    Replica,
    Status,
    Verdict,
)
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.options import ClusterOptions, PeerTlsError
from kingbus_node.config import Config, ConfigError, load
from kingbus_node.failover.controller import Failover
from kingbus_node.failover.state import is_primary
from kingbus_node.ingest.manager import LeaderWork
from kingbus_node.ingest.switch import Switching
from kingbus_node.kube.leader_service import LeaderService
from kingbus_node.kube.own_cluster import own_cluster
from kingbus_node.kube.source_service import SourceService
from kingbus_node.raft.errors import ConsensusError, RestoredError
from kingbus_node.retention.connected_replicas import ReplicaFloors
from kingbus_node.retention.controller import NO_ARCHIVE, RetentionKeeper, policy_of
from kingbus_node.retention.disconnected_replicas import away
from kingbus_node.retention.disk_budget import Room
from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.serve.passthrough.route import Route, UnavailableError, current_route
from kingbus_node.serve.read_lease import Fence
from kingbus_node.serve.replica_history import RememberedFile
from kingbus_node.serve.settings import ServeOptions
from kingbus_node.serve.sql.view import PurgeOutcome
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.serve.tls import TlsError
from kingbus_node.serve.users import UsersError, UsersFileCheck, replication_user
from kingbus_node.source.resume import known_identity
from kingbus_node.source.settings import first_endpoint
from kingbus_node.store.durable import fsync_directory
from kingbus_node.store.entry import Json
from kingbus_node.store.errors import StoreError, UnknownLogError
from kingbus_node.store.log import Log
from kingbus_node.store.reader import LogReader
from kingbus_node.store.scrub import Damages, Scrub
from kingbus_node.store.state import FACT_ARCHIVE
from kingbus_node.store.transfer import CopyError
from kingbus_node.util import logging_setup
from kingbus_node.util.addresses import Address
from kingbus_node.util.errors import Declined
from kingbus_node.util.limits import allow_all_descriptors
from kingbus_node.util.signals import Ending, told_to_end
from kingbus_node.util.systemd import tell_service_manager

if TYPE_CHECKING:  # only a node with an archive imports these
    from kingbus_node.archive.client import Archive
    from kingbus_node.archive.controller import Archiving
    from kingbus_node.archive.existing import ExistingArchives
    from kingbus_node.restore.bootstrap import Bootstrap

logger = logging.getLogger(__name__)

_WATCH_SECONDS = 0.5
_READER_SECONDS = 5.0
_HAND_OVER_SECONDS = 5.0
_ASK_SOURCE = "ask-source"
_FIRST_ENTRY = "first-entry"
_REPLICAS = "replicas"
_SOURCE_STATUS = "source-status"
_VERDICT = "verdict"
_SOURCE_STATUS_SECONDS = 3.0
_LONGEST_NAME = 512
"""The maximum length of a binlog name, including its directory."""
SET_ASIDE = "log-set-aside"
"""The directory, next to the log, that keeps an outdated log while the node copies the cluster's."""
_ASK_SOURCE_SECONDS = 60.0
_CLOCK_SECONDS = 3.0
"""Timeout for querying the source's clock."""
_LEVEL_SECONDS = 10.0
_MEND_SECONDS = 5.0
"""How long a read of a corrupt segment waits for its repair."""
_SWITCH_SECONDS = 0.0005
"""Python's thread switch interval: see docs/decisions/0011-links-and-loop.md."""


class FatalError(Exception):
    """An error that keeps the node from starting or continuing. The message is for the user."""


class ForgottenError(FatalError):
    """A data directory that was restored from an old copy. The node can continue with an empty log."""


def run(path: Path) -> int:
    """Run a node with the given configuration file until it gets a stop signal. Returns the exit code."""
    warnings: list[str] = []
    try:
        config = load(path, warn=warnings.append)
    except ConfigError as error:
        sys.stderr.write(f"kingbus: {error}\n")
        return 1
    logging_setup.configure(config.log.level, config.log.format)
    sys.setswitchinterval(_SWITCH_SECONDS)
    allow_all_descriptors()
    logger.info("starting", extra={"node": config.node.name, "version": __version__, "pid": os.getpid()})
    for warning in warnings:
        logger.warning("%s", warning)
    with told_to_end() as ending, _crashes() as crashes:
        while not ending.wait(0):
            node = Node(config)
            try:
                node.start()
                tell_service_manager("READY=1")
                node.wait(ending, crashes)
            except ForgottenError as error:
                logger.critical("%s", error)
                node.stop()
                set_aside(config)
            except FatalError as error:
                logger.critical("%s", error)
                return 1
            finally:
                node.stop()
    logger.info("stopped")
    return 0


def set_aside(config: Config) -> None:
    """Move the log aside, so that the node starts with an empty one. The old log is kept until the node is a voter
    again or needs the space for the leader's log; the other nodes have all of its contents.
    """
    data = config.node.data_dir
    old, kept = data / "log", data / SET_ASIDE
    shutil.rmtree(kept, ignore_errors=True)
    old.rename(kept)
    fsync_directory(data)
    logger.warning("moved the old log to %s; it is deleted when this node votes again or needs the space", kept)


class Node:
    """The components of one node. Call ``start`` and ``stop`` once each; the other methods are thread-safe."""

    def __init__(self, config: Config) -> None:
        self._config = config
        self._undo = contextlib.ExitStack()
        self._stopping = False
        self._metrics = Metrics(__version__)
        self._users_file = UsersFileCheck(config.serve.users_file)
        self._archive = self._archive_of(config)
        fetch = (lambda _entry, _seconds: None) if self._archive is None else self._archive.fetch
        self._supervisor = Supervisor(
            self._serve_options(),
            self._source_status,
            self._purge,
            self._ask_source,
            self._mended,
            fetch,
            self._query_route,
        )
        self._log: Log
        self._log_reader: LogReader
        self._contents: binlog_search.Contents
        self._admin: AdminServer
        self._keeper: RetentionKeeper
        self._orders: Orders
        self._cluster: Cluster
        self._bootstrap: Bootstrap | None = None
        self._existing: ExistingArchives | None = None
        self._fence: Fence
        self._leader: LeaderWork
        self._failover: Failover
        self._scrub: Scrub
        self._archiving: Archiving | None = None
        self._level_again = 0.0  # when a follower next checks how far the leader has purged

    def start(self) -> None:
        """Start all components. Raises ``FatalError``; call ``stop`` in either case."""
        try:
            self._start()
        except (OSError, StoreError, ConsensusError, AdminError) as error:
            raise FatalError(str(error)) from error

    def _start(self) -> None:
        config = self._config
        directory = config.node.data_dir / "log"
        try:
            self._log = Log.open(directory, segment_bytes=config.storage.segment_bytes)
        except OSError as error:
            raise FatalError(f"node.data_dir {config.node.data_dir} cannot be used: {error}") from error
        # Callbacks run last to first. The stop order is not exactly the reverse of the start order.
        self._undo.callback(self._log.close)
        if self._archive is not None:
            self._archive.start()
            self._undo.callback(self._archive.stop)
            self._log.look_elsewhere(self._archive)
        self._log_reader = LogReader(
            directory,
            heal=lambda damage: self._mended(damage.segment or 0, _MEND_SECONDS),
            elsewhere=self._archive,
        )
        self._log.on_drop = self._log_reader.let_go
        archived_files = None if self._archive is None else FileStarts(self._archive.file_start)
        self._contents = binlog_search.Contents(self._log_reader, archived_files)
        self._undo.callback(self._log_reader.close)
        self._cluster = cluster = self._join()
        self._undo.callback(cluster.close)
        self._fence = Fence(cluster, self._log, config.raft.isolation, barred=lambda: cluster.barred)
        self._undo.callback(self._fence.stop)
        self._leader = LeaderWork(
            config,
            self._log,
            lambda: cluster.cluster_id,
            cluster.lend,
            self._metrics.observe_ack,
            lambda: cluster.in_touch,
        )
        floors = ReplicaFloors(cluster, self._replica_floors)
        remembered = RememberedFile(config.node.data_dir / "replicas.json", self._supervisor, self._others_replicas)
        self._keeper = RetentionKeeper(
            self._log,
            cluster,
            policy_of(config.storage),
            source_clock=lambda: self._leader.source_clock(_CLOCK_SECONDS),
            replica_floors=floors,
            purged=self._purged_by_leader,
            archived=self._archived,
            on_hole=lambda text: logger.error(text) if self._archiving is None else self._archiving.note_hole(text),
            readers_away=lambda: away(
                self._left(), self._supervisor.replicas(), self._log.state.first_index, time.time()
            ),
            ask_for_readers=remembered.hear,
            room=Room(cluster, self._log, config.storage.min_free_bytes),
            in_archive=lambda index: self._archive is not None and self._archive.oldest(index) == index,
        )
        if self._archive is not None:
            from kingbus_node.archive.controller import Archiving
            from kingbus_node.archive.existing import ExistingArchives
            from kingbus_node.restore.bootstrap import Bootstrap

            self._bootstrap = Bootstrap(config, self._log, cluster)
            self._existing = ExistingArchives(config.archive, lambda: cluster.is_new)
            self._undo.callback(self._existing.stop)
            self._existing.start()
            cluster.new_disk_advice = self._new_disk_advice
            purge, interval = self._keeper.give_up, config.archive.interval
            facts, source = self._leader.facts, self._leader.status
            self._archiving = Archiving(self._log, cluster, facts, self._archive, purge, interval, source)
            self._undo.callback(self._archiving.stop)
            self._archiving.start()
        rpc.answer(cluster, _SOURCE_STATUS, lambda _: admin_status.told_to_followers(self._source_status_here()))
        rpc.answer(cluster, _ASK_SOURCE, self._ask_source_here)
        rpc.answer(cluster, _VERDICT, self._verdict_here)
        rpc.answer(cluster, _FIRST_ENTRY, lambda _: self._log.first_index)
        switching = Switching(config, self._log, cluster, self._leader, self._supervisor.replicas)
        self._failover = Failover(config, self._log, cluster, self._leader, switching)
        self._orders = Orders(
            config, self._log, cluster, self._leader, self._keeper, switching, self._failover, self._init_warnings
        )
        self._admin = AdminServer(config.admin, config.node.name, self, self._orders, self._metrics)
        self._undo.callback(self._admin.stop)
        rpc.answer(cluster, _REPLICAS, lambda _: remembered.shared())
        self._undo.callback(remembered.stop)
        self._undo.callback(self._supervisor.stop)
        self._undo.callback(self._hand_over)
        self._undo.callback(self._keeper.stop)
        self._undo.callback(self._leader.stop, _READER_SECONDS)
        self._undo.callback(self._failover.stop)
        self._scrub = Scrub(directory, config.storage.scrub, self.found)
        self._undo.callback(self._scrub.stop)
        cluster.add_commit_listener(self._committed)
        self._follow_leadership()
        remembered.start()
        self._serve()
        self._metrics.attach(self)
        self._admin.start()
        self._fence.start()
        self._leader.start()
        cluster.add_reign_listener(self._leader.lead)
        self._failover.start()
        cluster.add_reign_listener(self._failover.lead)
        self._keeper.start()
        self._scrub.start()

    def _new_disk_advice(self) -> str:
        if self._bootstrap is not None and (step := self._bootstrap.progress):
            return f"`kingbus init --from-archive` is running: {step}"
        return "" if self._existing is None else self._existing.advice()

    def _init_warnings(self) -> Sequence[str]:
        return self._existing.warnings() if self._existing is not None and self._cluster.is_new else ()

    def _join(self) -> Cluster:
        """Start this node's Raft member."""
        config = self._config
        admin = admin_status.admin_url(config, config.admin.listen)
        options = ClusterOptions.of(
            config.raft,
            info={} if admin is None else {admin_status.INFO_ADMIN: admin},
            min_free_bytes=config.storage.min_free_bytes,
            own_cluster=own_cluster(),
        )
        try:
            return Cluster(
                self._log,
                config.node.name,
                options,
                on_sync=self._metrics.observe_fsync,
                on_commit=self._metrics.observe_commit,
                on_damage=self._metrics.note_corruption,
            )
        except PeerTlsError as error:
            raise FatalError(f"raft.tls: {error}") from error

    def _hand_over(self) -> None:
        """Transfer leadership before the replicas are disconnected, which is faster than waiting for an election."""
        cluster = self._cluster
        if cluster.failure is not None or len([one for one in cluster.members() if one.role != "learner"]) < 2:
            return
        if cluster.is_leader:
            try:
                name = cluster.transfer(None, time.monotonic() + _HAND_OVER_SECONDS)
                logger.info("transferred leadership to %s", name)
            except ConsensusError as error:
                logger.warning("cannot transfer leadership: %s", error)
        cluster.suspend("the node is being stopped")

    def _follow_leadership(self) -> None:
        """Point the leader Service at this pod, and the source Service at the source, while leading in Kubernetes."""
        service = LeaderService.in_pod()
        if service is not None:
            self._undo.callback(service.close)
            self._cluster.add_reign_listener(service.lead)
        source = SourceService.in_pod(self._primary)
        if source is not None:
            self._undo.callback(source.close)
            self._cluster.add_reign_listener(source.lead)

    def _primary(self) -> Address | None:
        """Return the server that applications may write to, if there is one."""
        server = first_endpoint(self._config, self._log.state.facts)
        return server if is_primary(self._config, self._log.state.facts, str(server)) else None

    def _query_route(self) -> Route:
        """Return where pass-through sessions connect. A node without quorum contact may have missed a promotion."""
        if (reason := self._fence.reason()) is not None:
            raise UnavailableError(reason)
        return current_route(self._config, self._log.state.facts, writable=self._primary() is not None)

    def _serve(self) -> None:
        listen = self._config.serve.listen
        try:
            self._supervisor.start()
        except UsersError as error:
            raise FatalError(f"serve.users_file: {error}") from error
        except TlsError as error:
            raise FatalError(f"serve.tls: {error}") from error
        except OSError as error:
            raise FatalError(f"serve.listen {listen}: {error}") from error

    def _committed(self, index: int) -> None:
        """Wake the waiters for a commit, the semi-sync acknowledgement first. Runs in the Raft thread."""
        self._leader.committed(index)
        self._supervisor.wake()

    def _serve_options(self) -> ServeOptions:
        config = self._config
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
            isolation=config.raft.isolation,
            archived=None if self._archive is None else self._archive.directory,
            log_level=config.log.level,
            log_format=config.log.format,
        )

    @staticmethod
    def _archive_of(config: Config) -> Archive | None:
        if config.archive.url is None:
            return None
        from kingbus_node.archive.client import Archive

        log, least = config.node.data_dir / "log", config.storage.min_free_bytes
        return Archive(log, config.archive, least, config.log.level, config.log.format)

    def _archived(self) -> int | None:
        """Return how far the log is archived, for `RetentionKeeper`. If binlogs are in an archive but archive.url is
        not set, the setting may be missing by mistake, so retention waits.
        """
        if self._archive is not None:
            return self._archive.state.stored
        state = self._log.state
        return 0 if FACT_ARCHIVE in state.facts and state.first_index < self._log.first_index else NO_ARCHIVE

    def wait(self, ending: Ending, crashes: Sequence[str] = ()) -> None:
        """Wait for a stop signal. Raises ``FatalError`` if the node cannot continue or a thread has crashed."""
        while not ending.wait(_WATCH_SECONDS):
            self._clear_old_log()
            if crashes:
                raise FatalError(f"the thread {crashes[0]} crashed with an internal error; see the traceback above")
            failure = self._cluster.failure
            if isinstance(failure, RestoredError):
                raise ForgottenError(f"{failure}. This node restarts with an empty log and copies the leader's")
            if failure is not None:
                raise FatalError(f"cannot write to the log: {failure}")

    def _clear_old_log(self) -> None:
        """Delete the log that was set aside once this node is a voter again, or earlier if the leader's log needs the
        space; otherwise the node could never catch up.
        """
        kept, cluster = self._config.node.data_dir / SET_ASIDE, self._cluster
        if not kept.exists():
            return
        if cluster.in_touch and cluster.votes:
            why = "this node votes again"
        elif cluster.leader is not None and cluster.lacks_room:
            why = f"the space is needed to copy the log from {cluster.leader}"
        else:
            return
        shutil.rmtree(kept, ignore_errors=True)
        logger.info("deleted the old log in %s: %s", kept, why)

    def stop(self) -> None:
        """Stop the components that were started."""
        self._stopping = True
        self._undo.close()

    # The admin API's interface: see admin.views.Node

    def readiness(self) -> Readiness:
        """Return whether this node should receive replicas."""
        reasons = list(self._not_ready())
        return Readiness(not reasons, reasons)

    def _not_ready(self) -> Iterator[str]:
        if self._stopping:
            yield "the node is stopping"
        if not self._supervisor.workers_ready():
            yield "no serve process is up yet"
        if self._cluster.failure is not None:
            yield f"cannot write to the log: {self._cluster.failure}"
        fenced = self._fence.reason()
        if fenced is not None:
            yield fenced
        if self._log.state.file is None:
            now = self._leader.status()
            yield f"no binlogs received from the source {now.endpoint} yet" + (f": {now.error}" if now.error else "")

    def status(self) -> Status:
        """Return the body of ``GET /v1/status``."""
        return admin_status.status(
            self._config,
            self._log,
            self._cluster,
            admin_status.members(self._cluster),
            self._leader.status(),
            self.replicas(),
            self.readiness(),
            quorum=self._cluster.in_touch,
            damaged=self._cluster.mender.damaged,
            scrubbed=self._scrub.last,
            protected=self._failover.protection() if self._cluster.is_leader else None,
            archive=self._archive_now() if self._cluster.is_leader else None,
            losing=self._keeper.losing,
            unreadable=self._unreadable(),
            users_error=self._users_file.problem(),
            query_connections=self._supervisor.query_connections(),
        )

    def _unreadable(self) -> str:
        if self._archive is not None:
            return self._archive.state.unreadable
        if self._archived() == NO_ARCHIVE:
            return ""
        return (
            "archive.url is not set, so retention is paused. Set it, or purge the binlogs that are only in the archive"
        )

    def _archive_now(self) -> Archived | None:
        if self._archive is None or self._archiving is None:
            return None
        stored, now = self._archive.state, time.time()
        until, lag = None, None
        if stored.recoverable is not None:
            until, lag = self._archiving.recoverable, max(0.0, now - stored.recoverable - self._config.archive.interval)
        trouble, hole = self._archiving.trouble, self._archiving.hole
        told = Archived(self._config.archive.url, until, trouble, stored.parcels, stored.bytes, lag, hole)
        return replace(told, earliest=stored.earliest, earliest_file=stored.earliest_file or None, cold=stored.cold)

    def is_primary(self, server: str) -> bool:
        """See `views.Node.is_primary`."""
        return self._fence.reason() is None and is_primary(self._config, self._log.state.facts, server)

    def replicas(self) -> list[Replica]:
        """Return the replicas connected to this node."""
        return admin_status.replicas(self._supervisor.replicas(), self._log_reader, self._config.node.name)

    def stale(self) -> str | None:
        """Return why this node may be behind the cluster, or None."""
        return self._fence.reason()

    def leaders_verdict(self) -> Verdict | None:
        """See `views.Node.leaders_verdict`."""
        try:
            told = rpc.ask_leader(self._cluster, _VERDICT, WITH_FINDINGS, _SOURCE_STATUS_SECONDS)
        except rpc.UnansweredError as error:
            logger.debug("cannot get the health status from the leader: %s", error)
            return None
        return from_rpc(told)

    def _others_replicas(self) -> Iterator[object]:
        """Yield the replica records of the other reachable nodes."""
        for member in self._cluster.members():
            if member.reachable and member.address != self._cluster.address:
                with contextlib.suppress(rpc.UnansweredError):
                    yield rpc.ask(self._cluster, member, _REPLICAS, None, _SOURCE_STATUS_SECONDS)

    def _verdict_here(self, request: object) -> list[Json]:
        return to_rpc(judge(self.status()), request)

    def remembered(self) -> list[Replica]:
        """Return the disconnected replicas that this node remembers."""
        return admin_status.replicas(self._left(), self._log_reader, self._config.node.name)

    def _left(self) -> list[ReplicaReport]:
        """Return the disconnected replicas, except one that has been promoted to source."""
        source = (known_identity(self._log.state) or "").replace("server_id:", "server-").removeprefix("uuid:")
        return [one for one in self._supervisor.remembered() if one.identity != source]

    def counters(self) -> Counters:
        """Return the counters for the metrics."""
        return admin_status.counters(self._leader.status(), self._supervisor, self._cluster.leader_changes)

    def binlogs(self) -> Sequence[Binlog]:
        """Return the binlog files that this node serves."""
        return self._contents.listed()

    def find(self, moment: int | None, gtid: str | None) -> Found:
        """Find the start of a transaction, and how to read it from this node."""
        serve = self._config.serve
        return replace(
            binlog_search.find(self._log_reader, moment, gtid),
            mariadb=self._log.state.flavor is Flavor.MARIADB,
            port=serve.listen.port,
            user=replication_user(serve.users_file),
            tls=serve.tls.cert is not None,
        )

    def binlog(self, name: str, position: int) -> Iterator[bytes]:
        """Stream a binlog file as the source wrote it."""
        return download.binlog(self._log_reader, name, position)

    @property
    def log_directory(self) -> Path:
        """The directory of the log."""
        return self._config.node.data_dir / "log"

    def kill_replica(self, replica_id: str) -> bool:
        """Disconnect a replica. Returns whether it was connected."""
        found = [replica.connection for replica in self.replicas() if replica.id == replica_id]
        return sum(self._supervisor.kill(connection) for connection in found) > 0

    def forget_replica(self, replica_id: str) -> bool:
        """Remove the record of a disconnected replica."""
        return self._supervisor.forget(replica_id)

    def found(self, damages: Damages) -> None:
        """Count and log corruption that a scrub or verification found, and repair it if another node has a copy."""
        self._metrics.note_corruptions(len(damages))
        for damage in damages:
            logger.error("%s is corrupt at byte %s: %s", damage["file"], damage["offset"], damage["problem"])
            self._cluster.mender.look(int(Path(str(damage["file"])).stem), known=True)

    def begin_from_archive(self, order: Birth, wait: float | None = None) -> Founded:
        """See `Bootstrap.begin`."""
        if self._bootstrap is None:
            raise Declined(HTTPStatus.CONFLICT, "archive.url is not set in this configuration")
        return self._bootstrap.begin(order, wait)

    def mend(self, segment: str) -> Mended:
        """Repair a corrupt segment from another member's copy."""
        try:
            return Mended(segment, self._cluster.mend(int(Path(segment).stem)))
        except CopyError as error:
            raise Declined(HTTPStatus.CONFLICT, str(error)) from error
        except StoreError as error:
            raise Declined(HTTPStatus.NOT_FOUND, str(error)) from error

    # Callbacks for the serve processes and for retention

    def _replica_floors(self) -> list[int]:
        """Return the oldest entry that each replica of this node still needs."""
        return [report.index for report in self._supervisor.replicas()]

    def _purged_by_leader(self) -> int:
        """See `RetentionKeeper`."""
        if not self._cluster.lacks_room and (self._archive is None or time.monotonic() < self._level_again):
            return 0
        self._level_again = time.monotonic() + _LEVEL_SECONDS
        try:
            first = rpc.ask_leader(self._cluster, _FIRST_ENTRY, None, _SOURCE_STATUS_SECONDS)
        except rpc.UnansweredError as error:
            logger.debug("cannot get the first log index from the leader: %s", error)
            return 0
        return first if isinstance(first, int) else 0

    def _purge(self, to_file: str | None, before: float | None) -> PurgeOutcome | None:
        """Run PURGE BINARY LOGS."""
        if to_file is not None and len(to_file) > _LONGEST_NAME:
            raise UnknownLogError(f"no binlog has a name of {len(to_file)} characters")
        try:
            return self._orders.purge_for_client(to_file, before)
        except Declined as refusal:
            raise (UnknownLogError if refusal.status == HTTPStatus.NOT_FOUND else ConsensusError)(
                str(refusal)
            ) from refusal

    def _mended(self, entry: int, seconds: float) -> bool:
        """See `Mender.mended`."""
        if self._archive is not None and entry < self._log.first_index:
            self._archive.forget(entry)
            return True
        return self._cluster.mender.mended(entry, seconds)

    def _ask_source(self, what: str, seconds: float) -> int | None:
        """Run `LeaderWork.ask_source` on the leader, the only node that is connected to the source."""
        if self._cluster.is_leader:
            return self._leader.ask_source(what, seconds)
        try:
            told = rpc.ask_leader(self._cluster, _ASK_SOURCE, [what, seconds], seconds)
        except rpc.UnansweredError as error:
            logger.debug("cannot query the source through the leader: %s", error)
            return None
        return told if isinstance(told, int) else None

    def _ask_source_here(self, question: object) -> int | None:
        match question:
            case [str(what), int() | float() as seconds]:
                return self._leader.ask_source(what, min(seconds, _ASK_SOURCE_SECONDS))
            case _:
                return None

    def _source_status(self) -> dict[str, str | int | None]:
        """Return the values for SHOW REPLICA STATUS. A follower asks the leader for the state of the source."""
        here = self._source_status_here()
        if self._cluster.is_leader:
            return here
        try:
            told = rpc.ask_leader(self._cluster, _SOURCE_STATUS, None, _SOURCE_STATUS_SECONDS)
        except rpc.UnansweredError as error:
            return admin_status.source_unknown(here, str(error))
        return admin_status.told_by_leader(here, told)

    def _source_status_here(self) -> dict[str, str | int | None]:
        return admin_status.replica_status(self._config, self._log, self._leader.status())


@contextlib.contextmanager
def _crashes() -> Iterator[Sequence[str]]:
    """Log uncaught exceptions in threads, and yield a list that collects the names of those threads."""
    names: list[str] = []

    def crashed(what: threading.ExceptHookArgs) -> None:
        name = what.thread.name if what.thread is not None else "?"
        error = what.exc_value or what.exc_type()
        logger.critical("the thread %s crashed", name, exc_info=(what.exc_type, error, what.exc_traceback))
        names.append(name)

    before, threading.excepthook = threading.excepthook, crashed
    try:
        yield names
    finally:
        threading.excepthook = before
