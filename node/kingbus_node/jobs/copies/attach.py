"""Makes a server a read-only replica of the cluster, and waits until it has caught up."""

import contextlib
import math
import time
import zlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from kingbus_node.binlog.position import FilePosition, Position
from kingbus_node.config.schema import SourceTls
from kingbus_node.dbserver.cascades import INIT_REPLICA, LOAD_CASCADES_IN_APPLIER, LOAD_CASCADES_IN_FILTERED_APPLIER
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.managed_copy import ManagedCopy
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.settings import change, missing_options
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.channels import ENDLESS_RETRIES, LOGIN_ERRORS, ChannelStatus, supported_options
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.copies.follow import Follower
from kingbus_node.util.addresses import Address
from kingbus_node.util.files import is_file
from kingbus_node.util.problems import Message, Text

_NET_TIMEOUT: Final = 10  # seconds after which a replica gives up on a node that hangs
_NODE_LIST: Final = "mysql.replication_asynchronous_connection_failover"
_CONNECT_TIMEOUT: Final = 30.0  # long enough to get past two nodes that hang
_CURRENT: Final = 10.0  # seconds of lag up to which a replica has caught up
_GAINING: Final = 0.95  # the share of its lag that a replica may have left after a round, to be worth another
_CRASH_SAFE: Final = {"relay_log_recovery": "ON", "relay_log_info_repository": "TABLE"}


@dataclass(frozen=True, slots=True)
class ReplicationAccount:
    """An account of the cluster. `ca` is a file on the replica's host, with which it verifies the nodes."""

    user: str
    password: str = field(repr=False)
    ca: str = ""


def check_account(session: DbaSession, cluster: ClusterView, account: ReplicationAccount) -> None:
    """Raise OperationError if the server could not replicate from the cluster with the account.

    If this machine cannot try the account, because it reaches no node or lacks the CA file, only note that.
    """
    if not cluster.nodes:
        raise OperationError(
            "the nodes do not know the addresses at which replicas can reach them",
            Reason.CONFIGURATION,
            advice="Give --node, or set serve.advertise",
        )
    if account.user in cluster.filtered_users:
        raise OperationError(
            f"{account.user} has a table filter, so {session.address} would get a copy of the hidden tables that then "
            "goes out of date",
            Reason.FILTERED,
            advice="Give a --user without a filter, or see docs/reference/filters.md#a-filtered-replica",
        )
    if len(account.password.encode()) > (limit := session.dialect.max_channel_password):
        raise OperationError(
            f"{session.address} cannot replicate with a password of over {limit} bytes",
            Reason.PRIVILEGES,
            advice=f"Give {account.user} a shorter one",
        )
    if not session.has_tls:
        lacks = f"{session.address} lacks TLS 1.2"
        if account.ca:
            raise OperationError(
                f"{lacks}, so it cannot verify the nodes", Reason.SETTINGS, advice="Leave out --node-ca"
            )
        session.observer.note(f"{lacks}, so it will replicate without encryption.")
    _try_account(session, cluster, account)


def _try_account(session: DbaSession, cluster: ClusterView, account: ReplicationAccount) -> None:
    """Log in to the first node that answers, and raise OperationError unless the account may replicate from it."""

    def note_not_tried(why: Text) -> None:
        session.observer.note(Message(f"The account {account.user} cannot be checked in advance: ", why, "."))

    # --node-ca names a file on the replica's host, and this command may run on another.
    if account.ca and not is_file(Path(account.ca)):
        note_not_tried(f"this machine lacks {account.ca}")
        return
    tls = SourceTls(mode="verify-identity", ca=Path(account.ca)) if account.ca else SourceTls()
    login = Login(account.user, account.password.encode(), tls, origin="check --user and --password-file")
    last_failure = Message()
    for node in cluster.nodes:
        try:
            with contextlib.closing(login.connect(node)) as connection:
                granted = read_grants(connection).global_privileges
        except Refused as error:
            raise OperationError(Message(error), Reason.PRIVILEGES) from error
        except Disconnected as error:
            # This machine cannot reach that node, though the replica may.
            last_failure = Message(error)
            continue
        if "REPLICATION SLAVE" not in granted:
            raise OperationError(
                f"{account.user} may not replicate from the cluster, because it lacks REPLICATION SLAVE there",
                Reason.PRIVILEGES,
                advice="Name another user with --user",
            )
        return
    note_not_tried(last_failure)


