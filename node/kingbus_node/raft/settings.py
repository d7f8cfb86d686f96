"""Raft's timeouts and size limits."""

from dataclasses import dataclass


@dataclass(slots=True)
class Settings:
    """Raft's settings. They may change at run time: the driver scales the timeouts with the measured round trip.

    :param election_timeout: seconds; a node without a leader campaigns after a random time of one to two times this
    :param heartbeats: the number of heartbeats per election timeout
    :param append_bytes: the maximum size of one message, unless a single entry is larger
    :param window_bytes: the maximum in flight to one follower; should cover the bandwidth-delay product plus the bytes
        that arrive during one sync
    :param priority_timeouts: the number of election timeouts for which a voter of higher priority must keep up before
        leadership is transferred to it
    :param not_preferred: the addresses of voters to which their priority brings no transfer
    """

    election_timeout: float = 1.0
    heartbeats: int = 8
    append_bytes: int = 1 << 20
    window_bytes: int = 32 << 20
    priority_timeouts: int = 5
    not_preferred: frozenset[str] = frozenset()

    @property
    def heartbeat_interval(self) -> float:
        return self.election_timeout / self.heartbeats
