"""The identity of a node's data directory, and the detection of lost or rolled-back state.

Raft is safe only if servers remember their votes and acknowledgements (3.8). A node that returns at its old address
with an empty data directory has forgotten them. If it voted, the loss of that one disk could elect a leader that lacks
committed entries. So each new data directory gets a random number, its *incarnation*. Until a cluster *admits* that
incarnation (``admitted``), the node neither votes nor campaigns, and its acknowledgements do not count. It is admitted
by:

- **Bootstrap.** A command to one node (``bootstrap``) persists, in one write, the cluster id and that incarnation
  as the sole voter. Bootstrap is never inferred from peers that seem empty: that observation may be stale, and two
  histories would result.
- **Joining.** A configuration entry records the incarnation. All other nodes are admitted this way, including
  replacements for a lost disk: see ``Leadership._reconcile_members``.

A data directory *restored from a backup* keeps its incarnation but has forgotten its later promises, and its own files
cannot show that. So peers remember each incarnation's durable progress, and send it first on every connection
(``Greeting``). A node that finds itself behind that progress persists a new incarnation, which is not admitted. Its log
may conflict with the cluster's, so nothing is appended to it. But it may be the best copy left, so it is discarded only
when a leader can replace it (`OutdatedLogError`). Peers keep the progress in memory only:
docs/reference/cluster.md#disk-snapshots describes the risk if they have all restarted.

A node that was *removed or replaced* learns that from the greeting too, which lists the retired incarnations
(``Configuration.retired``). These come from the log, so they survive restarts. But a backup from the time when its node
was the sole voter may have written a second history, in which the others are not members. So absence from a peer's
configuration proves nothing: a node believes only a log that lists its incarnation as retired. The second history
cannot, because it never knew the others.
"""

import logging
import secrets
import uuid
from dataclasses import dataclass, replace

from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.raft.storage import Identity, Storage
from kingbus_node.util.standalone import node_label

logger = logging.getLogger(__name__)


MAX_INCARNATIONS = 64
"""The number of most recently seen incarnations that a node remembers for each peer."""


@dataclass(frozen=True, slots=True)
class DurableProgress:
    """The durable progress of one incarnation. It never decreases unless state was lost.

    :param term: the latest term that the incarnation has seen
    :param committed: it holds all entries up to this one, and they are committed
    :param acknowledged: it holds all entries up to this one, unless it has seen a term after `term`
    """

    incarnation: int
    term: int
    committed: int
    acknowledged: int = 0

    def merge(self, other: DurableProgress) -> DurableProgress:
        """Return the furthest progress that this report and `other`, about the same incarnation, show together."""
        acknowledged = max((report.term, report.acknowledged) for report in (self, other))[1]
        term = max(self.term, other.term)
        committed = max(self.committed, other.committed)
        return replace(self, term=term, committed=committed, acknowledged=acknowledged)


@dataclass(frozen=True, slots=True)
class PeerHistory:
    """A node's record of a peer. It is sent to that peer, which can then detect that it has lost state.

    :param incarnations: the durable progress of each incarnation of the peer that the node has seen
    :param retired: the retired incarnations of all members; a 0 has no meaning here
    :param both_voters_index: the index of a committed configuration in which both nodes are voters; 0 if they are not
    """

    incarnations: tuple[DurableProgress, ...] = ()
    retired: tuple[int, ...] = ()
    both_voters_index: int = 0


EMPTY_HISTORY = PeerHistory()


@dataclass(frozen=True, slots=True)
class Greeting:
    """The part of a peer's first message on a connection that the core needs.

    :param incarnation: the peer's incarnation; 0 if it sent none
    :param cluster: the peer's cluster id; empty if it has none
    :param history: the peer's knowledge of *this* node's incarnations
    """

    incarnation: int = 0
    cluster: str = ""
    history: PeerHistory = EMPTY_HISTORY


EMPTY_GREETING = Greeting()


