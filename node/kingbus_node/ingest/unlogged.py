"""Records the source's GTID changes that are in no binlog: at each poll, and whenever a replica starts a dump."""

import logging
import time
from collections.abc import Callable

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.facts.binlog_files import read_gtid_purged
from kingbus_node.ingest.source_poll import INTERVAL, Change
from kingbus_node.ingest.source_probe import SourceProbe
from kingbus_node.raft.errors import ConsensusError
from kingbus_node.source.imports import Checkpoint, unlogged_changes
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.store.state import LogState

logger = logging.getLogger(__name__)


class UnloggedRecorder:
    """Keeps the log's record of one source's unlogged GTIDs up to date. Thread-safe."""

    def __init__(self, log: Log, probe: SourceProbe, propose: Callable[[Change, float], int | None]) -> None:
        """`propose` is `MetadataWriter.update` for the current term."""
        self._log = log
        self._probe = probe
        self._propose = propose
        # Nothing says when an earlier leader last polled, only that it did so while the last event arrived.
        self._unchanged = _checkpoint(log.state, max(0.0, log.state.timestamp - INTERVAL))

    def poll(self, connection: ServerConnection) -> None:
        """Look for a change on a MySQL source, and record it. Raises ServerError."""
        state = self._log.state
        now = _checkpoint(state, time.time())
        if state.executed is None or (purged := read_gtid_purged(connection)) is None:
            return
        if unlogged_changes(state, purged - now.executed, now):
            self.record(INTERVAL / 2)  # which rules out GTIDs that are only on their way
        else:
            self._unchanged = now

    def record(self, seconds: float) -> int | None:
        """Ask the source, and record any change. Return the log index to wait for, or None on a timeout."""
        deadline = time.monotonic() + seconds
        since = self._unchanged
        now = _checkpoint(self._log.state, time.time())
        unlogged = self._probe.unlogged_changes(seconds)
        if unlogged is None:
            return None

        def change(metadata: Metadata) -> Changes:
            if isinstance(unlogged, str):
                return unlogged_changes(self._log.state, GtidSet.parse(unlogged), since)
            return {} if metadata.forgotten_domains == unlogged else Metadata.forgotten_domains.to(unlogged)

        index = None
        if change(self._log.state.metadata):
            try:
                index = self._propose(change, deadline)
            except ConsensusError as error:
                logger.debug("cannot record the source's unlogged GTIDs: %s", error)
                return None
            if index and isinstance(unlogged, str) and unlogged:
                logger.warning("the source has %s in no binlog: replicas and backups must have them already", unlogged)
        self._unchanged = now
        return index or 0


def _checkpoint(state: LogState, seconds: float) -> Checkpoint:
    executed = state.executed
    return Checkpoint(executed.copy() if isinstance(executed, GtidSet) else GtidSet(), int(seconds * 1000))
