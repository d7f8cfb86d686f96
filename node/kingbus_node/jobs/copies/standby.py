"""The steps that a fill has only in a standby cluster, whose source belongs to someone else."""

from typing import NamedTuple

from kingbus_node.binlog.position import GTIDS_ON
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.store.source_variables import SourceVariables, stored_variables
from kingbus_node.util.addresses import MYSQL_PORT, Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest


class Mismatch(NamedTuple):
    """A reason why an external source does not suit a standby's server."""

    fact: str  # it follows the source's address
    advice: str


def check_external_source(session: DbaSession, cluster: ClusterView) -> None:
    """Raise OperationError unless the server, of the same flavor, can replicate from the source and then replace it."""
    metadata = cluster.state.metadata
    variables = stored_variables(metadata)
    if variables is None:
        advice = Message("See ", suggest("status"), ", and try again")
        raise OperationError(f"the cluster has not read the settings of {cluster.source}", Reason.BUSY, advice=advice)
    if mismatch := _find_fill_mismatch(session, cluster, variables):
        summary = f"{cluster.source} {mismatch.fact}. Nothing was copied"
        raise OperationError(summary, Reason.SETTINGS, advice=mismatch.advice)


def find_replication_mismatch(source: Dialect, own: Dialect, server: Address, *, has_gtids: bool) -> Mismatch | None:
    """Return why a standby's `server`, whose dialect is `own`, cannot replicate from a source of the same flavor."""
    if source.series > own.series:
        return Mismatch(
            f"runs {_release(source)}, which the older {server} cannot replicate from",
            f"Use servers with {_release(source)} or newer",
        )
    # The grant tables had another layout before these versions.
    oldest = (10, 4) if source.is_mariadb else (8, 0)
    if source.series < oldest <= own.series:
        return Mismatch(
            f"runs {_release(source)}, whose accounts cannot be copied to {server}",
            f"Upgrade it, or a replica of it, to {source.product} {oldest[0]}.{oldest[1]} or newer first",
        )
    if not has_gtids:
        return Mismatch(
            "has no GTIDs, which a standby needs",
            "Have its administrator set enforce_gtid_consistency = ON, and then gtid_mode step by step to ON, there "
            "and at its replicas: see docs/tasks/turn-gtids-on.md",
        )
    return None


def _find_fill_mismatch(session: DbaSession, cluster: ClusterView, variables: SourceVariables) -> Mismatch | None:
    """Return why the server cannot get a copy of the source, and keep it up to date."""
    metadata = cluster.state.metadata
    source = Dialect.of(metadata.source.version)
    own = session.dialect
    has_gtids = not cluster.by_position and metadata.gtid_mode == GTIDS_ON
    if mismatch := find_replication_mismatch(source, own, session.address, has_gtids=has_gtids):
        return mismatch
    if variables.binlog_filters:
        return Mismatch(
            f"has {variables.binlog_filters}, so a part of a copy would go out of date",
            "Have its administrator remove that filter",
        )
    return None


def _release(dialect: Dialect) -> str:
    return f"{dialect.product} {'.'.join(map(str, dialect.series))}"


def find_own_donors(cluster: ClusterView, server: Address) -> list[Address]:
    """Return the other servers of the cluster that were compared with the source, and are up to date."""
    return [
        Address.parse(one.server, MYSQL_PORT)
        for one in cluster.client.status().servers
        if one.server != str(server) and one.proved and one.state == "up"
        if not (one.behind or one.errant_gtids or one.unfinished)
    ]
