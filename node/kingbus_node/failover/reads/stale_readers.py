"""Ends the applications' sessions on a replica that has left the address for reads.

HAProxy does that itself. A Kubernetes Service only steers new connections, so a pool would go on reading old rows.
"""

import contextlib
import logging
import os
from typing import Final

from kingbus_node.dbserver.errors import ServerError
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.topology import Topology
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_INTERVAL: Final = 1.0
_DELAY: Final = 5.0
"""Seconds in which the Service stops leading to the replica, so that its clients reconnect elsewhere."""


def ending_stale_readers(topology: Topology) -> contextlib.AbstractContextManager[None]:
    """Watch the route for the duration of the block, if this node is a pod."""
    if not os.environ.get("KUBERNETES_SERVICE_HOST"):
        return contextlib.nullcontext()
    return repeating("stale-readers", _INTERVAL, _StaleReaders(topology).end_due)


class _StaleReaders:
    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._routed_at: dict[str, float] = {}  # when each server with sessions left to end was last in the route

    def end_due(self) -> None:
        topology = self._topology
        now = runtime.monotonic()
        self._routed_at |= dict.fromkeys(topology.metadata.read_route.servers, now)
        for name, routed_at in [*self._routed_at.items()]:
            if now - routed_at >= _DELAY and topology.metadata.promotion is None:
                with contextlib.suppress(ServerError):  # the next round tries again
                    self._end_sessions(Address.parse(name))
                    del self._routed_at[name]

    def _end_sessions(self, endpoint: Address) -> None:
        topology = self._topology
        if topology.is_managed and endpoint != topology.source() and endpoint in topology.config.source.servers:
            with topology.connect(endpoint) as server:
                server.end_applications(topology.deadline())
            logger.info("ended the applications' sessions on %s, which takes no reads", endpoint)
