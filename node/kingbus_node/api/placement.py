"""Where the nodes and the managed servers run."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Place:
    """The machine and the zone of a node or a server. Each is '' if it is not known."""

    host: str = ""
    zone: str = ""
