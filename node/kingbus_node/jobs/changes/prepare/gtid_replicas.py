"""Finds the replicas that must turn GTIDs on together with the source. One that is left out would stop.

The DBA's password goes only to a server that the user has named. Anyone with a replica's password can connect to the
cluster, and would get the DBA's if its address were trusted.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.sessions import read_registered_replicas
from kingbus_node.jobs.changes.prepare.request import PrepareRequest
from kingbus_node.jobs.changes.prepare.running_cluster import RunningCluster
from kingbus_node.jobs.changes.prepare.server_plan import ServerPlan
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import shell_words, suggest


@dataclass(slots=True)
class FoundReplicas:
    """The replicas that are no candidates. `obstacles`: why the list may be incomplete, each with its remedy."""

    servers: list[ServerPlan] = field(default_factory=list)
    obstacles: list[Text] = field(default_factory=list)


def find_replicas(
    servers: Sequence[ServerPlan],
    request: PrepareRequest,
    cluster: RunningCluster | None,
    open_server: Callable[[Address], ServerPlan],
) -> FoundReplicas:
    """Log in to the replicas that the user has named, and look for others of the `servers`, of which the first is the
    source. Raises OperationError and ServerError.
    """
    source = servers[0]
    found = FoundReplicas()
    known = {server.identity.uuid for server in servers}
    for server in map(open_server, request.replicas):
        # Skip a server that was named twice, and MariaDB, which has no UUID, and accepts transactions with and without
        # a GTID.
        if server.identity.uuid and server.identity.uuid not in known:
            known.add(server.identity.uuid)
            found.servers.append(server)
            if not server.channels:  # a mistyped address must not change another application's server
                found.obstacles.append(f"{server.address} is no replica. Correct or leave out that --replica")
    if not source.lacks_gtids:  # its mode does not change, so no other replica can stop
        return found
    known |= {name.lower() for name in request.ignored_replicas}
    if cluster is not None:
        known.add(cluster.view.state.metadata.cluster_uuid)
        found.obstacles += _cluster_obstacles(cluster, known, source.address.port)
    everyone = [*servers, *found.servers]
    for server in everyone:
        # Count those of the server's readers that are known, in case the DBA's account may not list its replicas.
        expected = sum(one.replicates_from(server) and one.channels[0].connected for one in everyone)
        if server is source and cluster is not None:
            expected += 1  # the cluster itself
        found.obstacles += _unknown_replicas(server, expected, known)
    return found


def _cluster_obstacles(cluster: RunningCluster, known: Collection[str], default_port: int) -> Iterator[Text]:
    """Yield the obstacles for silent nodes, and for the readers that have a UUID, as MySQL servers do, which is not
    `known`. `default_port` is assumed for a reader that reports none.
    """
    if cluster.silent:
        yield f"{', '.join(cluster.silent)} did not respond, and may have replicas. Start or remove that node"
    readers = [one for one in cluster.readers if one.uuid and one.uuid.lower() not in known]
    options = []
    for reader in readers:
        host = Address.parse(reader.host).host
        if reader.connected:
            options += ["--replica", str(Address(host, reader.report_port or default_port))]
        else:  # its address may be another machine's by now
            yield Message(
                f"the cluster's replica {reader.id} at {host} is not connected. Start it, or if it is gone, run ",
                suggest("replicas forget", reader.id),
            )
    if options:
        names = ", ".join(f"{one.id} (user {one.user})" for one in readers if one.connected)
        yield (
            f"the cluster's replicas need GTIDs too, and get your password only if you name them: {names}. If these "
            f"addresses are your servers, add `{shell_words(*options)}`. For one that is no MySQL server, add "
            "--ignore-replica ID"
        )


def _unknown_replicas(server: ServerPlan, expected: int, known: Collection[str]) -> Iterator[str]:
    """Yield an obstacle for each MySQL server that replicates directly from this one, and is not `known`. `expected`:
    the number of its known readers. Their accounts tell nothing, since the cluster may share one with replicas.
    """
    if not (readers := server.readers()):
        return
    try:
        registered = read_registered_replicas(server.session)
    except QueryError, Refused:
        if len(readers) > expected:
            yield f"{server.address} has replicas, which your account may not list. Name each with --replica HOST:PORT"
        return
    for replica in registered:
        # A reader that has sent no UUID is no MySQL server, and has no gtid_mode to change.
        if replica.uuid and replica.uuid not in known:
            yield (
                f"{server.address} has a replica with server_id {replica.server_id}. Name it with --replica HOST:PORT, "
                f"or if it is no MySQL server, add --ignore-replica {shell_words(replica.uuid)}"
            )
