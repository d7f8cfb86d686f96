"""Tells a candidate from a server that was named by mistake, and belongs to another topology.

Only MySQL's UUIDs prove a relation. MariaDB servers everywhere have GTIDs such as 0-1-100, so their tables count too.
"""

from __future__ import annotations

from dataclasses import dataclass

from kingbus_node.binlog.gtid import GtidSet, parse_uuid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import SYSTEM_SCHEMAS
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.access import Access
from kingbus_node.dbserver.facts.channels import ChannelStatus
from kingbus_node.prepare.server import Server
from kingbus_node.provision.roles import is_group_member, resolve


@dataclass(frozen=True, slots=True)
class _History:
    """A candidate's GTIDs, compared with the source's."""

    is_shared: bool  # some are the source's
    has_own: bool  # it has written transactions that the source lacks
    has_foreign: bool  # it has replicated such transactions


def refuse_unrelated(candidate: Server, source: Server, *, is_listed: bool) -> None:
    """Raise OperationError unless the server is empty, a replica or a copy of the source. `is_listed`: the cluster's
    configuration has it already, so it may also be a former source, or the current one. Raises ServerError.
    """
    if why := _why_unrelated(candidate, source, is_listed=is_listed):
        raise OperationError(
            f"{candidate.address} is neither empty nor a replica of {source.address}: it {why}. Nothing was changed. "
            "Check the address after --candidate",
            Reason.IN_USE,
        )


def _why_unrelated(candidate: Server, source: Server, *, is_listed: bool) -> str:
    if is_group_member(candidate.session, candidate.variables):
        return "is a member of a Galera cluster or a replication group"
    others = [row for row in candidate.channels if not _reads_from(row, source)]
    if candidate.channels and not others:
        return ""
    is_empty = candidate.session.is_empty()
    if not is_empty and not _shares_tables(candidate, source):
        return f"has none of the source's tables, but has data in {', '.join(candidate.session.databases())}"
    history = _compare(candidate, source)
    is_copy = history.is_shared and not history.has_foreign
    if is_listed and (history.is_shared or not (history.has_own or history.has_foreign)):
        return ""
    if others:  # it may read from the cluster, or from another replica
        if is_copy and not any(_reads_from_namesake(row, candidate, source) for row in others):
            return ""
        return f"replicates from {others[0].address}"
    if is_empty:
        readers = candidate.readers()
        return f"has replicas of its own ({', '.join(readers)})" if readers and not is_listed else ""
    if not is_copy:
        return "has data, and its GTIDs do not show that it is a copy of the source"
    if history.has_own and not Access.of(candidate.session.dialect, candidate.variables).is_read_only:
        return "is writable, and has transactions of its own"
    return ""


def _reads_from(channel: ChannelStatus, source: Server) -> bool:
    """Return whether a channel is known to lead to the source, or to a replica of it such as the cluster."""
    if resolve(channel.address) & resolve(source.address):
        return True
    if source.session.is_mariadb:
        return False
    replicas = (row.get("Replica_UUID") or row.get("Slave_UUID") for row in source.registered_replicas())
    return channel.source.uuid in {source.variables["server_uuid"], *filter(None, replicas)}


def _reads_from_namesake(channel: ChannelStatus, candidate: Server, source: Server) -> bool:
    """Return whether a MariaDB replica is connected to another server with the source's server_id."""
    if not source.session.is_mariadb or not channel.connected:
        return False
    registered = {row["Server_id"] for row in source.registered_replicas()}
    has_its_id = str(channel.source.server_id) == source.variables["server_id"]
    return has_its_id and candidate.variables["server_id"] not in registered


def _compare(candidate: Server, source: Server) -> _History:
    """Read the candidate first, so that a replica is never ahead of the source."""
    position, written = candidate.session.position(), candidate.session.binlog_state()
    if isinstance(position, GtidSet):
        executed = source.session.position()
        assert isinstance(executed, GtidSet)
        extra = position - executed
        own = extra.only(parse_uuid(candidate.variables["server_uuid"]))
        return _History(position.overlaps(executed), bool(own), bool(extra - own))
    state, own_id = source.session.binlog_state(), int(candidate.variables["server_id"])
    applied = MariadbState.parse(source.session.value("SELECT @@GLOBAL.gtid_slave_pos"))
    gtids = [*position, *written]
    # A source that was filled from a dump has the older GTIDs only in its gtid_slave_pos.
    known = [
        gtid
        for gtid in gtids
        if state.has(gtid) or ((last := applied.newest(gtid.domain)) is not None and gtid.sequence <= last.sequence)
    ]
    has_foreign = any(gtid.server != own_id and gtid not in known and state.newest(gtid.domain) for gtid in gtids)
    return _History(bool(known), any(gtid.server == own_id for gtid in written), has_foreign)


def _shares_tables(candidate: Server, source: Server) -> bool:
    system = ", ".join(map(quote, SYSTEM_SCHEMAS))
    query = f"SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES WHERE TABLE_SCHEMA NOT IN ({system})"
    tables = set(candidate.session.connection.query(query))
    return not tables or not tables.isdisjoint(source.session.connection.query(query))
