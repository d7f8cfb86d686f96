"""Read-modify-write updates of the cluster metadata (`LogState.metadata`). Each value is replaced as a whole.

To avoid losing a concurrent update, each update:

1. holds a lock from reading until proposing. A local lock is enough, because only the leader updates metadata;
2. reads only when the leader's whole log is committed. The latest value may be in an uncommitted entry, from the
   previous leader or from a caller that timed out;
3. is proposed in the leader term in which it read, or not at all, because another leader may have come in between.
"""

from collections.abc import Callable

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.raft.errors import DeadlineError
from kingbus_node.store.entry import Entry, Kind, Meta
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util import runtime

_COMMIT_TIMEOUT = 10.0


class MetadataWriter:
    """The writer of the cluster metadata. One per node; thread-safe."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._lock = runtime.Lock()

    def update(self, leader_term: LeaderTerm, make: Callable[[Metadata], Changes], deadline: float) -> int | None:
        """Propose the new values that `make` derives from the latest metadata.

        Returns the index of the uncommitted entry, or None if nothing changes. Raises ConsensusError or the errors of
        `make`, and then proposes nothing.
        """
        if not self._lock.acquire(timeout=max(0.0, deadline - runtime.monotonic())):
            raise DeadlineError("timed out waiting for another metadata change: check that the cluster has a quorum")
        try:
            leader_term.barrier(deadline)
            metadata = self._log.state.metadata
            changes = metadata.difference(make(metadata))
            if not changes:
                return None
            return leader_term.propose([Entry(Kind.STATE, meta=Meta(json=changes))])
        finally:
            self._lock.release()

    def commit(self, leader_term: LeaderTerm, make: Callable[[Metadata], Changes], what: str) -> None:
        """Propose like `update`, and wait for the commit. `what` names the change in the error after a timeout."""
        deadline = runtime.monotonic() + _COMMIT_TIMEOUT
        index = self.update(leader_term, make, deadline)
        if index is not None and not leader_term.wait_committed(index, deadline):
            raise DeadlineError(
                f"{what} was not committed in time, but may still be: check that the cluster has a quorum"
            )
