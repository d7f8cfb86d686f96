"""Makes room for the cluster on a server whose waiting commits have used up max_connections."""

from __future__ import annotations

import logging

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)


class ConnectionLimit:
    """Raises one server's max_connections while its commits are stuck, and then gives the DBA's value back."""

    def __init__(self, endpoint: Address) -> None:
        self._endpoint = endpoint
        self._executed: ExecutedSet | None = None  # at the previous poll
        self._own = self._raised = 0  # the DBA's value and the one set here; 0 while nothing is changed

    def adjust(self, server: ManagedServer, status: PolledServer) -> None:
        """Act on a poll of a server that Kingbus may change. Raises ServerError."""
        # On a busy server some commit always waits, and a full one is then no business of Kingbus.
        is_stuck = status.commits_waiting and status.gtids.executed == self._executed
        self._executed = status.gtids.executed
        if is_stuck and status.out_of_connections:
            logger.warning(
                "%s is out of connections while commits wait for semi-sync; raising max_connections", self._endpoint
            )
            if (current := server.max_connections()) != self._raised:
                self._own = current
            self._raised = current + 1
            server.replace_max_connections(current, self._raised)
        elif self._raised and not is_stuck:
            server.replace_max_connections(self._raised, self._own)
            self._own = self._raised = 0
