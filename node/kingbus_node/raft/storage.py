"""The storage interface of the Raft core: the log, the hard state and the identity.

Storage is passive, and never calls the core. ``cluster.journal`` implements it on the log of ``store``. The simulator
implements it on a disk that loses writes, tears them and hangs.

``save_hard_state``, ``save_identity``, ``truncate_from`` and ``reset`` must be durable on return, because the node's
next message depends on them. ``append`` need not be: the driver syncs in the background, and reports that to the core
(``Raft.sync_started``, ``Raft.sync_finished``).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from kingbus_node.raft.configuration import EMPTY_CONFIGURATION, Configuration
from kingbus_node.raft.messages import Entry, Kind
from kingbus_node.store.durable import HardState


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a data directory: see ``incarnation``.

    :param incarnation: a random number, chosen when the data directory is created
    :param admitted: the incarnation is admitted: it may vote, and its acknowledgements count
    :param initial_members: the bootstrap configuration, if this node took part in it. It has only this node, except in
        clusters from release 0.1.0, which bootstrapped several members together
    :param cluster: the cluster id; empty for a new data directory
    :param outdated: the directory is an old copy, and its log may conflict with the cluster's
    """

    incarnation: int
    admitted: bool = False
    initial_members: Configuration = EMPTY_CONFIGURATION
    cluster: str = ""
    outdated: bool = False


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The store's encoded `state` after entry `index` of `term`. `configuration` is None for the bootstrap one."""

    index: int
    term: int
    configuration: Configuration | None
    state: bytes


class Proposal(Protocol):
    """An entry that has no index and term yet."""

    def to_entry(self, index: int, term: int) -> Entry:
        """Return the entry with this index and term."""


class Storage(Protocol):
    """The log, the hard state and the identity of one node."""

    @property
    def first_index(self) -> int:
        """The oldest entry that can be read; one above ``last_index`` when there is none."""

    @property
    def last_index(self) -> int:
        """The index of the newest entry; if there is none, that of the snapshot, or 0."""

    @property
    def commit_floor(self) -> int:
        """An index that was certainly committed when the storage was opened, 0 if none is known."""

    @property
    def writable(self) -> bool:
        """Whether entries can be appended."""

    @property
    def low_on_space(self) -> bool:
        """Whether the disk is nearly full: the rest is kept for short entries (a purge) and those the leader has."""

    def term_at(self, index: int) -> int | None:
        """Return the term of an entry from ``first_index`` - 1 to ``last_index``, else None. Index 0 has term 0."""

    def last_at_most(self, index: int, term: int) -> int:
        """Return the last index up to `index` whose term is at most `term`; ``first_index`` - 1 if that is purged."""

    def append(self, entries: Sequence[Entry]) -> None:
        """Append `entries`, all or none. Raises LogFullError even if ``writable``; after OSError the node must stop."""

    def truncate_from(self, index: int) -> None:
        """Remove the entries from `index` on. Durable on return."""

    def reset(self, snapshot: Snapshot) -> None:
        """Replace the whole log with a snapshot. Durable on return."""

    def snapshot(self) -> Snapshot:
        """Return the snapshot at ``first_index`` - 1. Raises PurgedError after a concurrent purge: try again."""

    def read(self, index: int, max_bytes: int) -> Sequence[Entry]:
        """Return entries from `index` on: at most `max_bytes`, but at least one entry.

        Raises PurgedError after a concurrent purge, or CorruptLogError until the segment is repaired.
        """

    def control_entry(self, kind: Kind, body: bytes, index: int, term: int) -> Entry:
        """Create a no-op or configuration entry."""

    def control_body(self, entry: Entry) -> bytes:
        """Return the body of a no-op or configuration entry. Raises ProtocolError if a peer sent an invalid one."""

    def configurations(self) -> Sequence[tuple[int, Configuration]]:
        """Return the last configuration up to ``commit_floor`` and all later ones, in order, with their indexes."""

    def hard_state(self) -> HardState:
        """Return the saved term and vote."""

    def save_hard_state(self, state: HardState) -> None:
        """Save the term and vote. Durable on return. Raises LogFullError, which leaves the previous state intact."""

    def identity(self) -> Identity:
        """Return the saved identity."""

    def save_identity(self, identity: Identity) -> None:
        """Save the identity. Durable on return."""
