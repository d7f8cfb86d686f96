"""Starts the router, and changes the links between its sites."""

import itertools
import json
import os
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import asdict

from support.paths import TESTS
from support.sites.router import Link


class Links:
    """The links between the sites `names`. Initially all are up and have no delay."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = list(names)
        self._lock = threading.Lock()
        self._lines: dict[tuple[str, str], Link] = {}
        self._router: subprocess.Popen[str]

    @contextmanager
    def routing(self, namespaces: Mapping[str, str], addresses: Mapping[str, Sequence[str]]) -> Iterator[int]:
        """Run the router, and yield its process id. Both arguments are keyed by site."""
        arguments = [f"{name}={namespaces[name]}={','.join(addresses[name])}" for name in self._names]
        with subprocess.Popen(
            [sys.executable, "-m", "support.sites.router", *arguments],
            stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, env={**os.environ, "PYTHONPATH": str(TESTS)},
            cwd=TESTS, start_new_session=True,
        ) as self._router:  # fmt: skip
            self._expect("ready")
            yield self._router.pid  # the router ends when its input is closed

    def line(self, source: str, target: str, line: Link, *, both: bool = True) -> None:
        """Set the properties of the link between two sites, by default in both directions."""
        for site, other in ((source, target), (target, source))[: 1 + both]:
            self._lines[site, other] = line
            self.disturb(site, other, line)

    def disturb(self, source: str, target: str, line: Link) -> None:
        """Set the properties of one direction until `heal`."""
        command = {"from": source, "to": target, "line": asdict(line)}
        with self._lock:
            assert self._router.stdin is not None
            self._router.stdin.write(json.dumps(command) + "\n")
            self._router.stdin.flush()
            self._expect("ok")

    def cut(self, source: str, target: str) -> None:
        """Silently drop all packets from `source` to `target`."""
        self.disturb(source, target, Link(cut=True))

    def partition(self, *groups: Iterable[str]) -> None:
        """Drop all packets between the groups."""
        for group, other in itertools.permutations([sorted(group) for group in groups], 2):
            for source, target in itertools.product(group, other):
                self.cut(source, target)

    def heal(self) -> None:
        """Undo all cuts and disturbances, and restore the properties set with `line`."""
        for pair in itertools.permutations(self._names, 2):
            self.disturb(*pair, self._lines.get(pair, Link()))

    def _expect(self, expected: str) -> None:
        assert self._router.stdout is not None
        output = self._router.stdout.readline().strip()
        if output != expected:
            raise RuntimeError(f"the router says {output!r} instead of {expected!r} (code {self._router.poll()})")
