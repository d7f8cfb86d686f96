"""Builds the placement in the leader's status from one observation. `hosts` and `survival` make the decisions."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace

from kingbus_node.api.placement import PlacedMember, Placement
from kingbus_node.cluster.members import MemberStatus
from kingbus_node.failover.faults import failover_obstacle
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.places import stated_place
from kingbus_node.failover.sites.hosts import Evidence, find_hosts, node_evidence, server_evidence
from kingbus_node.failover.sites.survival import Duty, Participant, judge
from kingbus_node.util.addresses import Address
from kingbus_node.util.standalone import NO_ADDRESS


def placement(
    seen: Observation, members: Sequence[MemberStatus], info_of: Callable[[str], Mapping[str, str]]
) -> Placement:
    """Return where the members and the managed servers run, and what the cluster survives."""
    own_source = () if seen.is_standby else (seen.source,)
    addresses = list(dict.fromkeys((*own_source, *seen.config.source.servers)))
    nodes = [_node_evidence(seen, member, info_of(member.address)) for member in members]
    servers = [_server_evidence(seen, address, nodes) for address in addresses if seen.manages_source]
    hosts = find_hosts([*nodes, *servers])
    participants = [
        *(_node(*facts) for facts in zip(members, nodes, hosts[: len(nodes)], strict=True)),
        *(_server(seen, *facts) for facts in zip(servers, hosts[len(nodes) :], strict=True)),
    ]
    judged = replace(
        judge(participants, "off" if seen.is_standby else seen.config.source.failover.mode),
        unmatched=seen.config.placement.unmatched([*(node.address for node in nodes), *addresses]),
    )
    if seen.manages_source and not seen.polls and not judged.is_at_risk:  # as right after an election
        return replace(judged, survives="unknown", summary="the servers have not been polled yet", advice="")
    return judged


def _node_evidence(seen: Observation, member: MemberStatus, info: Mapping[str, str]) -> Evidence:
    address = Address.parse(member.address)
    return node_evidence(address, stated_place(seen.config, seen.metadata, address), info, is_leader=member.leader)


def _server_evidence(seen: Observation, address: Address, nodes: Sequence[Evidence]) -> Evidence:
    poll = seen.poll(address)  # a server that is down keeps its last successful one
    hostname = "" if poll.status is None else poll.status.hostname
    return server_evidence(address, stated_place(seen.config, seen.metadata, address), hostname, poll.ip or "", nodes)


def _node(member: MemberStatus, evidence: Evidence, host: str) -> Participant:
    address = "" if member.address == NO_ADDRESS else member.address
    placed = PlacedMember(member.name, address, "node", host, evidence.stated.zone)
    return Participant(placed, Duty.NONE if member.role == "learner" else Duty.VOTER, member.reachable)


def _server(seen: Observation, evidence: Evidence, host: str) -> Participant:
    address = evidence.address
    failover = seen.config.source.failover
    placed = PlacedMember(str(address), str(address), "server", host, evidence.stated.zone)
    if address == seen.source:
        return Participant(placed, Duty.SOURCE, seen.poll(address).current is not None)
    is_automatic = failover.mode == "automatic"
    if seen.is_reads_only(address) or (is_automatic and address in failover.manual_only):
        return Participant(placed, Duty.NONE)
    is_blocked = is_automatic and failover_obstacle(seen) is not None
    return Participant(placed, Duty.CANDIDATE, address in seen.promotable() and not is_blocked)