def replicates_from(session: DbaSession, cluster: ClusterView) -> bool:
    """Return whether the server's default channel runs, and reads from the cluster."""
    status = ReplicaChannel(session, default=True).status()
    if status is None or not (status.receiving and status.applying):
        return False
    return status.source.name == cluster.name_for(session.dialect)


def attach(
    session: DbaSession, cluster: ClusterView, account: ReplicationAccount, at: FilePosition | None = None
) -> None:
    """Point the server's default channel at the cluster, by GTID or else `at` a position, and start it. Leave the
    server read-only.
    """
    channel = ReplicaChannel(session, default=True)
    variables = session.variables()
    # MySQL 8 can keep a list of nodes, and go to the next if one fails. That needs GTIDs.
    # `at` is given only if the source has no GTIDs.
    has_list = session.dialect.has_source_list and at is None
    nodes = cluster.nodes if has_list else cluster.nodes[:1]
    session.observer.step(f"Point {session.address} at {', '.join(map(str, nodes))}, and make it read-only")
    channel.stop()
    stop_writes(session)
    timeout = min(_NET_TIMEOUT, int(variables["replica_net_timeout"]))
    change(session, {"replica_net_timeout": str(timeout)}, persist=True)
    changes_nodes = len(nodes) > 1
    options = _channel_options(session, account, timeout, changes_nodes=changes_nodes)
    # With a single node there is none to change to, so any list from an earlier setup is only emptied.
    if has_list:
        options["CONNECTION_AUTO_FAILOVER"] = int(changes_nodes)
        _replace_node_list(session, nodes if changes_nodes else ())
    first = nodes[zlib.crc32(str(session.address).encode()) % len(nodes)]  # spreads the replicas over the nodes
    channel.point_at(first, account.user, account.password, options, at=at)
    _ignore_provider_tables(session, channel)
    channel.start()
    make_read_only(session)
    if at is not None and (missing := missing_options(variables, _CRASH_SAFE)):
        session.observer.note(
            f"{session.address} replicates by position. To survive a crash, it needs {missing} in my.cnf."
        )
    if not has_list and len(cluster.nodes) > 1:
        session.observer.note(
            f"{session.address} cannot keep a list of nodes. Unless it is a failover candidate, which Kingbus moves, "
            "let it read through a load balancer: see docs/tasks/keep-replicas-connected.md."
        )


def _channel_options(
    session: DbaSession, account: ReplicationAccount, timeout: int, *, changes_nodes: bool
) -> dict[str, str | float]:
    """Return the options for TLS, heartbeats and retries. `timeout` is the server's replica_net_timeout."""
    options: dict[str, str | float] = {"SSL": int(session.has_tls), "CONNECT_RETRY": 1, "HEARTBEAT_PERIOD": timeout / 2}
    if account.ca:
        options |= {"SSL_CA": account.ca, "SSL_VERIFY_SERVER_CERT": 1}
    # With a list, the count is that of the attempts before the next node.
    options |= supported_options(session.dialect, {"RETRY_COUNT": 1 if changes_nodes else ENDLESS_RETRIES})
    return options


def _replace_node_list(session: DbaSession, nodes: Sequence[Address]) -> None:
    """Set the nodes among which the default channel chooses another when its connection fails."""
    add = "SELECT asynchronous_connection_failover_add_source('', {}, {}, '', 50)"
    additions = [add.format(quote(node.host), node.port) for node in nodes]
    session.run(f"DELETE FROM {_NODE_LIST} WHERE Channel_name = ''", *additions)


def _ignore_provider_tables(session: DbaSession, channel: ReplicaChannel) -> None:
    """Make the channel skip the changes to a cloud provider's own tables, which would stop it.

    The copy of a provider's server, such as one of Amazon RDS, does not have the exact rows of those tables.
    """
    managed = session.after_changes(lambda: ManagedCopy.read(session))
    # `managed` is None in a dry run, and for the copy of a server that is not a provider's.
    if managed is not None and managed.ignored:
        channel.ignore_provider_tables(managed.ignored)
        if session.variables().get(INIT_REPLICA) == LOAD_CASCADES_IN_APPLIER:
            scope = "PERSIST" if session.can_persist else "GLOBAL"
            session.run(f"SET {scope} {INIT_REPLICA} = {quote(LOAD_CASCADES_IN_FILTERED_APPLIER)}")
        lines = " and ".join(f"replicate_wild_ignore_table = {pattern}" for pattern in sorted(managed.ignored))
        session.observer.note(
            f"To leave out the same tables after a restart, {session.address} needs {lines} in my.cnf."
        )


