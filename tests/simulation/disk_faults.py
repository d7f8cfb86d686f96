"""Decide which disk faults to inject: exactly those losses, rollbacks and swaps that Kingbus promises to survive.

A cluster survives any loss that leaves a majority of its voters with their expected incarnation. The simulator counts
those voters itself, in the current configuration and in every later one on any disk. It may inject any fault that
leaves enough of them, at any time.

A rollback is detected by peers that remember a later state of the disk. A restarted peer does not remember, which is a
documented limit. So until a rollback is detected, no such peer is started, and one that remembers keeps running.
"""

from collections.abc import Iterator
from itertools import combinations
from typing import TYPE_CHECKING

from kingbus_node.raft.configuration import Configuration, MemberRole

from .disk import Disk, Image, bytes_of

if TYPE_CHECKING:
    from .world import Node, World


class DiskFaults:
    """The tracker of disk faults. Disks are identified by incarnation; no two machines hold copies of the same one."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._removed: dict[int, Image] = {}
        self._restored: set[str] = set()
        """The addresses whose disk was used before, or was restored from a backup."""
        self._rolled_back: dict[str, tuple[Image, int]] = {}
        """Undetected rollbacks by address: the restored image, and how many entries were committed at that time."""

    def take(self, address: str) -> Image:
        """Remove the disk from a stopped machine. Call `put` next."""
        gone = self._world.disks[address].image()
        self._removed[gone.identity.incarnation] = gone
        return gone

    def put(self, address: str, image: Image | None = None) -> None:
        """Give a stopped machine a disk that holds `image`, or an empty one."""
        self._rolled_back.pop(address, None)
        self._restored.discard(address)
        if image is not None:
            self._restored.add(address)
        if image is not None and self._is_old(image):
            self._rolled_back[address] = image, self._world.ledger.length
        self._world.disks[address].replace(image)
        self.refresh(address)

    def may_discard(self, address: str) -> bool:
        """Return whether the node may discard its disk. It must never discard one that no fault has touched."""
        return address in self._restored

    def _is_old(self, image: Image) -> bool:
        """Return whether that incarnation has changed since the image was taken."""
        in_use = self._user_of(image)
        return (self._removed.get(image.identity.incarnation) if in_use is None else in_use.image()) != image

    def _user_of(self, image: Image) -> Disk | None:
        incarnation = image.identity.incarnation
        return next((disk for disk in self._world.disks.values() if disk.identity().incarnation == incarnation), None)

    def can_survive(self, *lost: str) -> bool:
        """Return whether the cluster stays available and loses nothing if these nodes lose their disks now."""
        return all(self.has_majority(configuration, *lost) for configuration in self._possible_configurations())

    def has_majority(self, configuration: Configuration, *lost: str) -> bool:
        """Return whether a majority of the voters, not counting `lost`, has the expected incarnation."""
        intact = [v for v in configuration.voters if v not in lost and self._is_intact(v, configuration)]
        return not configuration.voters or len(intact) >= configuration.quorum

    def _is_intact(self, address: str, configuration: Configuration) -> bool:
        identity = self._world.disks[address].identity()
        known = identity.admitted and configuration.has_incarnation(address, identity.incarnation)
        return known and address not in self._rolled_back

    def _possible_configurations(self) -> list[Configuration]:
        """Return the last committed configuration and its possible successors. The leader may promote a node before it
        learns that the node's disk is gone.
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

    # Rollbacks

    def may_restore(self, address: str, image: Image) -> bool:
        """Return whether `image` may be restored at `address`. Either the disk has not changed since, or every node
        that relies on it is running and remembers a later state.
        """
        user = self._user_of(image)
        if self.undetected is not None or (user is not None and user.address != address):
            return False
        if image.configuration.voters == (address,):
            return False  # it would lead after a short time without peers: see the cases solo-disk and first-disk
        peers = [self._world.nodes.get(other) for other in self._nodes_expecting(address, image.identity.incarnation)]
        return not self._is_old(image) or all(node is not None and _remembers(node, address, image) for node in peers)

    def may_restore_first_disk(self, address: str, image: Image) -> bool:
        """Return whether the first node may get its original disk back: all other voters run and can detect that."""
        members = self._world.ledger.members
        others = [self._world.nodes.get(voter) for voter in members.voters if voter != address]
        return (
            self.undetected is None
            and len(others) > 1
            and self._is_old(image)
            and self.can_survive(address)
            and all(node is not None and node.raft.commit_index >= node.raft.configuration_index > 0 for node in others)
        )

    def _nodes_expecting(self, address: str, incarnation: int) -> set[str]:
        """Return the other nodes whose configuration has this incarnation at `address`."""
        last = {other: disk.configuration.get(address) for other, disk in self._world.disks.items() if other != address}
        return {other for other, member in last.items() if member is not None and member.incarnation == incarnation}

    def refresh(self, address: str) -> None:
        """Check after a step whether a rollback has become harmless: the disk has a new incarnation, no configuration
        refers to it, or a leader has sent it everything that was committed.
        """
        if address in self._rolled_back:
            image, committed = self._rolled_back[address]
            incarnation = image.identity.incarnation
            node, diverged = self._world.nodes.get(address), self._world.disks[address].diverged
            if (
                self._world.disks[address].identity().incarnation != incarnation
                or (not diverged and not self._nodes_expecting(address, incarnation))
                or (
                    not diverged
                    and node is not None
                    and node.raft.leader is not None
                    and node.raft.readable_index >= committed
                )
            ):
                del self._rolled_back[address]

    @property
    def undetected(self) -> str | None:
        """The node whose disk was rolled back and that has not detected it yet."""
        return next(iter(self._rolled_back), None)

    def may_start(self, address: str) -> bool:
        """Return whether this node may start, and so remember nothing about its peers."""
        rolled_back = self.undetected
        if rolled_back in (None, address):
            return True
        return address not in self._nodes_expecting(rolled_back, self._rolled_back[rolled_back][0].identity.incarnation)

    def may_stop(self, address: str) -> bool:
        """Return whether this node may stop, because another one can still detect the rollback."""
        rolled_back = self.undetected
        if rolled_back in (None, address):
            return True
        image, _ = self._rolled_back[rolled_back]
        others = self._world.nodes.keys() - {address, rolled_back}
        return any(_remembers(self._world.nodes[other], rolled_back, image) for other in others)


def next_configurations(configuration: Configuration) -> Iterator[Configuration]:
    """Yield the promotions that a leader may make by itself: one joining member, or two if there is a sole voter."""
    joining = [m for m in configuration.members if m.role is MemberRole.JOINING and m.incarnation]
    for chosen in combinations(joining, 2 if len(configuration.voters) == 1 else 1):
        wanted = configuration
        for member in chosen:
            wanted = wanted.with_role(member.address, MemberRole.VOTER, member.incarnation)
        yield wanted


def _remembers(node: Node, address: str, image: Image) -> bool:
    """Return whether `node` can detect that `image` is outdated. It reports no more than it knows of the log."""
    progress = node.peer_progress.get((address, image.identity.incarnation))
    if progress is None:
        return False
    committed, term = min(progress.committed, node.raft.known_commit_index), min(progress.term, node.raft.term)
    return image.last_index < committed or image.hard_state.term < term
