"""Makes the disk of an in-process node hang or fail."""

import errno
import threading
from pathlib import Path

import pytest

from kingbus_node.store import durable
from support.clusters.lab import Node

LONG_ELECTION_TIMEOUT = 6.0
"""An election timeout so long that only a disk fault changes the leader, however busy the machine is."""


class FaultyDisks:
    """A replacement for the fdatasync of segments, which can hang or fail for one node."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._real = durable.fdatasync
        self._hanging: dict[Path, threading.Event] = {}
        self._failing: set[Path] = set()
        monkeypatch.setattr(durable, "fdatasync", self._sync)

    def hang(self, node: Node) -> threading.Event:
        """Block the node's syncs until the returned event is set."""
        event = self._hanging[node.directory] = threading.Event()
        return event

    def fail(self, node: Node) -> None:
        self._failing.add(node.directory)

    def _sync(self, fd: int) -> None:
        path = Path(f"/proc/self/fd/{fd}").readlink()
        if path.suffix == ".log":
            if event := self._hanging.get(path.parent):
                event.wait()
            if path.parent in self._failing:
                raise OSError(errno.EIO, "the disk is broken")
        self._real(fd)
