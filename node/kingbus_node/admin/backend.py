"""Supplies the responses of the admin API, and the counters behind the metrics, from a running node's components."""

import logging
import shutil
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING

from kingbus_node import __version__
from kingbus_node.admin import binlog_search, download
from kingbus_node.admin import status as admin_status
from kingbus_node.admin.bodies import BootstrapRequest
from kingbus_node.admin.health import assess, from_rpc, to_rpc
from kingbus_node.api.binlogs import ArchiveStatus, BackupVerification, Binlog, BinlogPosition, RepairResult, Storage
from kingbus_node.api.cluster import BootstrapResult, ConfigStatus, Health, QueryConnections, Status
from kingbus_node.api.placement import Placement
from kingbus_node.api.problem_parts import ProblemParts
from kingbus_node.api.replicas import Replica
from kingbus_node.api.standby import Takeover
from kingbus_node.binlog.constants import Flavor
from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.watchdog import BLOCKED
from kingbus_node.config.live import LiveConfig
from kingbus_node.config.schema import Config
from kingbus_node.config.watcher import ConfigWatcher
from kingbus_node.failover.controller import FailoverController
from kingbus_node.failover.history import last_failover, later_promotion
from kingbus_node.failover.sites.placement import placement
from kingbus_node.failover.state import Routes, current_routes, is_primary
from kingbus_node.healing.errant_files import ErrantFiles
from kingbus_node.ingest.manager import IngestManager
from kingbus_node.ingest.source_choice import describe_choices, undecided_archives
from kingbus_node.retention.controller import NO_ARCHIVE, RetentionController
from kingbus_node.retention.known_replicas import KnownReplicas
from kingbus_node.serve.latency import LatencyHistogram
from kingbus_node.serve.read_lease import ReadLease
from kingbus_node.serve.sql.view import KillOutcome
from kingbus_node.serve.supervisor import Supervisor
from kingbus_node.serve.users import UsersFileCheck, replication_user
from kingbus_node.source.settings import first_endpoint, is_standby, override_warnings
from kingbus_node.store.errors import StoreError
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Metadata
from kingbus_node.store.reader import LogReader
from kingbus_node.store.scrub import Corruptions, Scrub
from kingbus_node.store.source_variables import encrypts_binlog
from kingbus_node.store.transfer import CopyError
from kingbus_node.util.certificates import earliest_expiry
from kingbus_node.util.errors import CommandRejected, Rejection
from kingbus_node.util.last_release import WITH_FINDINGS
from kingbus_node.util.older_texts import read_message
from kingbus_node.util.problems import Message, Problem, Text
from kingbus_node.util.server_text import cut_older_text

if TYPE_CHECKING:  # only a node with an archive imports these
    from kingbus_node.archive.client import ArchiveClient
    from kingbus_node.archive.controller import ArchiveController
    from kingbus_node.archive.verification_records import VerificationRecord

logger = logging.getLogger(__name__)

_HEALTH_RPC = "verdict"
_RPC_TIMEOUT = 3.0


@dataclass(frozen=True, slots=True)
class Counters:
    """Totals since the node started, and other values that appear only in metrics."""

    leader_changes: int = 0
    source_events: int = 0
    source_bytes: int = 0
    source_transactions: int = 0
    source_reconnects: int = 0
    semisync_acks: int = 0
    clock_ahead: float | None = None
    """Seconds by which this machine's clock is ahead of the source's; None if unknown."""
    sent_bytes: int = 0
    saved_bytes: int = 0
    replica_errors: Mapping[int, int] = field(default_factory=dict)
    """Errors sent to replicas, by MySQL error number."""
    send_latency: LatencyHistogram = field(default_factory=LatencyHistogram)
    """Time from the source's commit until it was sent to the replicas that had caught up."""
    first_backup: float | None = None
    """See `ArchiveState.first_backup`."""


