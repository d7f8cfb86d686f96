"""This node's view of the cluster's members: their names, addresses and status."""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from kingbus_node.cluster.leader_term import LeaderTermTracker
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.transport.hello import Hello
from kingbus_node.raft.configuration import Member, MemberRole
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ChangeRefusedError
from kingbus_node.raft.expected_cluster import waiting_message
from kingbus_node.raft.pace import Slowness

MemberKind = Literal["voter", "learner", "witness"]


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """One member, as this node sees it. Fields that only the leader knows are None on other nodes.

    :param name: the node's name, or its address until the name is known
    :param address: the advertised ``host:port``
    :param role: a learner has the log but no vote; a witness is a voter that is never preferred as leader
    :param joining: the member is a learner that will be promoted to voter once it has caught up
    :param priority: leadership moves to the healthy voter with the highest
    :param leader: the member is the leader, as far as this node knows
    :param reachable: the member is connected, or is this node. On the leader, a voter must also be admitted
    :param match: the last entry that is known to be durable on the member
    :param admitted: the member's incarnation is admitted; False for a new or replaced data directory
    :param round_trip: the measured round-trip time in seconds
    :param contact: seconds since the leader sent the newest message that the member has responded to
    :param in_flight_bytes: bytes of entries that were sent and are not yet acknowledged
    :param slow: why the member is much slower than a quorum of the others; None if it is not
    """

    name: str
    address: str
    role: MemberKind
    joining: bool
    priority: int
    leader: bool
    reachable: bool
    match: int | None = None
    admitted: bool | None = None
    round_trip: float | None = None
    contact: float | None = None
    in_flight_bytes: int | None = None
    slow: Slowness | None = None


class MemberTable:
    """Looks up the members' names, addresses and status, in the Raft configuration and the peers' greetings."""

    def __init__(self, loop: Loop, terms: LeaderTermTracker) -> None:
        self._loop = loop
        self._peers = loop.peers
        self._terms = terms

    # `Cluster` documents these methods

    def members(self) -> list[MemberStatus]:
        return self._loop.call(lambda raft: [self._status(raft, member) for member in raft.configuration.members])

    def info_of(self, name: str) -> Mapping[str, str]:
        address = self.find(name)
        if address == self._loop.address:
            return self._loop.options.info
        greeting = self._peers.greetings.get(address or "")
        return {} if greeting is None else greeting.info

    def greetings(self) -> list[Hello]:
        return list(self._peers.greetings.values())

    def waiting_for(self) -> str:
        return self._loop.call(self._waiting_for)

    def _waiting_for(self, raft: Raft) -> str:
        links = self._peers.links
        greetings = self._peers.greetings
        data_dir = raft.data_dir
        configuration = raft.configuration
        member = configuration.get(raft.address)
        assigned = self._loop.options.own_cluster
        if data_dir.is_new and assigned is not None:
            return waiting_message(assigned)
        claimed = next((greeting.name for greeting in greetings.values() if greeting.cluster), None)
        if data_dir.is_new and claimed is not None:
            return f"this data directory is new: waiting for its cluster's leader; run `kingbus status` on {claimed}"
        if data_dir.is_new:
            return (
                "this data directory is new: add this node with `kingbus members add`, or bootstrap with `kingbus init`"
            )
        retired = {incarnation for hello in greetings.values() for incarnation in hello.history.retired if incarnation}
        if data_dir.identity.outdated and retired and (member is None or member.incarnation in retired):
            text = "this node was removed from its cluster, or replaced"
            return text if assigned is not None else f"{text}. Stop it, or run `kingbus members add` on a member"
        if data_dir.identity.outdated:
            text = (
                "this data directory is an old copy, or this node was removed from its cluster. It cannot vote, and is "
                "waiting for a leader to send it the log"
            )
            if assigned is not None:
                return text
            return (
                f"{text}. If it was removed, run `kingbus members add`. If no other node has the log, run "
                "`kingbus init --force-new-cluster`"
            )
        if member is None and not data_dir.admitted and greetings:
            return "this node is waiting for the log from the leader. If it is not a member, run `kingbus members add`"
        if member is None and assigned is not None:
            return f"this node is not a member of its data directory's cluster {data_dir.identity.cluster}"
        if member is None:
            return (
                f"this node ({raft.address}) is not a member of its data directory's cluster "
                f"{data_dir.identity.cluster}. If the directory is a copy of another node's, empty it. If the address "
                "has changed, restore raft.advertise or run `kingbus members add`. If no other node is left, run "
                "`kingbus init --force-new-cluster`"
            )
        if not data_dir.admitted or member.role is not MemberRole.VOTER:
            return "this node is not a voter yet, and is waiting for the leader to send it the log"
        voters = configuration.voters
        others = [voter for voter in voters if voter != raft.address]
        unreachable = [self.name_of(voter) for voter in others if voter not in links]
        empty = [self.name_of(voter) for voter in others if voter in greetings and not greetings[voter].cluster]
        text = f"a quorum needs {configuration.quorum} of {len(voters)} voters"
        text += f"; unreachable (no data is lost if they return): {', '.join(unreachable)}" if unreachable else ""
        text += f"; cannot vote with an empty data directory: {', '.join(empty)}" if empty else ""
        if len(voters) - len(empty) >= configuration.quorum or assigned is not None:
            return text
        return (
            f"{text}. Restart those nodes with their old data. If that is permanently lost, run `kingbus init "
            "--force-new-cluster` on the node with the most recent log; entries that only they held are lost"
        )

    @property
    def leader(self) -> str | None:
        address = self._terms.status.leader
        return None if address is None else self.name_of(address)

    def find(self, name: str) -> str | None:
        """Return the address of the member with this name or address, or None.

        Raises ChangeRefusedError if several members have the name.
        """
        configuration = self._terms.status.configuration
        if configuration.get(name) is not None:
            return name
        found = sorted(m.address for m in configuration.members if name in (m.name, self.name_of(m.address)))
        if len(found) > 1:
            raise ChangeRefusedError(f"{len(found)} members are named {name}: use an address, {' or '.join(found)}")
        return found[0] if found else None

    def name_of(self, address: str) -> str:
        """Return a node's name from its greeting, else from the configuration, else its address."""
        if address == self._loop.address:
            return self._loop.name
        greeting = self._peers.greetings.get(address)
        if greeting is not None:
            return greeting.name
        member = self._terms.status.configuration.get(address)
        return member.name if member is not None and member.name else address

    def _status(self, raft: Raft, member: Member) -> MemberStatus:
        address = member.address
        is_local = address == raft.address
        link = self._peers.links.get(address)
        leadership = raft.leadership
        progress = leadership.progress.get(address) if leadership is not None else None
        voter = member.role is MemberRole.VOTER
        return MemberStatus(
            name=self.name_of(address),
            address=address,
            role="learner" if not voter else "witness" if member.priority < 0 else "voter",
            joining=member.role is MemberRole.JOINING,
            priority=member.priority,
            leader=raft.leader == address,
            reachable=is_local
            or (link is not None and (not voter or leadership is None or leadership.counts(address))),
            match=raft.durable_index if is_local else progress.match if progress else None,
            admitted=raft.data_dir.admitted
            if is_local
            else progress.admitted
            if progress and progress.incarnation
            else None,
            round_trip=link.round_trip if link else None,
            contact=max(0.0, time.monotonic() - progress.contact) if progress else None,
            in_flight_bytes=progress.in_flight_bytes if progress else None,
            slow=None if leadership is None else leadership.slowness(address),
        )
