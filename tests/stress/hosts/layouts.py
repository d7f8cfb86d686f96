"""Which hosts there are, and in which site each of them stands."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

NODES, SERVERS, APPS = ("node-1", "node-2", "node-3"), ("db1", "db2"), ("app", "app-2", "app-3")
"""The hosts by their job. Each of `APPS` has HAProxy and writers, and the first also has the DBA's shell."""
NETWORK = "10.78"
_NUMBERS = {name: number for number, name in enumerate((*NODES, *SERVERS, *APPS), start=11)}


@dataclass(frozen=True)
class Layout:
    """`sites`: the hosts of each site, which share a subnet. `nodes`: the hosts that run a node."""

    sites: Mapping[str, Sequence[str]]
    nodes: Sequence[str] = NODES

    @property
    def is_one_site(self) -> bool:
        return len(self.sites) == 1

    @property
    def hosts(self) -> list[str]:
        return [host for hosts in self.sites.values() for host in hosts]

    def site_of(self, host: str) -> str:
        return next(site for site, hosts in self.sites.items() if host in hosts)

    def subnet(self, site: str) -> str:
        """Return the first three numbers of the addresses in a site."""
        return f"{NETWORK}.{list(self.sites).index(site)}"

    def gateway(self, site: str) -> str:
        return f"{self.subnet(site)}.1"

    def address(self, host: str) -> str:
        return f"{self.subnet(self.site_of(host))}.{_NUMBERS[host]}"

    def hardware_address(self, host: str) -> str:
        return f"02:00:00:00:00:{_NUMBERS[host]}"


ONE_SITE = Layout({"main": (*NODES, *SERVERS, "app")})
SHARED_HOSTS = Layout({"main": (*SERVERS, "node-3", "app")}, nodes=(*SERVERS, "node-3"))
"""Each database server shares its host with a node."""
THREE_SITES = Layout(
    {"east": ("node-1", "db1", "app"), "west": ("node-2", "db2", "app-2"), "north": ("node-3", "app-3")}
)
"""The layout of docs/tasks/survive-the-loss-of-a-site.md."""
