"""A running cluster as a new replica needs to know it: its addresses, its GTIDs, and the ids that are taken."""

import json
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.api.client import AdminClient
from kingbus_node.api.cluster import Status
from kingbus_node.api.failover import ServerHealth
from kingbus_node.api.replicas import Serving
from kingbus_node.archive.positions import Anchor, has_position
from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.position import GTIDS_ON, FilePosition, Position
from kingbus_node.cluster.filtered_replicas import Doubt, Filtered, find_doubt, find_filtered
from kingbus_node.dbserver.comparison.compare import compare, has_reached
from kingbus_node.dbserver.dba.channel import channel_users
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import Settings
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity, read_identity
from kingbus_node.dbserver.managed.polling import read_boot
from kingbus_node.dbserver.parallel_safety import ApplySource, apply_source
from kingbus_node.jobs.copies.cluster_binlogs import ApiBinlogs
from kingbus_node.jobs.copies.follow import position_goal
from kingbus_node.jobs.copies.sources import ExternalCluster, ExternalSource, OwnSource, Source
from kingbus_node.source.abandoned import with_abandoned
from kingbus_node.store.source_variables import stored_variables
from kingbus_node.store.state import LogState, accepted_purged
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import Suggestion, suggest
from kingbus_node.util.waiting import polling, wait_until

_ARRIVAL_WAIT: Final = 5.0  # seconds in which a source's commit should reach the cluster
_CLUSTER_WAIT: Final = 15.0
"""Seconds for an election, and for the first binlog. A new cluster connects to its source only when its last voter has
caught up, after `members add` returns."""
_FIRST_POLL_WAIT: Final = 5.0
_POLL_INTERVAL: Final = 0.2


