"""Which disks may be lost, go back in time or change places: all that the promise covers, and nothing else.

A cluster outlives every loss that leaves a majority of its voters with the disks by which it knows them. So the
simulator counts those itself, in the configuration in effect and in each later one that is on any disk, and plays
whatever leaves enough of them, at any moment.

A disk that goes back in time is noticed by those who remember it. Who was started since does not, which is the
documented limit: until a restored disk has been noticed nobody is started, and not all who remember are killed.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import combinations
from typing import TYPE_CHECKING

from kingbus_node.raft.configuration import Configuration, MemberRole

from .disk import Disk, Image, bytes_of

if TYPE_CHECKING:
    from .world import Node, World


class Losses:
    """The account of a world's disks. A disk is known by its number; no two machines have copies of the same one."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._removed: dict[int, Image] = {}
        self._brought_back: set[str] = set()
        """Where the disk is one that was somewhere before, or an earlier state of one."""
        self._went_back: dict[str, tuple[Image, int]] = {}
        """Where a disk went back in time, which may do harm yet: what it holds, and how many entries were committed."""

    def take(self, address: str) -> Image:
        """Takes the disk out of a machine, which does not run: `put` another one, or an empty one, in its place."""
        gone = self._world.disks[address].image()
        self._removed[gone.identity.incarnation] = gone
        return gone

    def put(self, address: str, image: Image | None = None) -> None:
        """See ``take``."""
        self._went_back.pop(address, None)
        self._brought_back.discard(address)
        if image is not None:
            self._brought_back.add(address)
        if image is not None and self._is_old(image):
            self._went_back[address] = image, self._world.ledger.length
        self._world.disks[address].replace(image)
        self.look(address)

    def may_give_up(self, address: str) -> bool:
        """Whether there can be a reason to throw that disk away: nobody has touched it otherwise."""
        return address in self._brought_back

    def _is_old(self, image: Image) -> bool:
        """Whether the disk of that number has done something since the image was taken."""
        in_use = self._user_of(image)
        return (self._removed.get(image.identity.incarnation) if in_use is None else in_use.image()) != image

    def _user_of(self, image: Image) -> Disk | None:
        number = image.identity.incarnation
        return next((disk for disk in self._world.disks.values() if disk.identity().incarnation == number), None)

    def are_bearable(self, *lost: str) -> bool:
        """Whether the cluster can go on, and has forgotten nothing, when these nodes lose their disks now."""
        return all(self.has_majority(configuration, *lost) for configuration in self._in_effect())

    def has_majority(self, configuration: Configuration, *lost: str) -> bool:
        """Whether a majority of the voters has the disks that the configuration names, `lost` ones aside."""
        there = [v for v in configuration.voters if v not in lost and self._is_whole(v, configuration)]
        return not configuration.voters or len(there) >= configuration.quorum

    def _is_whole(self, address: str, configuration: Configuration) -> bool:
        identity = self._world.disks[address].identity()
        known = identity.belongs and configuration.names(address, identity.incarnation)
        return known and address not in self._went_back

    def _in_effect(self) -> list[Configuration]:
        """The last one that is known to be committed, and what may follow it: the leader may not have heard yet that he
        makes a voter of a disk that is gone.
        """
        ledger = self._world.ledger
        later = [
            Configuration.decode(bytes_of(entry))
            for disk in self._world.disks.values()
            for index in disk.configured
            if index > ledger.length and (entry := disk.entry(index)) is not None
        ]
        known = [ledger.members, *later]
        return known + [wanted for configuration in known for wanted in next_configurations(configuration)]

    # Disks that went back in time

    def may_restore(self, address: str, image: Image) -> bool:
        """Whether that disk may be put there: it has done nothing since, or everybody who would count on it runs,
        and was told by the node at `address` that it was further.
        """
        user = self._user_of(image)
        if self.unnoticed is not None or (user is not None and user.address != address):
            return False
        if image.configuration.voters == (address,):
            return False  # it leads when it hears of nobody for a moment: see the plots first-days and first-disk
        there = [self._world.nodes.get(other) for other in self._who_names(address, image.identity.incarnation)]
        return not self._is_old(image) or all(node is not None and _remembers(node, address, image) for node in there)

    def may_return_to_first_days(self, address: str, image: Image) -> bool:
        """Whether the first node may have its first disk again: all other voters run, and can tell it."""
        members = self._world.ledger.members
        others = [self._world.nodes.get(voter) for voter in members.voters if voter != address]
        return (
            self.unnoticed is None
            and len(others) > 1
            and self._is_old(image)
            and self.are_bearable(address)
            and all(node is not None and node.raft.commit_index >= node.raft.configuration_index > 0 for node in others)
        )

    def _who_names(self, address: str, number: int) -> set[str]:
        """The other nodes that know the node at `address` by that disk."""
        last = {other: disk.configuration.get(address) for other, disk in self._world.disks.items() if other != address}
        return {other for other, member in last.items() if member is not None and member.incarnation == number}

    def look(self, address: str) -> None:
        """Something has happened at a node. Its disk is harmless when it has another number, when nobody knows it, or
        when a leader has brought it all that was committed.
        """
        if address in self._went_back:
            image, committed = self._went_back[address]
            number = image.identity.incarnation
            node, beside = self._world.nodes.get(address), self._world.disks[address].beside
            if (
                self._world.disks[address].identity().incarnation != number
                or (not beside and not self._who_names(address, number))
                or (
                    not beside
                    and node is not None
                    and node.raft.leader is not None
                    and node.raft.readable_index >= committed
                )
            ):
                del self._went_back[address]

    @property
    def unnoticed(self) -> str | None:
        """The node whose disk went back in time and does not know it yet."""
        return next(iter(self._went_back), None)

    def may_start(self, address: str) -> bool:
        """Whether it does not matter that this node will remember nothing."""
        back = self.unnoticed
        if back in (None, address):
            return True
        return address not in self._who_names(back, self._went_back[back][0].identity.incarnation)

    def may_stop(self, address: str) -> bool:
        """Whether somebody else remembers what has to be remembered."""
        back = self.unnoticed
        if back in (None, address):
            return True
        image, _ = self._went_back[back]
        others = self._world.nodes.keys() - {address, back}
        return any(_remembers(self._world.nodes[other], back, image) for other in others)


def next_configurations(configuration: Configuration) -> Iterator[Configuration]:
    """What a leader may make of it by itself: members that are to vote do so, one at a time; two beside the first."""
    joining = [m for m in configuration.members if m.role is MemberRole.JOINING and m.incarnation]
    for chosen in combinations(joining, 2 if len(configuration.voters) == 1 else 1):
        wanted = configuration
        for member in chosen:
            wanted = wanted.with_role(member.address, MemberRole.VOTER, member.incarnation)
        yield wanted


def _remembers(node: Node, address: str, image: Image) -> bool:
    """Return whether `node` can tell the disk that it was further. It reports no more than it knows of the log."""
    heard = node.heard.get((address, image.identity.incarnation))
    if heard is None:
        return False
    committed, term = min(heard.committed, node.raft.known_commit_index), min(heard.term, node.raft.term)
    return image.last_index < committed or image.hard_state.term < term