@dataclass(kw_only=True, eq=False)
class NodeBackend:
    """The admin API's backend. Thread-safe."""

    live: LiveConfig
    watcher: ConfigWatcher
    log: Log
    reader: LogReader
    binlog_index: binlog_search.BinlogIndex
    cluster: Cluster
    lease: ReadLease
    ingest: IngestManager
    failover: FailoverController
    errant_files: ErrantFiles
    retention: RetentionController
    supervisor: Supervisor
    known_replicas: KnownReplicas
    users_file: UsersFileCheck
    scrub: Scrub
    count_corruption: Callable[[int], None]
    archive: ArchiveClient | None
    archive_controller: ArchiveController | None
    archived_index: Callable[[], int | None]  # as for `RetentionController`
    bootstrapper: Callable[[BootstrapRequest, float | None], BootstrapResult] | None  # None without an archive
    is_stopping: Callable[[], bool]

    def __post_init__(self) -> None:
        rpc.register(self.cluster, _HEALTH_RPC, lambda _: to_rpc(assess(self.status())))

    @property
    def config(self) -> Config:
        return self.live.current

    def reload(self) -> ConfigStatus:
        """Put this node's configuration and users files into effect now. Raises ``CommandRejected``."""
        status = self.watcher.reload()
        if status.error:
            raise CommandRejected(f"{self.config.node.name} keeps its previous configuration", cause=status.error)
        self.failover.topology.await_round()
        if problem := self.users_file.await_current():
            raise CommandRejected(f"{self.config.node.name} keeps its previous users: {problem}")
        return status

    def unready_reasons(self) -> Iterator[str]:
        """Yield why this node cannot serve replicas; nothing if it is ready."""
        return map(str, self._typed_unready_reasons())

    def _typed_unready_reasons(self) -> Iterator[Text | Problem]:
        """Yield a reason as a problem if it has a cause, so that the status can state that cause only once."""
        if self.is_stopping():
            yield "the node is stopping"
        if not self.supervisor.workers_ready():
            yield "no serve process is up yet"
        if self.cluster.failure is not None:
            yield Problem("log_failed", "cannot write to the log", Message(self.cluster.failure))
        if (reason := self.lease.typed_unready_reason()) is not None:
            yield reason
        if self.log.state.file is None:
            source = self.ingest.status()
            summary = f"no binlogs received from the source {source.endpoint} yet"
            yield Problem("no_binlogs", summary, source.error) if source.error else summary

    def status(self) -> Status:
        """Return this node's view of the cluster, with only its own replicas."""
        config = self.config
        log = self.log
        cluster = self.cluster
        members = admin_status.members(cluster)
        source = self.ingest.status()
        replicas = self.replicas()
        reasons = list(self._typed_unready_reasons())
        state = log.state
        stats = log.stats()
        is_leader, leader = cluster.is_leader, cluster.leader  # once, so that the parts of the status agree
        outlook = self.failover.outlook() if is_leader else None
        certificates = {tls.cert for tls in (config.raft.tls, config.serve.tls, config.source.tls, config.admin.tls)}
        endpoint = str(first_endpoint(config, state.metadata))
        return Status(
            node=config.node.name,
            role=admin_status.own_role(cluster, members, leader, is_leader=is_leader),
            term=cluster.term,
            leader=leader,
            quorum=cluster.has_quorum_contact,
            commit_index=log.commit_index,
            last_index=log.last_index,
            members=members,
            source=admin_status.source_state(source, state, leader, is_leader=is_leader),
            gtid=admin_status.gtid(state),
            replicas=replicas,
            storage=Storage(
                segments=stats.segments,
                bytes=stats.bytes,
                oldest=stats.oldest_timestamp or None,
                free_bytes=stats.free_bytes,
                capacity_bytes=shutil.disk_usage(log.directory).total,
                damaged=cluster.repairer.corrupt_count,
                scrubbed=self.scrub.last,
                low_on_space=cluster.lacks_space,
            ),
            ready=not reasons,
            version=__version__,
            reasons=[Message(reason) for reason in reasons],
            reason_parts=[ProblemParts.of(reason) for reason in reasons if isinstance(reason, Problem)],
            suspended=cluster.suspended,
            waiting_for=cluster.waiting_for,
            cluster_id=cluster.cluster_id,
            disk=str(cluster.incarnation),
            awaited_voters=cluster.expected_voters,
            members_change=cluster.is_changing_members,
            last_term=log.last_term,
            overruled=override_warnings(config, state.metadata),
            copying=cluster.copying,
            certificate_ends=earliest_expiry(filter(None, certificates)),
            protected=None if outlook is None else outlook.protection,
            archive=self._archive_status() if is_leader else None,
            losing=list(self.retention.at_risk),
            unreadable=self._archive_read_error(),
            users_error=self.users_file.problem(),
            lacks_encryption=encrypts_binlog(state.metadata) and not config.storage.encrypted_volume,
            supports_filters=True,
            supports_keep_table_ids=True,
            supports_placement=True,
            supports_purge=True,
            failover=config.source.failover.mode,
            servers=() if outlook is None else outlook.servers,
            next_failover=None if outlook is None else outlook.next_failover,
            last_failover=last_failover(state.metadata, endpoint),
            later_promotion=later_promotion(state.metadata, endpoint),
            saved_errant=state.metadata.saved_errant,
            query_connections=QueryConnections(
                len(self.supervisor.connections.query_routes), config.serve.max_query_connections
            ),
            config=self.watcher.status(),
            placement=self._placement() if is_leader else None,
            is_standby=is_standby(config, state.metadata),
            standby=None if outlook is None else outlook.standby,
            takeover=_takeover(config, state.metadata),
            accepted_differences=config.source.failover.accept_differences,
        )

    def _placement(self) -> Placement:
        return placement(self.failover.topology.observe().for_status(), self.cluster.members(), self.cluster.info_of)

    def _archive_read_error(self) -> str:
        if self.archive is not None:
            return self.archive.state.unreadable
        if self.archived_index() == NO_ARCHIVE:
            return ""
        return (
            "archive.url is not set, so retention is paused. Set it, or purge the binlogs that are only in the archive"
        )

    def _archive_status(self) -> ArchiveStatus | None:
        if self.archive is None or self.archive_controller is None:
            return None
        controller = self.archive_controller
        stored = self.archive.state
        archived = controller.archived
        now = time.time()
        until = None
        lag = None
        if stored.recoverable is not None:
            until = archived.time or None
            lag = max(0.0, now - stored.recoverable - self.config.archive.interval)
        metadata = self.log.state.metadata
        return ArchiveStatus(
            url=self.config.archive.url,
            recoverable=until,
            trouble=controller.last_error,
            parcels=stored.objects,
            bytes=stored.bytes,
            lag_seconds=lag,
            hole=controller.gap,
            earliest=stored.earliest,
            earliest_file=stored.earliest_file or None,
            cold=stored.cold,
            last_backup=stored.last_backup,
            last_backup_id=stored.last_backup_id or None,
            last_verified=_verification_view(stored.last_verified),
            last_verification=_verification_view(stored.last_verification),
            foreign=undecided_archives(metadata),
            awaits_source=metadata.awaits_source,
            choices=describe_choices(self.config, metadata),
            confirmed=archived.confirmed or None,
            confirmed_index=archived.entry_index,
            source_relays=archived.is_relayed,
        )

    def is_primary(self, server: str) -> bool:
        """Return whether applications should write to this server. Return False if this node cannot know."""
        return self.lease.unready_reason() is None and is_primary(self.config, self.log.state.metadata, server)

    def routes(self) -> Routes | None:
        """Return the servers to write to and to read from, or None if this node cannot know."""
        return current_routes(self.config, self.log.state) if self.lease.unready_reason() is None else None

    def replicas(self) -> list[Replica]:
        return admin_status.replicas(self.supervisor.connections.replicas(), self.reader, self.config.node.name)

    def stale_reason(self) -> Text | None:
        """Return why this node's data may be out of date, or None if it is caught up with a quorum."""
        return BLOCKED if self.cluster.is_blocked else self.lease.unready_reason()

    def check_responsive(self) -> None:
        """Raise ``CommandRejected`` if a request might wait forever for Raft's thread or the disk."""
        if self.cluster.is_blocked:
            raise CommandRejected(f"{BLOCKED}: ask another node", Rejection.UNAVAILABLE, retryable=True, blocked=True)

    def leader_health(self) -> Health | None:
        """Fetch the leader's health over the Raft connection. Return None if it does not respond within seconds."""
        try:
            response = rpc.call_leader(self.cluster, _HEALTH_RPC, WITH_FINDINGS, _RPC_TIMEOUT)
        except rpc.RpcError as error:
            logger.debug("cannot get the health status from the leader: %s", error)
            return None
        return from_rpc(response)

    def disconnected_replicas(self) -> list[Replica]:
        return admin_status.replicas(self.known_replicas.disconnected_replicas(), self.reader, self.config.node.name)

    def counters(self) -> Counters:
        source = self.ingest.status()
        connections = self.supervisor.connections
        metadata = self.log.state.metadata
        gap_time = 0 if metadata.archive_gap is None else metadata.archive_gap.time
        return Counters(
            leader_changes=self.cluster.leader_changes,
            source_events=source.events,
            source_bytes=source.bytes,
            source_transactions=source.transactions,
            source_reconnects=source.reconnects,
            semisync_acks=source.acks,
            clock_ahead=None if source.clock is None else time.time() - source.clock,
            replica_errors=connections.dump_errors,
            sent_bytes=connections.sent_bytes(),
            saved_bytes=connections.saved_bytes(),
            send_latency=connections.send_latency,
            first_backup=self.archive.state.first_backup(gap_time, metadata.reset_file) if self.archive else None,
        )

    def binlogs(self, selection: binlog_search.FileSelection) -> Sequence[Binlog]:
        return self.binlog_index.list_files(selection)

    def binlog_sizes(self) -> Sequence[Binlog]:
        """Return all files without their times and GTIDs, which may have to be read from the archive."""
        return admin_status.binlogs(self.reader)

    def find(self, timestamp: float | None, gtid: str | None) -> BinlogPosition:
        """Return the first transaction from Unix time `timestamp` on, or else with `gtid`. Raises CommandRejected."""
        serve = self.config.serve
        return replace(
            binlog_search.find(self.reader, timestamp, gtid),
            mariadb=self.log.state.flavor is Flavor.MARIADB,
            port=serve.listen.port,
            user=replication_user(serve.users_file),
            tls=serve.tls.cert is not None,
        )

    def binlog(self, name: str, position: int) -> Iterator[bytes]:
        return download.binlog(self.reader, name, position)

    @property
    def log_directory(self) -> Path:
        return self.config.node.data_dir / "log"

    def kill_replica(self, replica_id: str) -> bool:
        """Close a replica's connections. Return False if no connected replica has this ID."""
        connections = [replica.connection for replica in self.replicas() if replica.id == replica_id]
        return KillOutcome.ENDED in [self.supervisor.kill(connection, None) for connection in connections]

    def forget_replica(self, replica_id: str) -> bool:
        """Forget a disconnected replica. Return False if none has this ID."""
        return self.supervisor.connections.forget(replica_id)

    def report_corruption(self, corruptions: Corruptions) -> None:
        """Count and log corruption that a scrub or verification found, and repair it if another node has a copy."""
        self.count_corruption(len(corruptions))
        for corruption in corruptions:
            logger.error(
                "%s is corrupt at byte %s: %s", corruption["file"], corruption["offset"], corruption["problem"]
            )
            self.cluster.repairer.report(int(Path(str(corruption["file"])).stem), known=True)

    def bootstrap_from_archive(self, request: BootstrapRequest, wait: float | None = None) -> BootstrapResult:
        """Bootstrap an empty node from the archive, or return the progress after `wait` s. Raises CommandRejected."""
        if self.bootstrapper is None:
            raise CommandRejected("archive.url is not set in this configuration: see docs/tasks/set-up-the-archive.md")
        return self.bootstrapper(request, wait)

    def repair(self, segment: str) -> RepairResult:
        """Repair the segment file of this name with a copy from another member. Raises ``CommandRejected``."""
        try:
            return RepairResult(segment, self.cluster.repairer.repair_segment(int(Path(segment).stem)))
        except CopyError as error:
            raise CommandRejected(Message(error)) from error
        except StoreError as error:
            raise CommandRejected(Message(error), Rejection.NOT_FOUND) from error


def _verification_view(record: VerificationRecord | None) -> BackupVerification | None:
    if record is None:
        return None
    return BackupVerification(
        record.backup,
        record.compared_with,
        record.outcome.value,
        record.finished,
        read_message(cut_older_text(record.problem)),
    )


def _takeover(config: Config, metadata: Metadata) -> Takeover | None:
    """Return the last takeover. Once the old source is no longer watched, its late commits are no longer reported."""
    if metadata.takeover is None or is_standby(config, metadata):
        return None
    return metadata.takeover if config.source.standby.endpoints else replace(metadata.takeover, late_gtids="")
