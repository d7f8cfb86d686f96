"""Tells the leader which connected replicas could not log in again, so that it does not rely on them for a failover.

A session outlives the password with which it logged in. Only the node that serves it knows that password's hash. Nodes
send nothing while all logins are valid.
"""

import logging
import time
from collections.abc import Callable, Mapping
from itertools import islice
from typing import Final

from kingbus_node.cluster import rpc
from kingbus_node.cluster.cluster import Cluster
from kingbus_node.util.threads import Background

logger = logging.getLogger(__name__)

_RPC: Final = "stale-logins"
_RPC_TIMEOUT: Final = 3.0
_INTERVAL: Final = 0.5
_LIFETIME: Final = 10.0
"""Seconds for which a report counts. A node that no longer repeats it has stopped, or has lost its quorum and dumps."""
_MAX_REPORTED: Final = 2000  # so many fit into one request
_STOP_TIMEOUT: Final = 5.0


class StaleLogins(Background):
    """A thread that reports this node's stale logins to the leader, and the leader's record of those. Thread-safe."""

    def __init__(self, cluster: Cluster, own: Callable[[], Mapping[str, str]]) -> None:
        """`own` is `ConnectionTable.stale_logins`."""
        self._cluster = cluster
        self._own = own
        self._must_withdraw = False  # the leader may have a report that lists replicas
        self._received: dict[str, tuple[float, dict[str, str]]] = {}  # each node's last report, and its time
        super().__init__("stale-logins", _STOP_TIMEOUT)
        rpc.register(cluster, _RPC, self._handle)

    def current(self) -> dict[str, str]:
        """Return the `StaleLogin` of each replica that has one, by its ID. Only the leader knows the other nodes'."""
        found: dict[str, str] = {}
        for received, replicas in self._received.copy().values():
            if time.monotonic() - received < _LIFETIME:
                found |= replicas
        return {**found, **self._own()}

    def _run(self) -> None:
        while not self._stopping.wait(_INTERVAL):
            self.report()

    def report(self) -> None:
        """Send the leader this node's stale logins, or that there are none any more."""
        replicas = dict(islice(self._own().items(), _MAX_REPORTED))
        if self._cluster.is_leader or not (replicas or self._must_withdraw):
            return
        try:
            rpc.call_leader(self._cluster, _RPC, [self._cluster.address, replicas], _RPC_TIMEOUT)
        except rpc.RpcError as error:  # the next report replaces this one, or the last one expires
            logger.debug("cannot report stale logins to the leader: %s", error)
        self._must_withdraw = bool(replicas)

    def _handle(self, request: object) -> None:
        match request:
            case [str(node), dict(replicas), *_] if all(isinstance(cause, str) for cause in replicas.values()):
                self._received[node] = time.monotonic(), replicas
