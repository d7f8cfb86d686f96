"""A server's identity, whatever its address."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.dbserver.queries import Queries

STRIDE: Final = 1_000_000
"""Each connection of the cluster to MariaDB uses the configured server_id plus a random multiple of this number."""
IDENTITY_VARIABLES: Final = {"uuid": "server_uuid", "server_id": "server_id"}
"""The system variable behind each prefix of `ServerIdentity.key`."""


@dataclass(frozen=True, slots=True)
class ServerIdentity:
    """`uuid` is in lower case, and empty on MariaDB, which has none."""

    server_id: int
    uuid: str = ""

    @classmethod
    def of(cls, variables: Mapping[str, str]) -> Self:
        return cls(int(variables["server_id"]), variables.get("server_uuid", "").lower())

    @property
    def name(self) -> str:
        """The part of a GTID that names this server."""
        return self.uuid or str(self.server_id)

    @property
    def key(self) -> str:
        """The form that the log stores and the API reports: "uuid:…" or "server_id:…"."""
        return f"uuid:{self.uuid}" if self.uuid else f"server_id:{self.server_id}"


def read_identity(server: Queries) -> ServerIdentity:
    server_id = int(server.required_value("SELECT @@GLOBAL.server_id"))
    if not server.dialect.has_server_uuid:
        return ServerIdentity(server_id)
    return ServerIdentity(server_id, server.required_value("SELECT @@GLOBAL.server_uuid").lower())
