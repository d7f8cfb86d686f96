"""Ends the sessions that a leader's rewind or comparison has left behind, with their locks and snapshots.

A server does not notice that a leader's host has gone silent. Each session of such a job has a tag with the
cluster's UUID, which no command sets, even if it uses the same account. Only the healer starts a job, and it waits
for its end. So any session with that tag that the healer finds is abandoned.
"""

import logging
from typing import Final

from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.sessions import read_tagged_sessions
from kingbus_node.failover.topology import Topology
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0


def rewind_tag(cluster_uuid: str) -> str:
    """Return the tag of a cluster's automatic rewinds. Leaders of other releases look for it, so it must not change."""
    return f"kingbus.rewind.{cluster_uuid}"


class AbandonedSessions:
    """Searches each server once, and again while somebody holds its lock. Only for the healer's thread."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._searched: set[Address] = set()
        self._due_at = 0.0

    def search_again(self) -> None:
        """Note that a rewind may have ended since the last search. Its comparison has sessions on the source too."""
        self._searched.clear()

    def end(self) -> None:
        topology = self._topology
        if not topology.is_managed or runtime.monotonic() < self._due_at:
            return
        for endpoint, poll in topology.observe().polls.items():
            if poll.current is not None and (poll.current.is_held or endpoint not in self._searched):
                try:
                    self._end_on(endpoint)
                    self._searched.add(endpoint)
                except ServerError as error:
                    logger.debug("cannot end the abandoned sessions on %s now: %s", endpoint, error)
        self._due_at = runtime.monotonic() + _INTERVAL

    def _end_on(self, endpoint: Address) -> None:
        topology = self._topology
        with topology.connect(endpoint) as server:
            for session in read_tagged_sessions(server.queries, rewind_tag(topology.metadata.cluster_uuid)):
                server.execute(topology.deadline(), f"KILL {session}")  # after the deadline, it may be a new leader's
                logger.warning("killed session %d on %s, which an interrupted job had left", session, endpoint)
