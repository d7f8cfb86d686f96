"""Creates network namespaces, the links between them, and a direct link from each to the test.

A site has an address on the simulated links (``198.18.n.s``, from the block that RFC 2544 reserves for tests). It also
has a veth pair without delay to the test's namespace, which connects it to the source, the replicas and the test. So a
test can partition a node from its peers and from nothing else.
"""

from __future__ import annotations

import json
import os
import random
import subprocess
import sys
import threading
from collections.abc import Iterable, Mapping
from contextlib import ExitStack
from dataclasses import asdict
from pathlib import Path
from types import TracebackType
from typing import Self

from support.nodes.processes import Placement
from support.paths import TESTS
from support.sites.router import DEVICE, Link

_NETWORKS = 512
_TRIES = 100


class NamespacesNotAllowedError(Exception):
    """This user may not create network namespaces."""


class Sites:
    """A context manager that creates one namespace per name. Initially all links are up and have no delay."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = list(names)
        self._undo = ExitStack()
        self._lock = threading.Lock()
        self._lines: dict[tuple[str, str], Link] = {}
        self._router: subprocess.Popen[str]
        self.places: dict[str, Placement] = {}
        """The placement of a node at each site."""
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

    # Faults

    def line(self, source: str, target: str, line: Link, *, both: bool = True) -> None:
        """Set the properties of the link between two sites, by default in both directions."""
        for site, other in ((source, target), (target, source))[: 1 + both]:
            self._lines[site, other] = line
            self._configure(site, other, line)

    def cut(self, source: str, target: str) -> None:
        """Silently drop all packets from `source` to `target`."""
        self._configure(source, target, Link(cut=True))

    def partition(self, *groups: Iterable[str]) -> None:
        """Drop all packets between the groups."""
        partitions = [set(group) for group in groups]
        for group in partitions:
            for other in partitions:
                if group is not other:
                    for source in sorted(group):
                        for target in sorted(other):
                            self.cut(source, target)

    def heal(self) -> None:
        """Undo all cuts, and restore the properties set with `line`."""
        for pair in self._pairs():
            self._configure(*pair, self._lines.get(pair, Link()))

    def _pairs(self) -> list[tuple[str, str]]:
        return [(site, other) for site in self._names for other in self._names if site != other]

    def _configure(self, source: str, target: str, line: Link) -> None:
        command = {"from": source, "to": target, "line": asdict(line)}
        with self._lock:
            assert self._router.stdin is not None
            self._router.stdin.write(json.dumps(command) + "\n")
            self._router.stdin.flush()
            self._expect("ok")

    def _expect(self, expected: str) -> None:
        assert self._router.stdout is not None
        output = self._router.stdout.readline().strip()
        if output != expected:
            raise RuntimeError(f"the router says {output!r} instead of {expected!r} (code {self._router.poll()})")

    # Setup

    def _build(self) -> None:
        number = self._claim()
        network = f"198.{18 + number // 256}.{number % 256}"
        namespaces = {name: _namespace(number, at) for at, name in enumerate(self._names)}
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
        self._start_router(namespaces)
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

    def _start_router(self, namespaces: Mapping[str, str]) -> None:
        arguments = [f"{name}={namespaces[name]}={self.places[name].address}" for name in self._names]
        self._router = subprocess.Popen(
            [sys.executable, "-m", "support.sites.router", *arguments],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": str(TESTS)},
            cwd=TESTS,
        )  # fmt: skip
        self._undo.callback(self._stop_router)
        self._expect("ready")

    def _stop_router(self) -> None:
        with self._router:
            assert self._router.stdin is not None
            self._router.stdin.close()
            self._router.wait(30)


def _namespace(number: int, at: int) -> str:
    """Name a namespace by its index, not its site, so that runs with other site names collide on the first one."""
    return f"kingbus-{number}-{at}"


def _ip(*arguments: str) -> None:
    done = subprocess.run(["ip", *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise RuntimeError(f"ip {' '.join(arguments)}: {done.stderr.strip()}")