def stop_writes(session: DbaSession) -> None:
    """Keep out the writes of clients and of scheduled events, but admit this session's. A source's semi-sync is turned
    off, since the applier would wait for an acknowledgement.
    """
    # First, because without super_read_only a scheduler that is ON runs again.
    scheduler = {"event_scheduler": "OFF"} if session.variables().get("event_scheduler") == "ON" else {}
    change(session, scheduler | {"rpl_semi_sync_source_enabled": "OFF", "read_only": "ON", "super_read_only": "OFF"})


def make_read_only(session: DbaSession) -> None:
    """Keep out all writes, on MySQL also an administrator's, and also after a restart where the server can."""
    if session.dialect.has_super_read_only:
        scope = "PERSIST" if session.can_persist else "GLOBAL"
        session.run(f"SET {scope} super_read_only = 'ON'")
        session.assume({"super_read_only": "ON"})


def catch_up(session: DbaSession, cluster: ClusterView) -> float:
    """Wait until the server is connected and has caught up with the cluster, and return 0.

    If it stops gaining on a busy source before that, return its lag in seconds. Raises OperationError at any error of
    replication, and if the server then has an errant transaction.
    """
    session.observer.step(f"Wait until {session.address} has caught up")
    return session.after_changes(lambda: _await_cluster(session, cluster), assumed=0.0)


def describe_lag(lag: float) -> str:
    """Return the clause that follows "is a replica of the cluster," for a result of `catch_up`."""
    return f"but is about {lag:,.0f} s behind, and is not gaining on the source" if lag else "and has caught up"


def await_position(session: DbaSession, goal: Position) -> None:
    """Wait until the default channel is connected, and has applied `goal`. Raises OperationError at any error."""
    _CatchUp(session, goal).wait(goal, connected=True)


def _await_cluster(session: DbaSession, cluster: ClusterView) -> float:
    """Wait for the cluster's present position, round after round, and return the result for `catch_up`.

    After a round, the server lacks only what was committed during it. So its duration is the lag, by one clock.
    """
    previous = math.inf
    while True:
        started = time.monotonic()
        cluster.refresh()
        await_position(session, cluster.goal(read_position(session)))
        lag = time.monotonic() - started
        if lag <= _CURRENT or lag > _GAINING * previous:
            break
        previous = lag
    if errant := cluster.errant_gtids(session, read_position(session)):
        raise OperationError(
            f"{session.address} has the errant transactions {errant}",
            Reason.POSITION,
            cause="a client has written to it",
            advice="Keep all clients away, and fill it again",
        )
    return lag if lag > _CURRENT else 0.0


class _CatchUp(Follower):
    """Waits for a server's default channel, which reads from the cluster."""

    def __init__(self, session: DbaSession, goal: Position) -> None:
        super().__init__(session, ReplicaChannel(session, default=True))
        self._goal = goal
        self._total = 0 if isinstance(goal, FilePosition) else goal.count_beyond(read_position(session))

    def _check_connecting(self, status: ChannelStatus, idle: float) -> None:
        """Give up at once if a node has rejected the login. After any other failure, let the server retry a while."""
        code, error = status.receiver_error
        if code in LOGIN_ERRORS or idle > _CONNECT_TIMEOUT:
            cause = f"{error.rstrip('. ')} (error {code})" if code else "no answer"
            raise OperationError(
                f"{self._session.address} cannot connect to the cluster",
                Reason.REPLICATION,
                cause=cause,
                advice="Check the account, firewalls and SELinux, or name an address that it can reach with --node, "
                "and run this again",
            )

    def _report(self, status: ChannelStatus, position: Position) -> None:
        # The source has no GTIDs, so the missing transactions cannot be counted.
        if isinstance(position, FilePosition) or isinstance(self._goal, FilePosition):
            file, offset = status.applied
            self._session.observer.progress(f"Catching up, in {file}", offset, 0)
        elif self._total:
            done = self._total - self._goal.count_beyond(position)
            self._session.observer.progress("Catching up", done, self._total, "transactions")