@dataclass(slots=True)
class ClusterView:
    """A cluster that has binlogs. `state` is that of its log, as `read_state` last returned it."""

    nodes: Sequence[Address]  # where replicas connect; those that are up come first
    source: Address
    server_id: int  # as replicas see it
    reader_id: int  # as the source sees it
    replicas: Mapping[str, int]  # the server_id of each connected replica, by its server_uuid or else its ID
    has_failover: bool
    state: LogState
    read_state: Callable[[], LogState]
    filtered_users: Collection[str]
    api: AdminClient | None  # None when the leader itself rewinds a former source, and not a user's command
    managed: Collection[str] = ()  # the addresses of the source, the candidates and the read replicas
    read_replicas: Collection[str] = ()
    accepted_differences: Collection[str] = ()  # ``source.failover.accept_differences``

    @property
    def client(self) -> AdminClient:
        """The admin API. Raises OperationError in the leader's automatic rewind, which has none."""
        if self.api is None:
            raise OperationError("Kingbus never fills a server by itself", Reason.UNSUPPORTED)
        return self.api

    @property
    def binlogs(self) -> ApiBinlogs:
        return ApiBinlogs(self.client)

    @property
    def executed(self) -> ExecutedSet:
        assert self.state.executed is not None
        return self.state.executed

    @property
    def flavor(self) -> Flavor:
        return self.executed.flavor

    @property
    def by_position(self) -> bool:
        """Whether the source has no GTIDs, so that replicas go by binlog file and position."""
        return self.state.metadata.by_position

    @property
    def source_kind(self) -> Source:
        metadata = self.state.metadata
        if not metadata.settings.standby:
            return OwnSource(self.source)
        return ExternalCluster(self.source) if metadata.source.clusters else ExternalSource(self.source)

    def is_external(self, server: Address) -> bool:
        """Return whether a server may be someone else's. It is then never changed, and never gets the DBA's login."""
        return self.source_kind.is_foreign(server, self.managed)

    @property
    def has_external_source(self) -> bool:
        return self.is_external(self.source)

    @property
    def follows_cluster(self) -> bool:
        """Whether the cluster is a standby of another Kingbus cluster, which has no tables to copy or compare."""
        return not self.source_kind.has_tables

    def name_for(self, replica: Dialect) -> str:
        """Return the name under which a replica knows the cluster: a server_uuid on MySQL, a server_id on MariaDB."""
        return self.state.metadata.cluster_uuid if replica.has_server_uuid else str(self.server_id)

    @property
    def source_identity(self) -> ServerIdentity:
        source = self.state.metadata.source
        return ServerIdentity(source.server_id, source.server_uuid.lower())

    def manages(self, server: Address) -> bool:
        """Return whether failover is on, and the server is the source, a candidate or a read replica."""
        return self.has_failover and str(server) in self.managed

    def was_source(self, identity: ServerIdentity) -> bool:
        """Return whether the server with this identity is, or once was, the cluster's source."""
        return identity.key in (known.identity for known in self.state.metadata.known_sources.values())

    def rebuild_command(self, server: object) -> Suggestion:
        """Name the command that rebuilds a server. It copies the source, because even an archive may have no backup."""
        return suggest("source rejoin", server, "--rebuild", "--from", self.source)

    def refresh(self) -> None:
        """Read the state of the cluster's log again."""
        self.state = self.read_state()

    def source_log(self, variables: Mapping[str, str] | None = None) -> ApplySource | None:
        """Return what decides now whether parallel apply is safe: see `apply_source`."""
        self.refresh()
        return apply_source(self.state, variables)

    def find_filtered(self, session: DbaSession) -> Filtered | None:
        """Return the evidence that a server replicates, or has replicated, as a user with a table filter; or None.

        Raises ServerError.
        """
        self.refresh()
        users = channel_users(session, self.name_for(session.dialect))
        return find_filtered(self.state.metadata, read_identity(session).key, users, self.filtered_users)

    def find_doubt(self, session: DbaSession) -> Doubt | None:
        """Return why a server may lack rows that the source has, or None. Raises ServerError."""
        self.refresh()
        identity = read_identity(session).key
        # The source is the measure for all others, so it cannot lack its own rows.
        return None if identity == self.source_identity.key else find_doubt(self.state.metadata, identity)

    def refuse_doubted_source(self, session: DbaSession) -> None:
        """Raise OperationError for a source that may have lost rows in a crash. Its copy would replace better data."""
        self.refresh()
        boot = self.state.metadata.lossy_boots.get(str(self.source))
        if boot is None:  # the source has no setting with which a crash loses rows
            return
        is_source = read_identity(session).key == self.source_identity.key
        if is_source and read_boot(session) != boot:  # it has restarted since it was seen with such a setting
            raise OperationError(
                f"{session.address} must not be copied",
                Reason.DIFFERS,
                cause="it may have lost rows in a crash",
                advice=Message("See ", suggest("status")),
            )

    def lacks(self, gtids: ExecutedSet, wait: Callable[[float], None]) -> ExecutedSet:
        """Return those of a server's GTIDs that the log lacks, after giving them time to arrive."""

        def has_arrived() -> bool:
            self.refresh()
            return not compare(gtids, self.state).errant()

        wait_until(has_arrived, _ARRIVAL_WAIT, _POLL_INTERVAL, wait)
        return compare(gtids, self.state).errant()

    def errant_gtids(self, session: DbaSession, position: ExecutedSet) -> ExecutedSet:
        """Return the transactions of a server at `position` that the log lacks. Raises ServerError."""
        # MariaDB's position hides an errant transaction as soon as the next one of that domain is applied.
        written = read_gtids(session).executed if session.dialect.has_separate_position else None
        errant = self.lacks(position, session.tick)
        return self.lacks(written, session.tick) if written and not errant else errant

    def has_anchor(self, anchor: Anchor, wait: Callable[[float], None]) -> bool:
        """Return whether the nodes have an anchor's binlog position, after giving it time to arrive.

        Their file must have the anchor's creation time, because file names recur after a reset of the source.
        """
        for _ in polling(_ARRIVAL_WAIT, _POLL_INTERVAL, wait):
            self.refresh()
            if has_position(self.state, anchor.position):
                break
        return self.binlogs.read_created(anchor.position) == anchor.created

    def goal(self, position: ExecutedSet) -> Position:
        """Return the position at which a server that has the GTIDs `position` has caught up."""
        return position_goal(self.state) if self.by_position else self.required(self.executed, position)

    def gtid_settings(self, position: ExecutedSet, at: FilePosition | None) -> Settings:
        """Return the settings with which a copy that has the GTIDs `position` can follow the source.

        `at` is the copy's binlog file and position if the source had no GTIDs, and otherwise None.
        """
        if at is None:
            return {"enforce_gtid_consistency": "ON", "gtid_mode": GTIDS_ON}
        mode = self.state.metadata.gtid_mode
        source = stored_variables(self.state.metadata)
        # From here on, the copy goes by position, because the source had no GTIDs when it was taken.
        if mode == GTIDS_ON:  # its next transactions may still be from before the change
            mode = "ON_PERMISSIVE"
        elif mode == "OFF" and not has_reached(position, self.executed):
            # The log has GTIDs that the copy lacks, and with gtid_mode=OFF it would refuse those transactions.
            mode = "OFF_PERMISSIVE"
        # `source` is None if the log does not have the current source's variables.
        enforces = source is not None and source.global_values.get("enforce_gtid_consistency") in ("ON", True)
        return {"enforce_gtid_consistency": "ON" if enforces else "OFF", "gtid_mode": mode}

    def can_continue(self, position: ExecutedSet, at: FilePosition | None = None) -> bool:
        """Return whether the nodes still have every transaction that a server with the GTIDs `position` lacks.

        `at` is the binlog file and position from which the server is to replicate, or None if it goes by GTID.
        """
        if at is None and self.state.metadata.may_lack_anonymous(position):
            return False  # GTIDs cannot tell which of the transactions without a GTID it has
        if at is not None and self.binlogs.read_created(at) is None:
            return False  # the nodes no longer have that file
        position = with_abandoned(position, self.state)
        # The nodes cannot send what they have purged, nor what a new source had purged before they switched to it.
        gone = [self.state.purged, *accepted_purged(self.flavor, self.state.metadata).values()]
        # The source has marked these GTIDs as executed without logging them, as when it loaded a dump.
        if self.state.unlogged:
            gone.append(self.state.unlogged.beyond(self.executed))
        return all(has_reached(position, self.required(gtids, position)) for gtids in gone if gtids)

    def required(self, gtids: ExecutedSet, position: ExecutedSet) -> ExecutedSet:
        """Return the part of `gtids` that a server at `position` must reach.

        That is all of them, unless the log has MariaDB domains that its source lacks. A copy of that source lacks them
        too, so they count only for a server whose position names them.
        """
        forgotten = self.state.metadata.forgotten_domains
        if not forgotten or not isinstance(gtids, MariadbState):
            return gtids
        known = MariadbState.expect(position).position()
        return MariadbState(gtid for gtid in gtids if str(gtid.domain) not in forgotten or gtid.domain in known)


