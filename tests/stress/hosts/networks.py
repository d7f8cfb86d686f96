"""The network of each site, and the links between the sites. There is no route out."""

import itertools
import os
from collections.abc import Iterable, Mapping
from contextlib import ExitStack

from support.commands import run
from support.sites.links import Links
from support.sites.router import DEVICE, Link

from stress.hosts.layouts import NETWORK, Layout

_OBSERVER = "10.79.0.1"


class Network:
    """A site's bridge, in the network namespace `name`."""

    def __init__(self, name: str) -> None:
        self.name = name
        run("ip", "netns", "add", name)
        # Without an address of its own, a bridge takes that of a port, and changes it when that host is turned off.
        self.link("add", "switch", "address", "02:00:00:00:00:01", "up", "type", "bridge")

    def link(self, *arguments: str) -> None:
        run("ip", "-n", self.name, "link", *arguments)

    def cut(self, some: Iterable[str], others: Iterable[str]) -> None:
        """Drop all packets between two groups of addresses in this site."""
        left, right = ", ".join(some), ", ".join(others)
        self._nft(f"""table bridge partitions {{
            chain cuts {{
                type filter hook forward priority 0
                ip saddr {{ {left} }} ip daddr {{ {right} }} drop
                ip daddr {{ {left} }} ip saddr {{ {right} }} drop
            }}
        }}""")

    def heal(self) -> None:
        self._nft("flush ruleset")

    def _nft(self, rules: str) -> None:
        run("ip", "netns", "exec", self.name, "nft", "-f", "-", stdin=rules + "\n")

    def close(self) -> None:
        run("ip", "netns", "delete", self.name)


def connect_sites(layout: Layout, networks: Mapping[str, Network], round_trip: float, cleanup: ExitStack) -> Links:
    """Link each site to each other one, with a round trip of that many seconds."""
    links = Links(layout.sites)
    addresses = {site: [layout.address(host) for host in hosts] for site, hosts in layout.sites.items()}
    router = cleanup.enter_context(links.routing({site: networks[site].name for site in layout.sites}, addresses))
    os.setpriority(os.PRIO_PROCESS, router, -20)  # a real network does not wait for a free core
    for site, network in networks.items():
        run("ip", "netns", "exec", network.name, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward")
        _ip(
            network.name,
            f"address add {layout.gateway(site)}/24 dev switch",
            f"link set {DEVICE} up txqueuelen 10000",
            f"route add {NETWORK}.0.0/16 dev {DEVICE}",
        )
    for site, other in itertools.combinations(layout.sites, 2):
        links.line(site, other, Link(delay=round_trip / 2))
    return links


def connect_observer(name: str, layout: Layout, networks: Mapping[str, Network], cleanup: ExitStack) -> None:
    """Create the namespace `name`, which reaches every site directly, whatever happens to the links between them."""
    run("ip", "netns", "add", name)
    cleanup.callback(run, "ip", "netns", "delete", name)
    _ip(name, "link set lo up", f"address add {_OBSERVER}/32 dev lo")
    for site, network in networks.items():
        _ip(
            name,
            f"link add {site} up type veth peer observer netns {network.name}",
            f"route add {layout.subnet(site)}.0/24 via {layout.gateway(site)} dev {site} onlink",
        )
        _ip(network.name, "link set observer up", f"route add {_OBSERVER} dev observer")


def _ip(namespace: str, *commands: str) -> None:
    run("ip", "-n", namespace, "-batch", "-", stdin="\n".join(commands) + "\n")
