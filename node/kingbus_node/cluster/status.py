"""The copy of the Raft core's state that threads other than the Raft loop read."""

from dataclasses import dataclass
from typing import Self

from kingbus_node.raft.configuration import Configuration
from kingbus_node.raft.core import Raft
from kingbus_node.raft.storage import Identity


@dataclass(frozen=True, slots=True)
class RaftStatus:
    """The core's state at one moment. `LeaderTermTracker.refresh` publishes a new one when a field changes.

    That happens before the loop sends messages or shows entries to readers, so neither is ever ahead of the status.
    Nothing here changes with each commit: ask for such values with `Loop.call`.
    """

    term: int
    leader: str | None  # its address
    transfer_target: str | None  # of this leader's running leadership transfer
    configuration: Configuration  # the last one in the log
    is_changing_members: bool  # `configuration` is not committed yet
    identity: Identity
    is_new: bool  # the data directory is empty and belongs to no cluster
    suspended: str | None
    election_timeout: float  # seconds, scaled with the round trip

    @classmethod
    def of(cls, raft: Raft) -> Self:
        """Copy the core's state. Only its owner may call this."""
        return cls(
            term=raft.term,
            leader=raft.leader,
            transfer_target=None if raft.leadership is None else raft.leadership.transfer_target,
            configuration=raft.configuration,
            is_changing_members=raft.configuration_index > raft.commit_index,
            identity=raft.data_dir.identity,
            is_new=raft.data_dir.is_new,
            suspended=raft.suspended,
            election_timeout=raft.settings.election_timeout,
        )
