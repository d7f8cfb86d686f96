"""Checks a source before a dump. Queries between those of `dbserver.negotiation` let a refusal say what is wrong."""

import contextlib
import random
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from kingbus_node.binlog.constants import ChecksumAlgorithm, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.requests import register_slave
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_binlog_engine, read_gtid_purged
from kingbus_node.dbserver.facts.channels import read_running_sources
from kingbus_node.dbserver.facts.group import Group, GroupKind, read_group
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import STRIDE, ServerIdentity, member_of
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.galera import drift_warning, gtid_problem
from kingbus_node.dbserver.negotiation import (
    SemiSyncRequest,
    negotiate,
    read_clock_offset,
    read_server_id,
    request_semi_sync,
)
from kingbus_node.dbserver.prefetch import Reader, prefetch
from kingbus_node.dbserver.queries import Queries
from kingbus_node.source.errors import OwnReplica
from kingbus_node.source.settings import heartbeat_period
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

OWN_REPLICA: Final = (
    "is a replica of this cluster, so it has no new transactions. To make it the source, first run STOP REPLICA; "
    "RESET REPLICA ALL on it"
)
_STRIDES: Final = 4_000
_IDS: Final = 1 << 32
"""The number of possible server_ids. With id 0, a dump stops at the binlog's end."""


@dataclass(frozen=True, slots=True)
class ReplicaIdentity:
    """The cluster's identity as a replica. `uuid`: its server_uuid. `host`, `port`: for SHOW REPLICAS on the source."""

    server_id: int
    uuid: str
    host: str = ""
    port: int = 0

    def for_dump(self, dialect: Dialect) -> ReplicaIdentity:
        """Return the identity to present on one connection.
        MariaDB first ends any dump with the same server_id, and blocks logins until it has ended. A hung leader or a
        half-open connection could block them for a long time, so each MariaDB connection uses a new server_id.
        """
        if dialect.has_server_uuid:
            return self
        return replace(self, server_id=(self.server_id + STRIDE * random.randrange(1, _STRIDES)) % _IDS or STRIDE)


@dataclass(frozen=True, slots=True)
class SourceInfo:
    """The facts that a source reported before a dump, and what was negotiated for that dump.

    `endpoints`: the addresses for a source switch to this server, see `switch_endpoints`.
    `gtids`: on MariaDB, `purged` and `first` are set only if `with_purged` has found them.
    `checksum`: the current binlog_checksum; older files may differ.
    `semi_sync`: negotiated, so events carry its prefix. `semi_sync_dormant`: negotiated, but disabled on the source.
    `lock`: the named lock, if any, that marks the connection as a dump of Kingbus (`dbserver.semi_sync_dumps`).
    `clock_offset`: the source's time minus the local monotonic clock, which is immune to local clock changes.
    `strict`: gtid_strict_mode.
    `row_metadata`: binlog_row_metadata, which clients of Kingbus query; '' if the server has no such variable.
    `clusters`: if the source is a Kingbus cluster, the chain of clusters that its data passed through, itself first.
    `replicates`: the source is itself a running replica.
    `group`: the group that it is set up for. `has_left_group`: it gets no more of that group's transactions.
    `tls`, `compression`: the protocol version and the algorithm in use, or None.
    `warnings`: messages for the user. `login_warnings` are those among them that no change of a variable outdates.
    """

    dialect: Dialect
    server: ServerIdentity
    endpoints: tuple[Address, ...]
    gtids: ServerGtids
    checksum: ChecksumAlgorithm
    semi_sync: bool
    clock_offset: float
    strict: bool = False
    row_metadata: str = ""
    clusters: str = ""
    replicates: bool = False
    tls: str | None = None
    compression: str | None = None
    warnings: tuple[str, ...] = ()
    login_warnings: tuple[str, ...] = ()
    semi_sync_dormant: bool = False
    lock: str | None = None
    gtid_mode: str = GTIDS_ON
    group: Group | None = None
    has_left_group: bool = False

    @property
    def flavor(self) -> Flavor:
        return self.dialect.flavor

    @property
    def is_marked(self) -> bool:
        return self.lock is not None

    @property
    def identity(self) -> str:
        """The server's identity in the form that the log stores."""
        return self.server.key

    @property
    def group_warnings(self) -> tuple[str, ...]:
        """The reason, if any, why the cluster cannot follow its source's group to another member."""
        return _group_warnings(self.group)


