"""Creates a cluster on this node: by a command, or at start-up if the node is standalone."""

import time
import uuid
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial

from kingbus_node.cluster.journal import Journal
from kingbus_node.cluster.leader_term import LeaderTermTracker
from kingbus_node.cluster.loop import Loop
from kingbus_node.cluster.membership import Membership
from kingbus_node.cluster.transport.handshake import CONNECT_SECONDS
from kingbus_node.raft.core import Raft
from kingbus_node.raft.errors import ChangeRefusedError, DeadlineError, RaftError
from kingbus_node.raft.expected_cluster import check_bootstrap, cluster_mismatch, is_copy
from kingbus_node.raft.incarnation import successor_id
from kingbus_node.store.log import Log
from kingbus_node.store.transfer import StagedLog
from kingbus_node.util.addresses import Address
from kingbus_node.util.problems import Text
from kingbus_node.util.standalone import NO_ADDRESS

RECONNECT_SECONDS = 2.0
"""Longer than the longest pause between a peer's attempts to connect."""
CLAIM_SECONDS = CONNECT_SECONDS + RECONNECT_SECONDS
"""How long the members of an existing cluster get to reach a node before a new cluster is initialised on it: the time
for a pending connection attempt to fail, and for the next one to start.
"""
STANDALONE = Address(NO_ADDRESS.partition(":")[0], 0)
"""The address of a node without ``raft.listen``."""


@dataclass(frozen=True, slots=True)
class NewCluster:
    """The result of a bootstrap: the cluster id, and the incarnation of the bootstrapping node."""

    cluster_id: str
    incarnation: int
    warnings: Sequence[Text] = ()


class Bootstrapper:
    """The bootstrap commands. They raise ChangeRefusedError, DeadlineError, or OSError if the disk fails."""

    def __init__(
        self, loop: Loop, journal: Journal, terms: LeaderTermTracker, membership: Membership, listens_at: Address
    ) -> None:
        self._call = loop.call
        self._journal = journal
        self._name = loop.name
        self._own_cluster = loop.options.own_cluster
        self._terms = terms
        self._membership = membership
        # On loopback no attempt is left pending: a connection is accepted or refused at once.
        direct = listens_at.is_loopback and loop.address == str(listens_at)
        self._claim_seconds = RECONNECT_SECONDS if direct else CLAIM_SECONDS

    def bootstrap(
        self, *, cluster_id: str | None = None, incarnation: int | None = None, voters: int = 1, deadline: float
    ) -> NewCluster:
        """Bootstrap a cluster on this node's new data directory, and return once the node is its leader.

        It first waits a few seconds for any cluster that lists this node as a member to connect. The command may be
        repeated with the same `cluster_id`; on the leader, a repeat may also lower `voters`.

        :param incarnation: the expected incarnation; the command is refused if the node has another
        :param voters: the number of voters to wait for before reading from the source
        """
        status = self._terms.status
        identity = status.identity
        expected = status.configuration.expected_voters
        self._check_incarnation(incarnation)
        if identity.admitted and (cluster_id == identity.cluster or (cluster_id is None and expected > voters)):
            self._membership.lower_expected_voters(voters, deadline)
            return NewCluster(identity.cluster, identity.incarnation)
        check_bootstrap(cluster_id, self._own_cluster)
        self._await_peers(deadline)
        cluster_id = cluster_id or str(uuid.uuid4())
        self._call(lambda raft: raft.bootstrap(cluster_id, self._name, voters, time.monotonic()))
        return self._await_leadership(deadline)

    def _check_incarnation(self, incarnation: int | None) -> None:
        actual = self._terms.status.identity.incarnation
        if incarnation not in (None, actual):
            raise ChangeRefusedError(
                f"this node's data directory was replaced: its incarnation (disk) is {actual}, not {incarnation}"
            )

    def check_new(self, cluster_id: str | None, incarnation: int | None) -> None:
        """Raise ChangeRefusedError unless `cluster_id` could be bootstrapped on this node now. See `bootstrap`."""
        self._check_incarnation(incarnation)
        check_bootstrap(cluster_id, self._own_cluster)
        self._call(lambda raft: raft.check_new())

    def bootstrap_staged(self, staged: StagedLog, cluster_id: str, deadline: float) -> NewCluster:
        """Like `bootstrap`, from a staged log whose last configuration has only this node. May raise StoreError.

        The caller must have called `check_new` at least `CLAIM_SECONDS` ago.
        """
        install = partial(self._journal.install_with_identity, staged)
        self._call(lambda raft: raft.bootstrap_staged(cluster_id, staged.state.term, install, time.monotonic()))
        return self._await_leadership(deadline)

    def _await_peers(self, deadline: float) -> None:
        """Give the nodes that count this one as a member time to connect: the network may have been down until now."""
        time.sleep(max(0.0, min(self._claim_seconds, deadline - time.monotonic())))

    def force_new_cluster(self, deadline: float) -> NewCluster:
        """Force a new single-node cluster from this node's log: see ``Raft.force_new_cluster``."""
        if (reason := cluster_mismatch(self._terms.status.identity.cluster, self._own_cluster)) is not None:
            raise ChangeRefusedError(f"cannot bootstrap: {reason}")
        self._await_peers(deadline)

        def force(raft: Raft) -> None:
            now = time.monotonic()
            members = [member.address for member in raft.configuration.members]
            if self._own_cluster is not None and is_copy(raft.address, members):
                for peer in sorted(raft.peers):  # the loop closes these links, because the cluster id changes
                    raft.disconnected(peer, now)
            raft.force_new_cluster(successor_id(raft.data_dir.identity.cluster), self._name, now)

        self._call(force)
        return self._await_leadership(deadline)

    def _await_leadership(self, deadline: float) -> NewCluster:
        """Wait until this node is the leader, which the next command may require, and return the result."""
        terms = self._terms
        if not terms.wait(lambda: terms.current is not None or terms.failure is not None, deadline):
            reason = terms.status.suspended or self._journal.low_space_reason or "check whether its disk is full"
            raise DeadlineError(f"the cluster was bootstrapped, but this node is not its leader yet: {reason}")
        identity = terms.status.identity
        return NewCluster(identity.cluster, identity.incarnation)


