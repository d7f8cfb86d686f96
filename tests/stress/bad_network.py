"""Packet loss and short outages on loopback, and busy processes. ``make quiet`` requires that they cause no failover.

The kernel drops the packets on arrival, so their sender learns nothing, and TCP keepalive gets no answer. That needs
root and nft. All processes share one address, so a host is the set of its ports.
"""

import os
import random
import re
import subprocess
import sys
import threading
from collections import Counter
from collections.abc import Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from support.commands import run
from support.failover.crash_proxy import NAT_HOST
from support.failover.testbed import FailoverEnv
from support.nodes.processes import NodeProcess
from support.sites.namespaces import enter_new_namespace

from kingbus_node.demo.servers.instance import Server

_SECONDS_BETWEEN_OUTAGES = (3, 9)
_LOSS_SCALE = 100_000

# A server and the proxy in front of it are one host, so the packets between them are exempt. The kernel removes an
# element when its time is over, so an outage ends on time even if this process waits for a core.
_RULES = """table ip bad_network {{
    set dark_ports {{ type inet_service; flags timeout; }}
    set dark_protocols {{ type inet_proto; flags timeout; }}
    chain arrivals {{
        type filter hook input priority 0
        ip saddr {proxy} accept
        ip daddr {proxy} accept
        meta l4proto @dark_protocols drop
        tcp sport @dark_ports drop
        tcp dport @dark_ports drop
        numgen random mod {scale} < {lost} drop
    }}
}}"""


def enter_own_network() -> None:
    """Move the calling thread, and all that it starts from now on, into a new network namespace."""
    enter_new_namespace()
    run("ip", "link", "set", "lo", "up")


@contextmanager
def busy_processes(count: int) -> Iterator[None]:
    """Overload the machine with processes that only compute."""
    with ExitStack() as cleanup:
        for _ in range(count):
            # Each has a session of its own, as nodes and servers do, because the scheduler may share time by session.
            spin = f"import os\nwhile os.getppid() == {os.getpid()}: sum(range(1000000))"
            process = cleanup.enter_context(subprocess.Popen([sys.executable, "-c", spin], start_new_session=True))
            cleanup.callback(process.kill)
        yield


class BadNetwork:
    """Loses `loss_percent` of all packets until it is closed. Call `enter_own_network` before anything listens.

    `outages` counts the outages by what was cut off.
    """

    def __init__(self, testbed: FailoverEnv, source: Server, loss_percent: float) -> None:
        self.outages = Counter[str]()
        self._testbed, self._source, self._rng = testbed, source, random.Random()
        _nft(_RULES.format(proxy=NAT_HOST, scale=_LOSS_SCALE, lost=round(loss_percent / 100 * _LOSS_SCALE)))

    def cause_outages(self, longest: float, stopping: threading.Event) -> None:
        """Cut something off every few seconds until `stopping`. Half of the outages last the full `longest` seconds."""
        while not stopping.wait(longest + self._rng.uniform(*_SECONDS_BETWEEN_OUTAGES)):
            seconds = self._rng.choice([longest, self._rng.uniform(longest / 10, longest)])
            what = self._rng.choice(["the whole network", "the source's host", "a node"])
            if what == "the whole network":
                _drop_for(seconds, "dark_protocols", ["tcp"])
            elif what == "a node":
                _drop_for(seconds, "dark_ports", _ports(self._rng.choice(self._testbed.cluster.nodes)))
            else:
                self.cut_off_source(seconds)
            self.outages[what] += 1

    def cut_off_source(self, seconds: float) -> None:
        """Begin an outage of the source's host, and return at once."""
        _drop_for(seconds, "dark_ports", [self._source.port, self._testbed.proxy(self._source).port])

    def close(self) -> None:
        _nft("delete table ip bad_network")


def _ports(node: NodeProcess) -> set[int]:
    """Return the local ports of a node's sockets. A connection that the node opens later is not among them."""
    ports = {node.port, node.admin_port, node.raft_port}
    sockets = run("ss", "--no-header", "--tcp", "--numeric", "--processes").stdout
    for port, pid in re.findall(r"^\S+ +\d+ +\d+ +\S+:(\d+) .*?pid=(\d+)", sockets, re.M):
        with suppress(ProcessLookupError):
            if os.getpgid(int(pid)) == node.pid:
                ports.add(int(port))
    return ports


def _drop_for(seconds: float, name: str, keys: Iterable[int | str]) -> None:
    elements = ", ".join(f"{key} timeout {round(seconds * 1000)}ms" for key in keys)
    _nft(f"add element ip bad_network {name} {{ {elements} }}")


def _nft(commands: str) -> None:
    run("nft", "-f", "-", stdin=commands + "\n")