def check_and_register(
    connection: ServerConnection,
    settings: SourceSettings,
    replica: ReplicaIdentity,
    heartbeat: float,
    log_flavor: Flavor | None,
    *,
    register: bool = True,
) -> SourceInfo:
    """Check the source, register as its replica, and negotiate checksums, heartbeats and semi-sync.
    `heartbeat`: its longest period in seconds. `log_flavor`: the flavor of the log. Raises Refused or Disconnected.
    `register`: false for a check beside a running dump, whose entry in SHOW REPLICAS would be replaced.
    """
    endpoint = connection.endpoint
    flavor = connection.dialect.flavor
    version = connection.dialect.version_text
    for wanted, why in ((settings.flavor, "source.flavor is"), (log_flavor, "the log holds binlogs of")):
        if wanted not in (None, "auto", flavor):
            raise Refused(f"{endpoint} is {flavor} ({version}), but {why} {wanted}")
    with refusing_bad_replies(connection):
        clock_offset = read_clock_offset(connection)
        agree = partial(negotiate, replica_uuid=replica.uuid, heartbeat=min(heartbeat, heartbeat_period(settings)))
        server = prefetch(connection, agree, *_readers(settings))
        server_id = _check_server(server, endpoint, settings)
        clusters = _check_cluster_chain(server, endpoint, replica)
        replicates = _refuse_replica(server, endpoint, replica)
        terms = agree(server)
        if terms.server_uuid and terms.server_uuid == replica.uuid.lower():
            raise Refused(
                f"the source at {endpoint} has server_uuid {terms.server_uuid}, the same as this cluster. "
                "Check that it is not a node of this cluster, and that no data directory was copied"
            )
        if register:
            connection.execute(register_slave(replica.server_id, replica.host, replica.port))
        group = None if clusters else read_group(server)  # a cluster reports its own source's variables
        has_left_group = group is not None and not replicates and _has_left(server, group)
        login_warnings = connection.warnings + _group_warnings(group)
        warnings = login_warnings + _format_warnings(read_variable(server, "binlog_format"))
        gtids = replace(read_gtids(server), purged=read_gtid_purged(server))
        semi_sync = request_semi_sync(server) if settings.semi_sync else SemiSyncRequest.UNAVAILABLE
        row_metadata = read_variable(server, "binlog_row_metadata") or ""
    return SourceInfo(
        dialect=connection.dialect,
        server=ServerIdentity(server_id, terms.server_uuid, member_of(group)),
        endpoints=switch_endpoints(endpoint, settings),
        gtids=gtids,
        checksum=terms.checksum,
        semi_sync=semi_sync is not SemiSyncRequest.UNAVAILABLE,
        semi_sync_dormant=semi_sync is SemiSyncRequest.DORMANT,
        clock_offset=clock_offset,
        gtid_mode=terms.gtid_mode,
        strict=terms.is_strict,
        row_metadata=row_metadata,
        clusters=clusters,
        replicates=replicates,
        tls=connection.tls,
        compression=connection.compression,
        warnings=warnings,
        login_warnings=login_warnings,
        group=group,
        has_left_group=has_left_group,
    )


def _readers(settings: SourceSettings) -> Iterator[Reader]:
    """Yield the readers that `check_and_register` calls besides `negotiate`, for `prefetch`."""
    yield from (read_server_id, read_group, read_gtids, read_gtid_purged)
    for name in ("log_bin", "binlog_format", "binlog_row_metadata"):
        yield partial(read_variable, name=name)
    if settings.semi_sync:
        yield request_semi_sync
    yield from (read_running_sources, read_binlog_engine, partial(read_variable, name="kingbus_clusters"))


