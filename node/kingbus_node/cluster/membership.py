"""The commands that add and remove members, and transfer the leadership."""

import time
from dataclasses import replace

from kingbus_node.cluster.leader_term import LeaderTermTracker
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.members import MemberKind, MemberTable
from kingbus_node.cluster.transport.transport import Transport
from kingbus_node.raft.configuration import Configuration, Member, MemberRole
from kingbus_node.raft.errors import ChangeRefusedError, DeadlineError, RaftError
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import suggest

PROBE_SECONDS = 5.0
"""Seconds that a prospective member has to respond."""


class Membership:
    """The membership commands. They raise NotLeaderError, ChangeRefusedError or DeadlineError (outcome unknown)."""

    def __init__(
        self, loop: Loop, terms: LeaderTermTracker, table: MemberTable, transport: Transport, *, listens: bool
    ) -> None:
        self._loop = loop
        self._terms = terms
        self._table = table
        self._transport = transport
        self._listens = listens

    def add(self, name: str, address: str, *, role: MemberKind = "voter", priority: int = 0, deadline: float) -> None:
        """Add a member, and return once the change is committed. Raises ValueError for an invalid `address`.

        A voter joins as a learner, and is promoted when it has caught up (`MemberStatus.joining`). The second voter is
        promoted only together with a third. Once the node connects, its own configured name and priority apply.
        """
        address, leader_term = str(Address.parse(address)), self._terms.leader_term()
        name = self._check_joining_node(name, address, deadline)
        if role == "witness":
            priority = min(priority, -1)
        member = Member(address, MemberRole.LEARNER if role == "learner" else MemberRole.JOINING, priority, name=name)

        def with_member(configuration: Configuration) -> Configuration:
            for known in configuration.members:
                if known.address == address:
                    raise ChangeRefusedError(f"{known.name or address} ({address}) is already a member")
                if known.name == name:
                    raise ChangeRefusedError(
                        f"the node at {address} has the same name, {name}, as the member at {known.address}: "
                        "change its node.name and restart it"
                    )
            return configuration.with_member(member)

        leader_term.change_members(with_member, deadline)

    def _check_joining_node(self, name: str, address: str, deadline: float) -> str:
        """Check that the node at `address` may join, and return its name. Raises ChangeRefusedError if it may not."""
        if not self._listens:
            raise ChangeRefusedError(
                "this node does not accept connections from other nodes: set raft.listen (and raft.advertise, if they "
                "reach it at another address) and restart it"
            )
        if address == self._loop.address:
            raise ChangeRefusedError(f"{address} is this node's own address. Give the Raft address of the node to add")
        until = min(deadline, time.monotonic() + PROBE_SECONDS)
        try:
            hello = self._transport.fetch_greeting(address, until)
            self._transport.check_callback(address, until)
        except (OSError, RaftError) as error:
            raise ChangeRefusedError(
                f"cannot add {address}",
                cause=Message(error) or type(error).__name__,
                advice="Check that the node is running, and that this is its Raft address (raft.listen or "
                "raft.advertise)",
            ) from error
        status = self._terms.status
        owners = {status.identity.incarnation: self._loop.name} | {
            m.incarnation: m.name for m in status.configuration.members if m.address != address
        }
        if hello.incarnation in owners:
            raise ChangeRefusedError(
                f"{address} has a copy of the data directory of {owners[hello.incarnation]}: empty it and restart"
            )
        return hello.name if name in ("", address) else name

    def remove(self, name: str, deadline: float) -> None:
        """Remove the member with this name or address, and wait for the commit. A removed leader then steps down.

        Raises ChangeRefusedError for an unknown member, the last voter, or a removal that would lose the quorum.
        """
        self._terms.leader_term().change_members(lambda members: members.without(self._require_address(name)), deadline)

    def transfer(self, name: str | None, deadline: float) -> str:
        """Transfer leadership to this name or address (None: the best voter), and return the new leader's name."""
        leader_term = self._terms.leader_term()
        terms = self._terms
        address = None if name is None else self._require_address(name)
        if address == self._loop.address:  # a repeated command
            return self._loop.name

        def is_settled() -> bool:
            if not leader_term.ended:
                return terms.status.transfer_target is None
            return terms.status.leader is not None or terms.failure is not None or terms.closed

        chosen_name = self._table.name_of(self._loop.call(lambda raft: raft.transfer(address, time.monotonic())))
        if not terms.wait(is_settled, deadline):
            raise DeadlineError(
                f"leadership transfer to {chosen_name} timed out; it may still complete",
                advice=Message("Check with ", suggest("status")),
            )
        leader = self._table.leader
        if not leader_term.ended or leader is None:
            raise ChangeRefusedError(f"leadership transfer to {chosen_name} failed")
        return leader

    def lower_expected_voters(self, voters: int, deadline: float) -> None:
        """Lower the number of voters that the cluster waits for, if it is above `voters`."""
        if self._terms.status.configuration.expected_voters > voters:
            if self._terms.current is None:
                leader = self._table.leader or "unknown"
                raise ChangeRefusedError(
                    f"only the leader can lower the number of voters to {voters}. Run the command on the leader, "
                    f"which is {leader}"
                )
            self._terms.leader_term().change_members(lambda members: replace(members, expected_voters=voters), deadline)

    def _require_address(self, name: str) -> str:
        """Return the address of the member with this name or address."""
        address = self._table.find(name)
        if address is None:
            members = self._terms.status.configuration.members
            names = ", ".join(self._table.name_of(member.address) for member in members)
            raise ChangeRefusedError(f"there is no member {name}: the members are {names}")
        return address
