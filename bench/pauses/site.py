"""What a measurement needs from a set-up that replaces its source by itself."""

from abc import ABC, abstractmethod
from collections.abc import Sequence

from bench.pauses.rows import Row

from kingbus_node.demo.servers.instance import Server


class Site(ABC):
    """Running servers, which can lose their source any number of times."""

    servers: Sequence[Server]

    @abstractmethod
    def source(self) -> Server:
        """Return the server that takes writes."""

    @abstractmethod
    def application_ports(self) -> list[int]:
        """Return the ports at which applications look for the next source if the current one fails."""

    @abstractmethod
    def configure(self, row: Row) -> None:
        """Put the row's settings into effect."""

    @abstractmethod
    def wait_ready(self) -> None:
        """Wait until the source can fail."""

    @abstractmethod
    def bring_back(self, failed: Server) -> None:
        """Start a server that was killed, and wait until it replicates."""

    def leader_groups(self) -> list[int]:
        """Return the process groups that are lost with the source's site, besides the source's."""
        return []

    def kill_leader(self) -> None:  # noqa: B027
        """Kill the processes that `leader_groups` last named. `bring_back` starts them again."""

    def estimate(self) -> float | None:
        """Return how many seconds the set-up expects a failover to take now, if it says so."""
        return None

    def events(self) -> list[tuple[float, str]]:
        """Return the Unix time and the text of each line of the leader's log, if the set-up has a leader."""
        return []
