"""The user's choices for filling a server. Importing it needs no library."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final, Literal

from kingbus_node.util.addresses import Address

MAX_BLOCKING_TIME: Final = 10.0
"""The default for the seconds that a dump or a clone may keep another session waiting."""


@dataclass(frozen=True, slots=True)
class FillOptions:
    """The data is that of the server `donor`, or else of a backup, by default the newest that fits."""

    donor: Address | None = None
    method: Literal["auto", "clone", "dump"] = "auto"
    backup: str | None = None
    config: Path | None = None
    archive: str | None = None
    source_defaults_file: Path | None = None
    nodes: Sequence[Address] = ()
    accept_differences: bool = False
    connections: int = 0  # for a dump; 0 for the default
    max_blocking_time: float = MAX_BLOCKING_TIME  # on the `donor`
    listen: Address | None = None  # where the server fetches a clone backup from this command
    gtid_position: str | None = None  # of the data that a MariaDB server already has
    discard_unlogged: bool = False  # replace the server's data even if some of it may be in no binlog

    @property
    def chooses_copy(self) -> bool:
        return bool(self.donor or self.backup or self.archive) or self.method != "auto"
