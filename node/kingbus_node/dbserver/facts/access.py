"""A server's access mode. This is the only definition of "fenced"."""

from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, Self

from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.queries import Queries

ACCESS_VARIABLES: Final = ("read_only", "offline_mode", "init_connect")


class AccessMode(StrEnum):
    """A server's access mode: fenced (only administrators can log in), read-only, or writable (the source)."""

    FENCED = "closed"
    READ_ONLY = "readable"
    READ_WRITE = "open"


@dataclass(frozen=True, slots=True)
class Access:
    """The two independent settings behind an `AccessMode`."""

    is_fenced: bool
    is_read_only: bool

    @classmethod
    def of(cls, dialect: Dialect, variables: Mapping[str, str]) -> Self:
        """Interpret global variables that include the server's `ACCESS_VARIABLES`."""
        if dialect.has_offline_mode:
            is_fenced = variables.get("offline_mode") == "ON"  # before MySQL 5.7.5 there is no fence
        else:
            is_fenced = init_connect.is_fenced(variables["init_connect"])
        # Since MariaDB 12.0, read_only can also be NO_LOCK or NO_LOCK_NO_ADMIN.
        return cls(is_fenced, variables["read_only"] != "OFF")

    @property
    def mode(self) -> AccessMode:
        if self.is_fenced:
            return AccessMode.FENCED
        return AccessMode.READ_ONLY if self.is_read_only else AccessMode.READ_WRITE


def read_access(server: Queries) -> Access:
    return Access.of(server.dialect, read_variables(server, ACCESS_VARIABLES))


def read_init_connect(server: Queries) -> str:
    """Return all of init_connect. SHOW VARIABLES has only the characters of utf8mb3."""
    return bytes.fromhex(server.value("SELECT HEX(@@GLOBAL.init_connect)")).decode(errors="replace")
