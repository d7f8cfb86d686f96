"""Persistence of the replicas that the cluster has served (see `connections`).

Each node saves the list in a file and periodically merges the other nodes' lists, so that it survives the loss of a
disk or a node. This is best effort: nothing waits for it, and a missing, corrupt or unwritable file loses only history.
"""

import logging
import time
from collections.abc import Callable, Iterable
from dataclasses import replace
from pathlib import Path
from typing import Final

from kingbus_node.serve.connections import ConnectionTable, ReplicaReport
from kingbus_node.store.durable import write_atomically
from kingbus_node.util.adapters import adapter
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_POLL_INTERVAL: Final = 1.0  # seconds; a new replica is saved at the next poll
_POLLS_PER_SAVE: Final = 10
_POLLS_PER_SYNC: Final = 30
_STOP_TIMEOUT: Final = 5.0
_Reports = list[ReplicaReport]


class ReplicaHistory(Background):
    """Saves the known replicas to a file and merges other nodes' lists, in its own thread, as the disk may hang.
    It saves once more at the end: stop it after the supervisor, when all replicas have disconnected.
    """

    def __init__(self, path: Path, replicas: ConnectionTable, peer_exports: Callable[[], Iterable[object]]) -> None:
        """`peer_exports` returns the result of `export` from each of the other nodes."""
        self._path = path
        self._replicas = replicas
        self._peer_exports = peer_exports
        self._saved = b""
        super().__init__("replica-history", _STOP_TIMEOUT)

    def start(self) -> None:
        try:
            known = adapter(_Reports).validate_json(self._path.read_bytes())
        except (OSError, ValueError) as exc:
            logger.debug("cannot load the list of known replicas: %s", exc)
        else:
            self._merge(known, 0.0)
        super().start()

    def export(self) -> list[object]:
        """Return this node's current time and all known replicas, for another node to merge."""
        return [time.time(), adapter(_Reports).dump_python(self._all_replicas(), mode="json")]

    def _run(self) -> None:
        polls = 0
        known = set[str]()
        while not self._stopping.wait(_POLL_INTERVAL):
            polls += 1
            connected = {report.identity for report in self._replicas.replicas()}
            if polls % _POLLS_PER_SAVE == 0 or not connected <= known:
                self._save()
            known = connected
            if polls % _POLLS_PER_SYNC == 0:
                self.sync_from_peers()
        self._save()

    def sync_from_peers(self) -> None:
        """Fetch and merge the other nodes' lists now. Thread-safe."""
        for exported in self._peer_exports():
            try:
                match exported:
                    case [int() | float() as clock, list(replicas)]:
                        self._merge(adapter(_Reports).validate_python(replicas), time.time() - clock)
            except ValueError as exc:  # the node may run another release
                logger.debug("cannot parse another node's list of replicas: %s", exc)

    def _merge(self, known: Iterable[ReplicaReport], clock_offset: float) -> None:
        """Merge records, adding `clock_offset` seconds to convert their times to this node's clock."""
        now = time.time()
        self._replicas.merge_disconnected(
            replace(report, last_seen=min(report.last_seen + clock_offset, now)) for report in known
        )

    def _all_replicas(self) -> list[ReplicaReport]:
        now = time.time()
        return self._replicas.disconnected_replicas(forgotten=True) + [
            replace(report, last_seen=now) for report in self._replicas.replicas()
        ]

    def _save(self) -> None:
        try:
            data = adapter(_Reports).dump_json(self._all_replicas())
            if data != self._saved:
                write_atomically(self._path, data)
                self._saved = data
        except (OSError, ValueError) as exc:
            logger.debug("cannot save the list of known replicas: %s", exc)
