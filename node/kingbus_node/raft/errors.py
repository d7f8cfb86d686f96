"""The errors of the `raft` and `cluster` packages."""

from typing import Final

from kingbus_node.util.problems import ProblemError


class ConsensusError(ProblemError):
    """The base class of all Raft and cluster errors."""


class NotLeaderError(ConsensusError):
    """This node is not the leader. `leader` is the leader's name, or None if there is none."""

    def __init__(self, leader: str | None) -> None:
        self.leader = leader
        super().__init__("this node is not the leader; " + ("there is none now" if leader is None else f"{leader} is"))


class OutcomeUnknownError(NotLeaderError):
    """This node lost the leadership with a proposal outstanding. The next leader may commit or discard it."""


class ConsensusClosedError(ConsensusError):
    """Raft has been shut down on this node."""


class ConsensusFailedError(ConsensusError):
    """The log failed (see `__cause__`). This node commits nothing more until the log is reopened."""


NO_SPACE: Final = "nothing more is read from the source"
"""The effect of a ``NoSpaceError``, with which its message begins."""


class NoSpaceError(ConsensusError):
    """The leader accepts nothing from the source, because its disk or those of too many followers are full."""


class DeadlineError(ConsensusError):
    """An operation did not finish by its deadline. It may still take effect."""


class RaftError(ConsensusError):
    """The base class of protocol, membership and connection errors."""


class ProtocolError(RaftError):
    """A peer violated the protocol. The connection to it is closed."""


class CorruptEntryError(ProtocolError):
    """A peer sent corrupt entries. `entry` is the index of the first entry in the batch."""

    def __init__(self, entry: int, text: str) -> None:
        super().__init__(text)
        self.entry = entry


class ChangeRefusedError(RaftError):
    """A membership or leadership change is not possible now. The message gives the reason."""


class QuorumLossError(ChangeRefusedError):
    """A membership change would leave too few reachable voters for a quorum."""


class OutdatedLogError(RaftError):
    """This data directory is an old copy, and a leader is available. The node discards its log, which may conflict."""


class DivergedError(RaftError):
    """The leader's log conflicts with entries that this node knows to be committed. The node stops.

    No fault that Raft tolerates can cause this: stored data has changed, or two clusters were mixed.
    """
