"""Tells a candidate from a server that was named by mistake, and belongs to another topology.

Only MySQL's UUIDs prove a relation. MariaDB servers everywhere have GTIDs such as 0-1-100, so their tables count too.
"""

from collections.abc import Sequence

from kingbus_node.dbserver.comparison.lineage import Lineage, trace_lineage
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL, is_empty, list_databases
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.facts.channels import ChannelStatus
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.jobs.changes.prepare.check import registered_replicas
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.jobs.copies.roles import resolve


def refuse_unrelated(candidate: ServerPlan, source: ServerPlan, *, is_listed: bool) -> None:
    """Raise OperationError unless the server is empty, a replica or a copy of the source. `is_listed`: the cluster's
    configuration has it, or it reads the cluster, so it may also be a former source, or lack GTIDs. Raises ServerError.
    """
    if why := _why_unrelated(candidate, source, is_listed=is_listed):
        raise OperationError(
            f"{candidate.address} is neither empty nor a replica of {source.address}: it {why}. Nothing was changed",
            Reason.IN_USE,
            advice="Check its address",
        )


def _why_unrelated(candidate: ServerPlan, source: ServerPlan, *, is_listed: bool) -> str:
    """Return the sign that a server belongs to another topology, as a phrase that follows "it"; or ''."""
    other_channels = [channel for channel in candidate.channels if not _reads_from(channel, source)]
    if candidate.channels and not other_channels:
        return ""
    has_data = not is_empty(candidate.session)
    if has_data and not _shares_tables(candidate, source):
        return f"has none of the source's tables, but has data in {', '.join(list_databases(candidate.session))}"
    lineage = trace_lineage(read_gtids(candidate.session), candidate.identity, read_gtids(source.session))
    has_other_gtids = lineage.has_own or lineage.has_foreign
    # A server that the cluster knows needs less proof: some GTIDs of the source, or else none that the source lacks.
    if is_listed and (lineage.is_shared or not has_other_gtids):
        return ""
    if other_channels:
        return _why_replica_is_unrelated(candidate, source, other_channels, lineage)
    if has_data:
        return _why_data_is_unrelated(candidate, lineage)
    # The server is empty and no replica. If it has readers, it may be another topology's new source.
    readers = candidate.readers()
    return f"has replicas of its own ({', '.join(readers)})" if readers and not is_listed else ""


def _why_replica_is_unrelated(
    candidate: ServerPlan, source: ServerPlan, channels: Sequence[ChannelStatus], lineage: Lineage
) -> str:
    """Judge a replica whose `channels` are not known to lead to the source. It may read the cluster, or a replica."""
    # On MariaDB, GTIDs can match by chance, if the replica's own source has the same server_id as this one.
    if _is_copy(lineage) and not any(_reads_from_namesake(channel, candidate, source) for channel in channels):
        return ""
    return f"replicates from {channels[0].address}"


def _why_data_is_unrelated(candidate: ServerPlan, lineage: Lineage) -> str:
    """Judge a server that has data, and is no replica."""
    if not _is_copy(lineage):
        return "has data, and its GTIDs do not show that it is a copy of the source"
    # A copy that has its own writes, and still takes more, may be in use as the source of another application.
    if lineage.has_own and not candidate.access.is_read_only:
        return "is writable, and has transactions of its own"
    return ""


def _is_copy(lineage: Lineage) -> bool:
    """Return whether a server has some of the source's transactions, and none from a third server."""
    return lineage.is_shared and not lineage.has_foreign


def _reads_from(channel: ChannelStatus, source: ServerPlan) -> bool:
    """Return whether a channel is known to lead to the source, or to a replica of it such as the cluster."""
    if resolve(channel.address) & resolve(source.address):
        return True
    # MariaDB has only a server_id, which a server of another topology may have too.
    if not source.dialect.has_server_uuid:
        return False
    related = (source.identity, *registered_replicas(source.session))
    return any(identity.uuid == channel.source.uuid for identity in related if identity.uuid)


def _reads_from_namesake(channel: ChannelStatus, candidate: ServerPlan, source: ServerPlan) -> bool:
    """Return whether a MariaDB replica is connected to another server with the source's server_id."""
    if source.dialect.has_server_uuid or not channel.connected:
        return False
    registered = {replica.server_id for replica in registered_replicas(source.session)}
    return channel.source.server_id == source.identity.server_id and candidate.identity.server_id not in registered


def _shares_tables(candidate: ServerPlan, source: ServerPlan) -> bool:
    """Return whether the server has a table that the source has too, or has no tables at all."""
    query = (
        "SELECT TABLE_SCHEMA, TABLE_NAME FROM information_schema.TABLES "
        f"WHERE TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL})"
    )
    tables = set(candidate.session.query(query))
    return not tables or not tables.isdisjoint(source.session.query(query))
