"""Identifies a server at another IP address than the one at which it is polled, as a dual-stack host has."""

from __future__ import annotations

from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.monitor import unapplied_gtids
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address, PinnedAddress


def is_same_server(topology: Topology, server: Address, ip: str) -> bool:
    """Log in at `ip`, and return whether it has the identity and all transactions of the last poll of `server`."""
    known = topology.observe().status(server)
    if known is None:
        return False
    try:
        with topology.connect(PinnedAddress(server.host, server.port, ip)) as other:
            found = other.poll()
    except ServerError:
        return False
    return found.identity.key == known.identity.key and not unapplied_gtids(found, known.gtids.executed)
