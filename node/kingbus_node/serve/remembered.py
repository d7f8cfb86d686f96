"""Which replicas a cluster has served, over restarts and lost disks: see `connections`.

Each node has a file, and asks the others now and then what they know: a disk that is replaced, or a node that goes for
good, would take that with it. It is memory only, and nothing waits for it. A file that is missing, damaged or cannot be
written costs what was in it, and no more.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final, Protocol

from kingbus_node.serve.connections import ReplicaReport
from kingbus_node.store.durable import write_file
from kingbus_node.util.adapters import adapter

logger = logging.getLogger(__name__)

_LOOK: Final = 1.0
"""Seconds until a new replica is written down."""
_WRITE: Final = 10
"""Looks until it is written how far all are, and"""
_HEAR: Final = 30
"""until the other nodes are asked."""
_LAST_SECONDS: Final = 5.0
_Reports = list[ReplicaReport]


class Replicas(Protocol):
    """What is needed of a `Supervisor`."""

    def replicas(self) -> list[ReplicaReport]:
        """Those that are connected."""

    def remembered(self, *, forgotten: bool) -> list[ReplicaReport]:
        """Those that are not."""

    def remember(self, replicas: Iterable[ReplicaReport], /) -> None:
        """Take in what the file holds."""


class RememberedFile:
    """Written now and then from `start` to `stop`, by a thread of its own, for a disk may hang."""

    def __init__(self, path: Path, replicas: Replicas, others: Callable[[], Iterable[object]] = tuple) -> None:
        """`others`: asks the other nodes for what they have `told`."""
        self._path = path
        self._replicas = replicas
        self._others = others
        self._written = b""
        self._stopping = threading.Event()
        self._thread = threading.Thread(target=self._run, name="remembered-replicas", daemon=True)

    def start(self) -> None:
        """Remember what the file holds."""
        try:
            known = adapter(_Reports).validate_json(self._path.read_bytes())
        except (OSError, ValueError) as problem:
            logger.debug("which replicas there were is not known: %s", problem)
        else:
            self._take_in(known, 0.0)
        self._thread.start()

    def stop(self) -> None:
        """Write for the last time; when the supervisor has stopped, all have left."""
        self._stopping.set()
        if self._thread.ident is not None:
            self._thread.join(_LAST_SECONDS)

    def shared(self) -> list[object]:
        """For another node: the time by this one's clock, and who is connected or was."""
        return [time.time(), adapter(_Reports).dump_python(self._known(), mode="json")]

    def _run(self) -> None:
        looks, known = 0, set[str]()
        while not self._stopping.wait(_LOOK):
            looks += 1
            here = {one.identity for one in self._replicas.replicas()}
            if looks % _WRITE == 0 or not here <= known:
                self._write()
            known = here
            if looks % _HEAR == 0:
                self.hear()
        self._write()

    def hear(self) -> None:
        """Asks the other nodes now. For any thread."""
        for told in self._others():
            try:
                match told:
                    case [int() | float() as clock, list(replicas)]:
                        self._take_in(adapter(_Reports).validate_python(replicas), time.time() - clock)
            except ValueError as problem:  # of another release, perhaps
                logger.debug("what another node has told of replicas cannot be read: %s", problem)

    def _take_in(self, known: Iterable[ReplicaReport], behind: float) -> None:
        """`behind`: what to add to the times, to have them by this node's clock."""
        now = time.time()
        self._replicas.remember(replace(one, last_seen=min(one.last_seen + behind, now)) for one in known)

    def _known(self) -> list[ReplicaReport]:
        now = time.time()
        return self._replicas.remembered(forgotten=True) + [
            replace(one, last_seen=now) for one in self._replicas.replicas()
        ]

    def _write(self) -> None:
        try:
            data = adapter(_Reports).dump_json(self._known())
            if data != self._written:
                write_file(self._path, data)
                self._written = data
        except (OSError, ValueError) as problem:
            logger.debug("which replicas there are could not be written down: %s", problem)
