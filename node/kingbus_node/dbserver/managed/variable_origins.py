"""Tells where a MySQL server's settings come from, and reads performance_schema.variables_info as rarely as possible.

That table and INSTALL PLUGIN take two of the server's mutexes in opposite order, if a variable of InnoDB or of another
plugin is persisted (seen on 8.4.2). When they meet, every statement and every login hangs until the server is killed.
"""

from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.dbserver.facts.variables import Variables
from kingbus_node.dbserver.queries import Queries

MODE_VARIABLES: Final = ("read_only", "super_read_only", "offline_mode")


@dataclass(frozen=True, slots=True)
class Origins:
    mode_changed: bool  # one of the `MODE_VARIABLES` has been set since the server started
    reads_files: bool  # some setting comes from an option file, or from the persisted ones


class OriginReader:
    """Remembers one server's `Origins` from poll to poll, until the server restarts."""

    def __init__(self) -> None:
        self._origins: Origins | None = None
        self._boot = 0
        self._mode: list[str] = []

    def read(self, server: Queries, boot: int, variables: Variables) -> Origins:
        """`boot` is the server's start time, and `variables` include the `MODE_VARIABLES`. Raises ServerError."""
        origins = self._origins
        mode = [variables[name] for name in MODE_VARIABLES]
        if origins is None or boot != self._boot:
            origins = read_origins(server)
        elif mode != self._mode:
            origins = replace(origins, mode_changed=True)
        elif variables["offline_mode"] == "ON" and not origins.mode_changed:
            origins = read_origins(server)  # it may have been opened, written to and fenced again between two polls
        self._origins = origins
        self._boot = boot
        self._mode = mode
        return origins


def read_origins(server: Queries) -> Origins:
    rows = server.query(
        "SELECT VARIABLE_NAME, VARIABLE_SOURCE FROM performance_schema.variables_info "
        "WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'COMMAND_LINE')"
    )
    return Origins(
        mode_changed=any(name in MODE_VARIABLES and source == "DYNAMIC" for name, source in rows),
        reads_files=any(source != "DYNAMIC" for _, source in rows),
    )
