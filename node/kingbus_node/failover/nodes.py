"""The addresses at which the nodes serve replicas. Each node tells its peers its own when it connects to them."""

from collections.abc import Callable, Iterable, Mapping
from typing import Final

from kingbus_node.cluster.members import MemberStatus
from kingbus_node.config.schema import Config
from kingbus_node.util.addresses import Address

INFO_SERVE: Final = "serve"
"""The key in `ClusterOptions.info` under which a node publishes its `replica_address`."""


def replica_address(config: Config) -> Address | None:
    """Return the address at which replicas reach this node, or None if the configuration does not tell."""
    if config.serve.advertise is not None:
        return config.serve.advertise
    listen = config.serve.listen
    peer = config.raft.advertise or config.raft.listen
    if not listen.port:
        return None
    if listen.host not in ("0.0.0.0", "::"):
        return listen
    return None if peer is None else Address(peer.host, listen.port)


def down_after(config: Config, *, is_receiving: bool) -> float:
    """Return the seconds of silence after which a node counts as down. `is_receiving`: the leader hears the source.
    Otherwise the node may have been lost with the source, and a failover must not wait for it.
    """
    raft = config.raft
    return raft.isolation if is_receiving else min(raft.isolation, raft.election_timeout)


def node_addresses(
    members: Iterable[MemberStatus], info_of: Callable[[str], Mapping[str, str]], isolation: float
) -> dict[Address, bool]:
    """Return the known replica addresses, the leader's first, and whether each node is up.
    A node that has been silent for `isolation` seconds is down: it has ended its dumps, or it hangs.
    """
    nodes: dict[Address, bool] = {}
    for member in sorted(members, key=lambda member: not member.leader):
        try:
            address = Address.parse(info_of(member.address).get(INFO_SERVE, ""))
        except ValueError:
            continue
        is_up = member.leader or (member.reachable and max(member.contact or 0.0, member.silence) < isolation)
        nodes[address] = is_up or nodes.get(address, False)  # several nodes may advertise one load balancer
    return nodes
