"""This node's view of the cluster's members: their names, addresses and status."""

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
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.suggestions import suggest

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
    :param silence: seconds since a connected member has sent anything. Unlike `contact`, this outlasts an election
    :param avoids_leading: the member's disk is full, it is slower than the leader, or it has just handed over for that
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
    silence: float = 0.0
    avoids_leading: bool | None = None

    @property
    def votes(self) -> bool:
        """Whether it counts towards a majority, as a witness does too."""
        return self.role != "learner"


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

    def waiting_for(self) -> Text:
        return self._loop.call(self._waiting_for)

    def _waiting_for(self, raft: Raft) -> Text:
        """Return why this node has no contact with a quorum, and what to do about it.

        A node that the operator manages mostly gets no advice, because the operator makes the changes.
        """
        data_dir = raft.data_dir
        member = raft.configuration.get(raft.address)
        if data_dir.is_new:
            return self._describe_new_directory()
        if data_dir.identity.outdated:
            return self._describe_outdated_directory(member)
        if member is None:
            return self._describe_non_member(raft)
        if not data_dir.admitted or member.role is not MemberRole.VOTER:
            return "this node is not a voter yet, and is waiting for the leader to send it the log"
        return self._describe_missing_quorum(raft)

    @property
    def _is_managed_by_operator(self) -> bool:
        return self._loop.options.own_cluster is not None

    def _describe_new_directory(self) -> Text:
        assigned = self._loop.options.own_cluster
        if assigned is not None:
            return waiting_message(assigned)
        text = "this data directory is new"
        for greeting in self._peers.greetings.values():
            if greeting.cluster:  # that node's cluster lists this one as a member
                advice = Message("run ", suggest("status"), f" on {greeting.name}")
                return Message(f"{text}: waiting for its cluster's leader; ", advice)
        return Message(
            f"{text}: add this node with ", suggest("members add", "ADDRESS"), ", or bootstrap with ", suggest("init")
        )

    def _describe_outdated_directory(self, member: Member | None) -> Text:
        """Describe a directory that the cluster no longer accepts. `member` is this node, if its own log lists it."""
        greetings = self._peers.greetings.values()
        retired = {incarnation for hello in greetings for incarnation in hello.history.retired if incarnation}
        add = suggest("members add", "ADDRESS")
        if retired and (member is None or member.incarnation in retired):
            text = "this node was removed from its cluster, or replaced"
            advice = Message("Stop it, or run ", add, " on a member")
        else:
            text = (
                "this data directory is an old copy, or this node was removed from its cluster. It cannot vote, and is "
                "waiting for a leader to send it the log"
            )
            force = suggest("init --force-new-cluster")
            advice = Message("If it was removed, run ", add, ". If no other node has the log, run ", force)
        return text if self._is_managed_by_operator else Message(text, ". ", advice)

    def _describe_non_member(self, raft: Raft) -> Text:
        """Describe a node that has a log, but is not in the configuration of that log."""
        cluster = raft.data_dir.identity.cluster
        add = suggest("members add", "ADDRESS")
        if not raft.data_dir.admitted and self._peers.greetings:
            return Message("this node is waiting for the log from the leader. If it is not a member, run ", add)
        if self._is_managed_by_operator:
            return f"this node is not a member of its data directory's cluster {cluster}"
        return Message(
            f"this node ({raft.address}) is not a member of its data directory's cluster {cluster}. If the directory "
            "is a copy of another node's, empty it. If the address has changed, restore raft.advertise or run ",
            add,
            ". If no other node is left, run ",
            suggest("init --force-new-cluster"),
        )

    def _describe_missing_quorum(self, raft: Raft) -> Text:
        """Name the voters that cannot vote, as this voter sees them."""
        greetings = self._peers.greetings
        quorum = raft.configuration.quorum
        voters = raft.configuration.voters
        others = [voter for voter in voters if voter != raft.address]
        unreachable = [self.name_of(voter) for voter in others if voter not in self._peers.links]
        empty = [self.name_of(voter) for voter in others if voter in greetings and not greetings[voter].cluster]
        text = f"a quorum needs {quorum} of {len(voters)} voters"
        if unreachable:
            text += f"; unreachable (no data is lost if they return): {', '.join(unreachable)}"
        if empty:
            text += f"; cannot vote with an empty data directory: {', '.join(empty)}"
        if len(voters) - len(empty) >= quorum or self._is_managed_by_operator:
            return text
        return Message(
            f"{text}. Restart those nodes with their old data. If that is permanently lost, run ",
            suggest("init --force-new-cluster"),
            " on the node with the most recent log; entries that only they held are lost",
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
            silence=max(0.0, time.monotonic() - link.last_received) if link else 0.0,
            avoids_leading=leadership.avoids_leading(progress) if leadership and progress else None,
        )
