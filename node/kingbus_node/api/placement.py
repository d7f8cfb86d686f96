"""Where the nodes and the managed servers run, and which losses the cluster survives."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

from kingbus_node.util.listing import list_some

Survives = Literal["zone", "host", "process", "nothing", "unknown"]


@dataclass(frozen=True, slots=True)
class Place:
    """The machine and the zone of a node or a server. Each is '' if it is not known."""

    host: str = ""
    zone: str = ""


@dataclass(frozen=True, slots=True)
class PlacedMember:
    """A node or a managed server, and where it runs."""

    name: str
    """The node's name, or the server's HOST:PORT."""
    address: str
    """The node's Raft address, or the server's HOST:PORT."""
    kind: Literal["node", "server"]
    """`node` or `server`."""
    host: str = ""
    """The machine on which it runs, or last ran; empty if that is not known."""
    zone: str = ""
    """Its zone; empty if it has none."""


@dataclass(frozen=True, slots=True)
class Placement:
    """Where the nodes and the managed servers run, and which losses the cluster survives."""

    survives: Survives
    """The largest loss that the cluster survives, whichever it hits: `zone`, `host`, `process` or `nothing`. It is
    `unknown` if that depends on a host that is not known.
    """
    summary: str
    """The same in words, with the place whose loss would stop writes."""
    advice: str = ""
    """What to move or to add; empty if there is no advice."""
    is_at_risk: bool = False
    """The cluster is spread over several hosts or zones, but the loss of one would stop writes."""
    members: Sequence[PlacedMember] = ()
    """The nodes and the managed servers."""
    unknown: Sequence[str] = ()
    """The names of the members whose host is not known."""
    critical_hosts: Sequence[str] = ()
    """The hosts whose loss would stop writes; empty if the cluster is on one host."""
    critical_zones: Sequence[str] = ()
    """The zones whose loss would stop writes; empty if the cluster is in one zone."""
    unmatched: Sequence[str] = ()
    """The entries of `placement` in the leader's configuration that name no node and no server."""

    def describe_unmatched(self) -> str:
        return f"placement lists {list_some(self.unmatched, 3)}, but no node or server has such an address"
