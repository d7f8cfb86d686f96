"""Creates network namespaces, the links between them, and a direct link from each to the test.

A site has an address on the simulated links (``198.18.n.s``, from the block that RFC 2544 reserves for tests). It also
has a veth pair without delay to the test's namespace, which connects it to the source, the replicas and the test. So a
test can partition a node from its peers and from nothing else.
"""

import os
import random
import subprocess
from collections.abc import Iterable
from contextlib import ExitStack
from pathlib import Path
from types import TracebackType
from typing import Self

from support.nodes.processes import Placement
from support.sites.links import Links
from support.sites.router import DEVICE

_NETWORKS = 512
_TRIES = 100


class NamespacesNotAllowedError(Exception):
    """This user may not create network namespaces."""


class Sites(Links):
    """A context manager that creates one namespace per name. Initially all links are up and have no delay."""

    def __init__(self, names: Iterable[str]) -> None:
        super().__init__(names)
        self._undo = ExitStack()
        self.places: dict[str, Placement] = {}
        """The placement of a node at each site."""
        self.namespaces: dict[str, str] = {}
        """The name of each site's network namespace."""
        self.source_address = ""
        """The address that the source must listen on to be reachable from all sites."""

    def __enter__(self) -> Self:
        if os.geteuid() != 0:
            raise NamespacesNotAllowedError("only root can create network namespaces")
        with self._undo:
            self._build()
            self._undo = self._undo.pop_all()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._undo.close()

    def _build(self) -> None:
        number = self._claim()
        network = f"198.{18 + number // 256}.{number % 256}"
        self.namespaces = namespaces = {name: _namespace(number, at) for at, name in enumerate(self._names)}
        self.source_address = f"{network}.129"
        for at, (name, namespace) in enumerate(namespaces.items()):
            if at:
                _ip("netns", "add", namespace)
                self._undo.callback(_ip, "netns", "delete", namespace)
            host_end, site_end = f"{network}.{129 + 4 * at}", f"{network}.{130 + 4 * at}"
            link = f"kb{number}-{at}"
            _ip("link", "add", link, "type", "veth", "peer", "name", "way-out", "netns", namespace)
            self._undo.callback(_ip, "link", "delete", link)
            _ip("address", "add", f"{host_end}/30", "dev", link)
            _ip("link", "set", link, "up")
            _ip("-n", namespace, "link", "set", "lo", "up")
            _ip("-n", namespace, "address", "add", f"{site_end}/30", "dev", "way-out")
            _ip("-n", namespace, "link", "set", "way-out", "up")
            if at:
                _ip("-n", namespace, "route", "add", f"{self.source_address}/32", "via", host_end)
            self.places[name] = Placement(
                address=f"{network}.{1 + at}",
                host=site_end,
                source=self.source_address,
                command=("nsenter", f"--net=/run/netns/{namespace}"),
            )
        addresses = {name: [place.address] for name, place in self.places.items()}
        self._undo.enter_context(self.routing(namespaces, addresses))
        for name, namespace in namespaces.items():
            _ip("-n", namespace, "address", "add", f"{self.places[name].address}/25", "dev", DEVICE)
            _ip("-n", namespace, "link", "set", DEVICE, "up")

    def _claim(self) -> int:
        """Claim an unused network number by creating its first namespace."""
        for _ in range(_TRIES):
            number = random.randrange(_NETWORKS)
            namespace = _namespace(number, 0)
            if Path("/run/netns", namespace).exists():
                continue
            done = subprocess.run(["ip", "netns", "add", namespace], capture_output=True, text=True, check=False)
            if done.returncode == 0:
                self._undo.callback(_ip, "netns", "delete", namespace)
                return number
            if "File exists" not in done.stderr:
                raise NamespacesNotAllowedError(f"a network namespace could not be made: {done.stderr.strip()}")
        raise RuntimeError(f"no free network in {_TRIES} tries: remove old namespaces ('ip netns list')")


def _namespace(number: int, at: int) -> str:
    """Name a namespace by its index, not its site, so that runs with other site names collide on the first one."""
    return f"kingbus-{number}-{at}"


def _ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"ip {' '.join(arguments)}: {done.stderr.strip()}")
