"""Routes IP packets between network namespaces, with delay, loss and rate limits. Needs root.

Usage: ``python -m support.sites.router NAME=NAMESPACE=ADDRESS[,ADDRESS...]...``

It creates a TUN device named ``line`` in each namespace (see the kernel's Documentation/networking/tuntap.rst), and
delivers each packet to the target's namespace when it is due. netem does the same, but not every kernel has it.

It reads commands from stdin, one JSON object per line, and prints ``ok`` once each is in effect: ``{"from": NAME, "to":
NAME, "line": {...}}``, with the fields of `Link`.
"""

import fcntl
import heapq
import json
import os
import random
import select
import socket
import struct
import sys
import time
from dataclasses import dataclass, field

from support.sites.namespaces import inside_namespace

DEVICE = "line"
_TUNSETIFF = 0x400454CA
_IFF_TUN, _IFF_NO_PI = 0x0001, 0x1000
_MTU = 1500


@dataclass(slots=True)
class Link:
    """The properties of one direction between two sites.

    :param delay: the one-way delay in seconds
    :param jitter: the largest random extra delay in seconds; packets keep their order
    :param loss: the fraction of packets that are dropped
    :param rate: bytes per second, 0 for no limit
    :param queue: the queue length in seconds at that rate, beyond which packets are dropped
    :param cut: whether all packets are dropped
    """

    delay: float = 0.0
    jitter: float = 0.0
    loss: float = 0.0
    rate: float = 0.0
    queue: float = 0.25
    cut: bool = False


@dataclass(slots=True)
class _Route:
    """The state of one direction: when it is `free` for the next packet, and when the `last` packet arrives."""

    target: int
    line: Link = field(default_factory=Link)
    free: float = 0.0
    last: float = 0.0


class Router:
    """The router between all sites."""

    def __init__(self, sites: dict[str, tuple[str, list[str]]]) -> None:
        """`sites`: namespace and addresses by name."""
        self._rng = random.Random(0)
        self._devices = {name: _device(namespace) for name, (namespace, _) in sites.items()}
        names = {socket.inet_aton(address): name for name, (_, addresses) in sites.items() for address in addresses}
        self._routes = {
            (source, target): _Route(self._devices[target]) for source in sites for target in sites if source != target
        }
        self._by_address = {
            (self._devices[source], address): self._routes[source, target]
            for source in sites
            for address, target in names.items()
            if source != target
        }
        self._in_flight: list[tuple[float, int, _Route, bytes]] = []
        self._number = 0

    def run(self) -> None:
        """Route packets until stdin closes."""
        inputs = [*self._devices.values(), 0]
        while True:
            wait = max(0.0, self._in_flight[0][0] - time.monotonic()) if self._in_flight else None
            for ready in select.select(inputs, (), (), wait)[0]:  # epoll would round the wait up to a millisecond
                if ready == 0:
                    command = sys.stdin.readline()
                    if not command:
                        return
                    self._configure(json.loads(command))
                else:
                    self._receive(ready)
            self._deliver()

    def _configure(self, command: dict[str, object]) -> None:
        fields = command["line"]
        assert isinstance(fields, dict)
        self._routes[str(command["from"]), str(command["to"])].line = Link(**fields)
        print("ok", flush=True)

    def _receive(self, device: int) -> None:
        for _ in range(64):  # then serve the other devices
            try:
                packet = os.read(device, _MTU + 100)
            except BlockingIOError:
                return
            route = self._by_address.get((device, packet[16:20])) if packet[0] >> 4 == 4 else None
            if route is None:
                continue  # not IPv4, or not for a site
            line, now = route.line, time.monotonic()
            if line.cut or (line.loss and self._rng.random() < line.loss):
                continue
            begin = now
            if line.rate:
                begin = max(now, route.free)
                if begin - now > line.queue:
                    continue
                route.free = begin = begin + len(packet) / line.rate
            due = begin + line.delay + (self._rng.uniform(0, line.jitter) if line.jitter else 0.0)
            route.last = due = max(due, route.last)
            self._number += 1
            heapq.heappush(self._in_flight, (due, self._number, route, packet))

    def _deliver(self) -> None:
        now = time.monotonic()
        while self._in_flight and self._in_flight[0][0] <= now:
            _, _, route, packet = heapq.heappop(self._in_flight)
            if not route.line.cut:
                try:
                    os.write(route.target, packet)
                except OSError:
                    continue  # the device is down, because its site is being removed


def _device(namespace: str) -> int:
    """Create a TUN device in a namespace. The returned descriptor stays valid in this process's own namespace."""
    with inside_namespace(namespace):
        device = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK)
        fcntl.ioctl(device, _TUNSETIFF, struct.pack("16sH22x", DEVICE.encode(), _IFF_TUN | _IFF_NO_PI))
    return device


def main() -> None:
    sites = {}
    for argument in sys.argv[1:]:
        name, namespace, addresses = argument.split("=")
        sites[name] = (namespace, addresses.split(","))
    router = Router(sites)
    print("ready", flush=True)
    router.run()


if __name__ == "__main__":
    main()
