"""The source's side of semi-synchronous replication: its settings and its state."""

from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.dbserver.facts.variables import Variables, read_status_like, read_variables
from kingbus_node.dbserver.queries import Queries

SEMI_SYNC: Final = "rpl_semi_sync_source_"
"""The prefix of its variables."""
SEMI_SYNC_VARIABLES: Final = tuple(
    SEMI_SYNC + name for name in ("enabled", "timeout", "wait_point", "wait_no_replica", "wait_for_replica_count")
)
SEMI_SYNC_STATUS: Final = tuple(SEMI_SYNC + name for name in ("status", "clients", "wait_sessions", "no_tx"))


@dataclass(frozen=True, slots=True)
class SemiSync:
    """The defaults describe a server without the plugin."""

    is_installed: bool = False
    has_old_names: bool = False  # its variables say master and slave
    is_enabled: bool = False
    is_active: bool = False  # it has not fallen back to asynchronous replication
    timeout: int = 0  # milliseconds
    wait_point: str = ""
    waits_without_replicas: bool = False
    needed: int = 0  # acknowledgements for each commit; 0 unless it is enabled
    clients: int = 0  # semi-sync dumps
    waiting: int = 0  # sessions whose commit waits for an acknowledgement
    unacknowledged: int = 0  # commits that returned to their clients without one

    @classmethod
    def of(cls, variables: Variables, status: Variables) -> Self:
        """Interpret values that include the server's `SEMI_SYNC_VARIABLES` and `SEMI_SYNC_STATUS`."""
        enabled = f"{SEMI_SYNC}enabled"
        if enabled not in variables:
            return cls()
        is_enabled = variables[enabled] == "ON"
        return cls(
            is_installed=True,
            has_old_names=variables.own_name(enabled) != enabled,
            is_enabled=is_enabled,
            is_active=status.get(f"{SEMI_SYNC}status") == "ON",
            timeout=int(variables.get(f"{SEMI_SYNC}timeout", "0")),
            wait_point=variables.get(f"{SEMI_SYNC}wait_point", ""),
            waits_without_replicas=variables.get(f"{SEMI_SYNC}wait_no_replica") == "ON",
            # MariaDB has no such variable, and waits for one replica.
            needed=int(variables.get(f"{SEMI_SYNC}wait_for_replica_count", "1")) if is_enabled else 0,
            clients=int(status.get(f"{SEMI_SYNC}clients", "0")),
            waiting=int(status.get(f"{SEMI_SYNC}wait_sessions", "0")),
            unacknowledged=int(status.get(f"{SEMI_SYNC}no_tx", "0")),
        )


def read_semi_sync(server: Queries) -> SemiSync:
    return SemiSync.of(read_variables(server, SEMI_SYNC_VARIABLES), read_status_like(server, "rpl_semi_sync%"))


def has_old_semi_sync_names(server: Queries) -> bool:
    """Return `SemiSync.has_old_names`, with one query less than `read_semi_sync`."""
    return SemiSync.of(read_variables(server, SEMI_SYNC_VARIABLES), Variables({})).has_old_names
