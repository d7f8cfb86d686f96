"""Asks every connected member, before a purge, for the oldest entry that its replicas need. One that does not respond
is assumed to need everything. A disconnected member has lost quorum contact, and closes its binlog dumps itself.
"""

import logging
from collections.abc import Callable, Iterable
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.cluster.members import MemberStatus

logger = logging.getLogger(__name__)

_RPC: Final = "replica-floors"
EVERYTHING: Final = 0
_TIMEOUT: Final = 5.0


class RequiredIndexes:
    """A callable that returns the oldest log indexes that replicas on any node need. `own` returns this node's."""

    def __init__(self, cluster: Cluster, own: Callable[[], Iterable[int]]) -> None:
        self._cluster = cluster
        self._own = own
        rpc.register(cluster, _RPC, lambda _: min(self._own(), default=None))

    def __call__(self) -> list[int]:
        """Return the log indexes that replicas need, waiting a few seconds at most for each other node's response."""
        found = list(self._own())
        for member in self._cluster.members():
            if member.address != self._cluster.address and member.reachable:
                found += self._ask(member)
        return found

    def _ask(self, member: MemberStatus) -> list[int]:
        try:
            response = rpc.call(self._cluster, member, _RPC, None, _TIMEOUT)
        except rpc.RpcError as error:
            logger.info("not purging, because node %s did not report its replicas' positions: %s", member.name, error)
            return [EVERYTHING]
        return [response] if isinstance(response, int) else []
