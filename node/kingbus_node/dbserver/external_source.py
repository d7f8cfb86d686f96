"""Reads the state of a standby's source, with an account that may only replicate. Functions raise ServerError."""

import contextlib
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement, changed_tables
from kingbus_node.binlog.constants import EventType
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.statement_kind import statement_kind
from kingbus_node.binlog.table_map import DEFINITION_AT, mapped_name
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.walk import LoggedEvent, walk_events
from kingbus_node.dbserver.behaviour.read import read_behaviour
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.short_dump import short_dump
from kingbus_node.dbserver.dialect import PLAIN_SESSION, Dialect, quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.events import list_events
from kingbus_node.dbserver.external_writers import Replication, Writers, read_replication, read_writers
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import ServerIdentity, read_identity
from kingbus_node.dbserver.facts.variables import read_variable, read_variables
from kingbus_node.dbserver.provider_objects import is_provider_object
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.behaviour import Behaviour
from kingbus_node.store.cluster_role import ROLE_VARIABLE, ClusterRole
from kingbus_node.util.addresses import Address

_DUMP_TIMEOUT: Final = 5.0
_TRANSACTION_BOUNDS: Final = (b"BEGIN", b"COMMIT")


@dataclass(frozen=True, slots=True)
class ExternalServer:
    """A database server that someone else runs."""

    identity: ServerIdentity
    gtids: ServerGtids  # read last, so they have every commit from before it became read-only
    is_read_only: bool
    refuses_administrators: bool  # not even they can write
    replication: Replication
    writers: Writers | None  # None if they cannot be seen, or were not looked for
    scheduler_on: bool
    enabled_events: frozenset[str]  # those that the account can see


@dataclass(frozen=True, slots=True)
class ExternalCluster:
    """Another Kingbus cluster."""

    identity: ServerIdentity
    gtids: ServerGtids  # read last, so they have every commit from before a hand-over
    role: ClusterRole
    chain: tuple[str, ...]  # its own id, and those of the clusters that it reads from


External = ExternalServer | ExternalCluster


def read_external(server: Queries, *, in_takeover: bool = False) -> External:
    """The writers of a server that takes writes are read only `in_takeover`, because that would slow it down."""
    if chain := read_variable(server, "kingbus_clusters"):
        role = ClusterRole.parse(read_variable(server, ROLE_VARIABLE))
        return ExternalCluster(read_identity(server), read_gtids(server), role, tuple(chain.split(",")))
    server.query(PLAIN_SESSION)
    identity = read_identity(server)
    variables = read_variables(server, ("read_only", "super_read_only", "event_scheduler"))
    is_read_only = variables["read_only"] != "OFF"
    is_closed = variables.get("super_read_only") == "ON" or variables["read_only"] == "NO_LOCK_NO_ADMIN"
    replication = read_replication(server)
    writers = read_writers(server, refuses_administrators=is_closed) if is_read_only or in_takeover else None
    events = _enabled_events(server)
    return ExternalServer(
        identity,
        read_gtids(server),
        is_read_only=is_read_only,
        refuses_administrators=is_closed,
        replication=replication,
        writers=writers,
        scheduler_on=variables.get("event_scheduler") == "ON",
        enabled_events=events,
    )


def read_external_behaviour(server: Queries, found: External) -> Behaviour | None:
    """Return the behaviour of the server that was `found`, or that of another cluster's source if it states one."""
    return found.role.behaviour if isinstance(found, ExternalCluster) else read_behaviour(server)


def _enabled_events(server: Queries) -> frozenset[str]:
    with contextlib.suppress(QueryError, Refused):  # MariaDB's event table may be locked, corrupt or disabled
        events = list_events(server, "STATUS = 'ENABLED'", server.dialect.brief_query_prefix)
        return frozenset(event.name for event in events)
    return frozenset()


def has_commits_after(connection: ServerConnection, gtids: ExecutedSet) -> bool:
    """Return whether a server's binlog has more after `gtids` than its provider's heartbeats. This closes `connection`.

    A provider goes on logging those when the server is read-only. Anything that cannot be read counts as a commit.
    """
    with short_dump(connection, gtids, timeout=_DUMP_TIMEOUT) as dump:
        events = walk_events((bytes(event) for event, _ in dump.events()), (EventType.TABLE_MAP, *STATEMENT_EVENTS))
        try:
            return not all(map(_is_harmless, events))
        except BinlogError:
            return True


def _is_harmless(event: LoggedEvent) -> bool:
    """Return whether an event changes nothing but a provider's own tables."""
    if event.type == EventType.TABLE_MAP:
        return _is_providers(mapped_name(event.head[DEFINITION_AT:]))
    statement = Statement.read(event.reader)
    if statement.data in _TRANSACTION_BOUNDS or statement_kind(statement.text).verb == "FLUSH":
        return True
    changes = changed_tables(statement)
    return bool(changes) and all(_is_providers(change.table) for change in changes)


def _is_providers(name: TableName) -> bool:
    return name.database is not None and name.table is not None and is_provider_object(name.database, name.table)


def way_back_statements(dialect: Dialect, node: Address, user: str, *, tls: bool) -> str:
    """Return the SQL with which its own administrator makes an old source a replica of the cluster."""
    if dialect.is_mariadb:
        return (
            f"SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos; CHANGE MASTER TO MASTER_HOST = {quote(node.host)}, "
            f"MASTER_PORT = {node.port}, MASTER_USER = {quote(user)}, MASTER_PASSWORD = 'PASSWORD', "
            f"MASTER_SSL = {int(tls)}, MASTER_USE_GTID = slave_pos; START SLAVE;"
        )
    return (
        f"CHANGE REPLICATION SOURCE TO SOURCE_HOST = {quote(node.host)}, SOURCE_PORT = {node.port}, "
        f"SOURCE_USER = {quote(user)}, SOURCE_PASSWORD = 'PASSWORD', SOURCE_SSL = {int(tls)}, "
        "GET_SOURCE_PUBLIC_KEY = 1, SOURCE_AUTO_POSITION = 1; START REPLICA;"
    )