def switch_endpoints(endpoint: Address, settings: SourceSettings) -> tuple[Address, ...]:
    """Return the arguments of a source switch to `endpoint`. A switch replaces all endpoints, so they include the other
    ones, except with failover, which allows only the current source.
    """
    others = settings.endpoints if settings.failover.mode == "off" else ()
    return tuple(dict.fromkeys((endpoint, *others)))


@contextlib.contextmanager
def refusing_bad_replies(connection: ServerConnection) -> Iterator[None]:
    """Raise Refused in place of the errors that an unexpected reply causes."""
    try:
        yield
    except BinlogError as error:
        raise Refused(f"cannot parse the GTIDs of the source at {connection.endpoint}: {error}") from error
    except (QueryError, LookupError, ValueError, OverflowError) as error:  # also a missing column, or text for a number
        raise Refused(f"unexpected reply from the source at {connection.endpoint}: {error}") from error


def _check_server(server: Queries, endpoint: Address, settings: SourceSettings) -> int:
    """Return the source's server_id. Raises Refused if it is this cluster's, or the source writes no binlog files."""
    server_id = read_server_id(server)
    if server_id == settings.server_id:
        raise Refused(
            f"the source at {endpoint} has server_id {server_id}, the same as this cluster. Change source.server_id"
        )
    if read_variable(server, "log_bin") == "0":
        raise Refused(f"the source at {endpoint} has binary logging disabled. Enable log_bin")
    if engine := read_binlog_engine(server):
        raise Refused(
            f"the source at {endpoint} has binlog_storage_engine = {engine}, which is not supported: "
            "Kingbus needs binlog files in the traditional format. Remove that option and restart the server"
        )
    return server_id


def _refuse_replica(server: Queries, endpoint: Address, replica: ReplicaIdentity) -> bool:
    """Return whether the source is a running replica. Refuse a replica of this cluster, and one that does not log
    replicated transactions: those would never arrive, and no GTID would reveal the gap.
    """
    sources = read_running_sources(server)
    if replica.uuid and replica.uuid.lower() in sources:
        raise OwnReplica(f"the source at {endpoint} {OWN_REPLICA}")
    if sources and any(read_variable(server, name) == "0" for name in ("log_replica_updates", "log_slave_updates")):
        raise Refused(
            f"the source at {endpoint} is a replica that does not log what it replicates, so Kingbus "
            "would miss those transactions. Enable log_replica_updates (log_slave_updates) on it, promote it "
            "(STOP REPLICA; RESET REPLICA ALL), or replicate from its source"
        )
    return bool(sources)


def _check_cluster_chain(server: Queries, endpoint: Address, replica: ReplicaIdentity) -> str:
    """Return the chain of Kingbus clusters that feed the source, or ''. Raises Refused if it includes this cluster."""
    clusters = read_variable(server, "kingbus_clusters") or ""
    if not clusters:
        return ""
    first, *others = clusters.split(",")
    if replica.uuid in (first, *others):
        problem = "is this cluster itself" if first == replica.uuid else "replicates from this cluster"
        raise Refused(
            f"the source at {endpoint} {problem}, so it has no new transactions",
            advice=Message("Run ", suggest("source switch", "HOST:PORT"), " with the server that clients write to"),
        )
    # The source ends the dump when its chain changes, forcing a new check: two clusters may close a circle at once.
    server.query(f"SET @kingbus_clusters = {quote(clusters)}")
    return clusters


def _has_left(server: Queries, group: Group) -> bool:
    """Group Replication leaves its former members read-only. One that is writable again has become a plain server."""
    return not group.is_online and (group.kind is GroupKind.GALERA or read_variable(server, "read_only") == "1")


def _group_warnings(group: Group | None) -> tuple[str, ...]:
    if problem := gtid_problem([group]):
        return (f"the source {problem}. Until then, the cluster can follow no other member",)
    return (f"the source {warning}",) if (warning := drift_warning([group])) else ()


def _format_warnings(binlog_format: str | None) -> tuple[str, ...]:
    if binlog_format in (None, "ROW"):
        return ()
    warning = (
        f"the source has binlog_format = {binlog_format}, expected ROW: replicas may get different results from "
        "statements, and CDC clients get no row events for them"
    )
    return (warning,)
