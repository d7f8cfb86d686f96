"""A server's identity, whatever its address."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.dbserver.facts.group import Group, read_group
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.metadata import with_member

STRIDE: Final = 1_000_000
"""Each connection of the cluster to MariaDB uses the configured server_id plus a random multiple of this number."""


@dataclass(frozen=True, slots=True)
class ServerIdentity:
    """`uuid` is in lower case, and empty on MariaDB, which has none.

    `member` tells the members of a MariaDB Galera cluster apart, which may share one server_id. It changes at each
    restart, when a state transfer may replace the binlogs. It is empty unless the members' GTIDs agree, because after
    such a change the log can continue only by GTID.
    """

    server_id: int
    uuid: str = ""
    member: str = ""

    @classmethod
    def of(cls, variables: Mapping[str, str]) -> Self:
        return cls(int(variables["server_id"]), variables.get("server_uuid", "").lower())

    @property
    def name(self) -> str:
        """The part of a GTID that names this server."""
        return self.uuid or str(self.server_id)

    @property
    def key(self) -> str:
        """The form that the log stores and the API reports: "uuid:…", "server_id:…" or "server_id:…/MEMBER"."""
        return with_member(f"uuid:{self.uuid}" if self.uuid else f"server_id:{self.server_id}", self.member)


def member_of(group: Group | None) -> str:
    """Return `ServerIdentity.member` for a server in `group`."""
    return "" if group is None or group.galera is None or group.galera.lacking else group.member


def read_identity(server: Queries, *, as_member: bool = True) -> ServerIdentity:
    """`as_member`: false to leave out `member`, which takes further queries."""
    server_id = int(server.required_value("SELECT @@GLOBAL.server_id"))
    if not server.dialect.has_server_uuid:
        return ServerIdentity(server_id, member=member_of(read_group(server)) if as_member else "")
    return ServerIdentity(server_id, server.required_value("SELECT @@GLOBAL.server_uuid").lower())
