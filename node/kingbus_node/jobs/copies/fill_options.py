"""The user's choices for filling a server. Importing it needs no library."""

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Final, Literal

from kingbus_node.util.addresses import Address

if TYPE_CHECKING:
    from kingbus_node.dbserver.dba.login import Login

MAX_BLOCKING_TIME: Final = 10.0
"""The default for the seconds that a dump or a clone may keep another session waiting."""


@dataclass(frozen=True, slots=True)
class FillOptions:
    """The options of a command that fills a server.

    The data is that of the running server `donor`, or else of a backup, by default the newest that fits.
    """

    donor: Address | None = None
    method: Literal["auto", "clone", "dump"] = "auto"
    backup: str | None = None  # its id
    config: Path | None = None  # a node's configuration file, which says where the backups are
    archive: str | None = None  # the name of the archive, if the store has several
    source_defaults_file: Path | None = None  # has the login for the source, if that is not the one for the server
    nodes: Sequence[Address] = ()  # the addresses that the server replicates from; by default, the nodes' own
    accept_differences: bool = False  # go on with a copy that differs from its original, and mark the server
    accepted_differences: Sequence[str] = ()  # the settings and objects in which the server may differ from the source
    connections: int = 0  # for a dump; 0 for the default
    max_blocking_time: float = MAX_BLOCKING_TIME  # seconds, on the `donor`
    listen: Address | None = None  # where the server fetches a clone backup from this command
    gtid_position: str | None = None  # of the data that a MariaDB server already has
    discard_unlogged: bool = False  # replace the server's data even if some of it may be in no binlog
    donor_login: Login | None = None  # for a `donor` outside a standby, if that is not the login for the source

    @property
    def chooses_copy(self) -> bool:
        """Whether the user has said which data to load, or how."""
        return bool(self.donor or self.backup or self.archive) or self.method != "auto"
