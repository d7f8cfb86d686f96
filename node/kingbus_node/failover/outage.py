"""The answers of the nodes and a candidate about a source that the leader has lost.

`failover.detection.outage_watch` and `failover.detection.host_watch` ask.
"""

from dataclasses import dataclass
from enum import Enum, auto

from kingbus_node.util.addresses import Address


class Found(Enum):
    """The result of a new connection to the source's address."""

    SOURCE = auto()
    OTHER_SERVER = auto()  # or the same one without the log's transactions
    UNKNOWN_LOGIN = auto()  # a server without the account, the key or the certificate. It does not say who it is
    REFUSAL = auto()  # for another reason, such as a locked account or too many connections
    NO_SERVER = auto()  # the connection is refused, or the name is gone
    NO_ROUTE = auto()  # it fails at once in another way, which says nothing about the server
    SILENCE = auto()


@dataclass(frozen=True, slots=True)
class Outage:
    source: Address
    seconds: float  # since the leader noticed it
    found: Found  # by the leader
    is_confirmed: bool = False  # another voter has tried too, and none has reached the source
    candidate_reaches: bool | None = None  # None until a candidate has tried
    has_left: bool = False  # a majority of the voters finds no server at the address, or another one
    was_vacant: bool = False  # at some time in this outage, the leader and a majority found no server at the address
    silence: float = 0.0  # seconds since the source last answered or was found dead. It may have committed meanwhile
    longest_silence: float = 0.0  # in this outage

    @property
    def is_dead(self) -> bool:
        """Whether the source is known not to be running. A silent one may only be cut off from the nodes."""
        return self.has_left and not self.may_be_running

    @property
    def is_replaced(self) -> bool:
        return self.found in (Found.OTHER_SERVER, Found.UNKNOWN_LOGIN)

    @property
    def may_be_running(self) -> bool:
        """Whether the source may still serve its clients, although the cluster cannot acknowledge their commits."""
        return not self.is_replaced and (self.found in (Found.SOURCE, Found.REFUSAL) or bool(self.candidate_reaches))


@dataclass(frozen=True, slots=True)
class HostSilence:
    """The seconds for which the source's host has sent no packet, once it has missed a probe of the leader."""

    source: Address
    at_leader: float
    confirmed: float  # at a majority of the voters, and at every other one that can tell