def migrate_cluster_id(log: Log, journal: Journal) -> None:
    """Copy the cluster id into the identity file. Release 0.1.0 kept it only in the log."""
    identity = journal.identity()
    known = log.state.metadata.cluster_uuid
    if not identity.cluster and not identity.outdated and known:
        journal.save_identity(replace(identity, cluster=known))


def update_sole_address(journal: Journal, address: str, name: str, *, listens: bool) -> None:
    """Update the address of a single-node cluster to its node's current one. No peer depends on the old address.

    If both the address *and* the name have changed, the host may be a clone that is meant to become a second node. It
    would be a second leader, so it is left as a non-member that waits for a command.
    """
    identity = journal.identity()
    initial = identity.initial_members
    if len(initial.members) != 1 or initial.members[0].address == address:
        return
    (first,) = initial.members
    if listens and first.address != str(STANDALONE) and first.name not in ("", name):
        return
    moved = replace(initial, members=(replace(first, address=address, name=name),))
    journal.save_identity(replace(identity, initial_members=moved))


def run_standalone(raft: Raft, name: str) -> None:
    """Run a node without ``raft.listen`` as a single-node cluster. Raises RaftError if it belongs to a larger one."""
    if raft.data_dir.is_new:
        raft.bootstrap(str(uuid.uuid4()), name, 1, time.monotonic())
    members = raft.configuration.members
    identity = raft.data_dir.identity
    if identity.outdated and not identity.cluster and {member.address for member in members} <= {raft.address}:
        # The identity file was lost, but the log has never had another member.
        raft.force_new_cluster(str(uuid.uuid4()), name, time.monotonic())
    if not raft.configuration.is_voter(raft.address):
        addresses = ", ".join(member.address for member in members) or "members unknown"
        raise RaftError(
            f"this data directory belongs to a networked cluster ({addresses}): set raft.listen, and set "
            "raft.advertise to its previous value"
        )
    raft.skip_election_delay()