def read_cluster(client: AdminClient, nodes: Sequence[Address] = ()) -> ClusterView:
    """Ask a node about its cluster. `nodes` replace the nodes' own addresses. Raises OperationError and AdminError."""
    for _ in polling(_CLUSTER_WAIT, _POLL_INTERVAL):
        status = client.status()
        if client.stale:  # an election ends by itself
            continue
        serving = client.serving()
        state = log_state(serving)
        # It is None until the cluster has read its first binlog from the source.
        if state.executed is not None:
            servers = _managed_servers(client, status)
            return ClusterView(
                nodes=nodes or [Address.parse(node) for node in serving.nodes],
                source=Address.parse(str(status.source.endpoint), MYSQL_PORT),
                server_id=serving.server_id,
                reader_id=serving.source_server_id,
                replicas={replica.uuid or replica.id: replica.server_id for replica in status.replicas},
                has_failover=status.failover != "off",
                state=state,
                read_state=lambda: log_state(client.serving()),
                filtered_users=serving.filtered_users,
                api=client,
                managed=[one.server for one in servers],
                read_replicas=[one.server for one in servers if one.reads_only],
                accepted_differences=status.accepted_differences,
            )
        # The cluster is not going to connect to its source, so waiting would not help.
        if status.source.state in ("refused", "stopped"):
            break
    if client.stale:
        raise OperationError(client.stale, Reason.CLUSTER, advice="Try again, or name another node with --admin")
    raise OperationError("the cluster has no binlogs yet", Reason.CLUSTER, advice=Message("see ", suggest("status")))


def _managed_servers(client: AdminClient, status: Status) -> Sequence[ServerHealth]:
    """Return the servers that failover manages. A new leader lists none until it begins to poll them."""
    servers = status.servers
    if not servers and status.failover != "off":
        servers = wait_until(lambda: client.status().servers, _FIRST_POLL_WAIT, _POLL_INTERVAL) or ()
    return servers


def log_state(serving: Serving) -> LogState:
    """Return the state of the cluster's log, which a node's answer has as JSON text."""
    return LogState.from_json(json.loads(serving.log))
