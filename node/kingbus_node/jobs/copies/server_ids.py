"""Gives a replica a server_id and checks its server_uuid. A replica silently skips the transactions that have its own
server_id, and two replicas with one identity keep disconnecting each other.
"""

import itertools
import zlib
from collections.abc import Mapping
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.serve.dump.mysql_start import writer_uuids

_FIRST_ID: Final = 1_000_000_000  # far from the ids that people choose


def unique_server_id(session: DbaSession, cluster: ClusterView) -> str:
    """Return a server_id that no server known to the cluster has. A dry run gets the same one as the real run."""
    taken = _taken_ids(cluster)
    start = _FIRST_ID + zlib.crc32(str(session.address).encode()) % _FIRST_ID
    return next(str(number) for number in itertools.count(start) if str(number) not in taken)


def refuse_source(session: DbaSession, variables: Mapping[str, str], cluster: ClusterView) -> None:
    """Raise OperationError for the cluster's source, under any address, and for a server with its identity."""
    name = session.dialect.identity_variable
    if ServerIdentity.of(variables).name == cluster.source_identity.name:
        # MySQL keeps its server_uuid in auto.cnf. MariaDB has none, and is known by its server_id.
        remedy = "delete its auto.cnf and restart it" if session.dialect.has_server_uuid else _new_id(session, cluster)
        raise OperationError(
            f"{session.address} is the source {cluster.source}, or has its {name} {variables[name]}",
            Reason.IN_USE,
            advice=f"If it is another server, {remedy}",
        )


def refuse_taken_uuid(session: DbaSession, variables: Mapping[str, str], cluster: ClusterView) -> None:
    """Raise OperationError for a new MySQL server whose server_uuid is not its own."""
    uuid = variables.get("server_uuid", "").lower()
    if uuid in {*writer_uuids(cluster.state), *cluster.replicas, cluster.state.metadata.cluster_uuid}:
        raise OperationError(
            f"{session.address} has the server_uuid {uuid} of a replica or of an earlier source",
            Reason.SETTINGS,
            advice="Delete its auto.cnf, and restart it",
        )


def choose_server_id(session: DbaSession, variables: Mapping[str, str], cluster: ClusterView) -> str:
    """Return the server_id for a new replica: its own, if that is free. Raises OperationError if it is not, and a new
    one would be lost in a restart.
    """
    own = variables["server_id"]
    owner = _taken_ids(cluster).get(own)
    if owner is None:
        return own
    if not session.can_persist:
        raise OperationError(
            f"{session.address} has the server_id {own}, which belongs to {owner}",
            Reason.SETTINGS,
            advice=f"To change it permanently, {_new_id(session, cluster)}",
        )
    return unique_server_id(session, cluster)


def _taken_ids(cluster: ClusterView) -> dict[str, str]:
    """Return the owner of each server_id that the cluster knows of."""
    sources = [*cluster.state.metadata.known_sources, *cluster.executed.writers()]  # MySQL's UUIDs match no id
    return {
        **dict.fromkeys(sources, "an earlier source"),
        **dict.fromkeys(map(str, cluster.replicas.values()), "another replica"),
        **dict.fromkeys((str(cluster.server_id), str(cluster.reader_id)), "Kingbus"),
        str(cluster.source_identity.server_id): "the source",
        "0": "servers that do not replicate",
    }


def _new_id(session: DbaSession, cluster: ClusterView) -> str:
    return f"put server_id = {unique_server_id(session, cluster)} into its my.cnf and restart it"
