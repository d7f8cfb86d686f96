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
    """A node or a managed server, with its place. `admin.descriptions` has the fields."""

    name: str
    address: str
    kind: Literal["node", "server"]
    host: str = ""
    zone: str = ""


@dataclass(frozen=True, slots=True)
class Placement:
    """The largest loss after which writes go on. `admin.descriptions` has the fields."""

    survives: Survives
    summary: str
    advice: str = ""
    is_at_risk: bool = False
    members: Sequence[PlacedMember] = ()
    unknown: Sequence[str] = ()
    critical_hosts: Sequence[str] = ()
    critical_zones: Sequence[str] = ()
    unmatched: Sequence[str] = ()

    def describe_unmatched(self) -> str:
        return f"placement lists {list_some(self.unmatched, 3)}, but no node or server has such an address"