def successor_id(cluster: str) -> str:
    """Return a new id for a cluster bootstrapped from the log of `cluster`. Only such ids contain a dot."""
    return f"{cluster}.{secrets.token_hex(4)}" if cluster else str(uuid.uuid4())


def descends_from(cluster: str, ancestor: str) -> bool:
    """Return whether `cluster` is `ancestor`, or was bootstrapped from its log."""
    return cluster == ancestor or cluster.startswith(f"{ancestor}.")


class DataDirectory:
    """The identity of the data directory of the node at `address`. Simulation: ``no-reincarnate``, seed 7."""

    def __init__(self, address: str, storage: Storage) -> None:
        self._address = address
        self._storage = storage
        self.identity: Identity = storage.identity()

    @property
    def label(self) -> tuple[int, str]:
        """The incarnation and cluster id that greetings carry. When they change, all peers must be greeted again.

        Simulation: ``greet-once``, case second-init.
        """
        return self.identity.incarnation, self.identity.cluster

    @property
    def is_new(self) -> bool:
        """Whether this data directory has no log and has never been part of a cluster."""
        return not (self.admitted or self.identity.cluster or self._storage.last_index)

    @property
    def admitted(self) -> bool:
        """Whether this incarnation is admitted: it may vote, and its acknowledgements count."""
        return self.identity.admitted

    @property
    def initial_members(self) -> Configuration:
        """The bootstrap configuration, if this node took part in it. It applies until the log holds another."""
        return self.identity.initial_members

    def bootstrap(self, cluster: str, name: str, expected_voters: int) -> None:
        """Bootstrap a cluster on this data directory, which must be new. Durable on return."""
        member = Member(self._address, incarnation=self.identity.incarnation, name=name)
        self._save(
            replace(
                self.identity, admitted=True, initial_members=Configuration((member,), expected_voters), cluster=cluster
            )
        )

    def set_cluster_id(self, cluster: str) -> None:
        """Persist the id of a joined or forced cluster. Simulation: ``keep-the-old-id``, case majority-lost."""
        self._save(replace(self.identity, cluster=cluster))
        logger.info("%s: this data directory now has cluster id %s", node_label(self._address), cluster)

    def update_admission(self, configuration: Configuration) -> None:
        """Update `admitted` for a new configuration, which may record this incarnation or another at this address."""
        member = configuration.get(self._address)
        if member is None or not member.incarnation:
            return
        admitted = member.incarnation == self.identity.incarnation
        if admitted != self.admitted:
            self._save(replace(self.identity, admitted=admitted, outdated=self.identity.outdated and not admitted))
            change = "was admitted to its cluster" if admitted else "is not the one that the cluster expects here"
            logger.info("%s: this data directory %s", node_label(self._address), change)

    def is_rolled_back(self, history: PeerHistory, term: int) -> bool:
        """Return whether this incarnation once had more progress than it has now. `term` is its current term.

        Simulation: ``ignore-rollback``, case restored-disk.
        """
        last = self._storage.last_index
        incarnation = self.identity.incarnation
        return any(
            last < seen.committed or (term, last) < (seen.term, seen.acknowledged)
            for seen in history.incarnations
            if seen.incarnation == incarnation
        )

    def is_retired(self, history: PeerHistory) -> bool:
        """Return whether this incarnation has lost its vote, because it was removed or replaced.

        Simulation: ``ignore-successors``, case removed-majority; ``retire-unknown``, case diverged-log.
        """
        return self.identity.incarnation in history.retired

    def reincarnate(self, incarnation: int) -> None:
        """Continue as the new incarnation `incarnation`, which is not admitted, and mark the log as outdated.

        The log may be a prefix of the cluster's, or an indistinguishable second history with the same terms.
        """
        self._save(replace(self.identity, incarnation=incarnation, admitted=False, outdated=True))

    def _save(self, identity: Identity) -> None:
        self._storage.save_identity(identity)
        self.identity = identity
