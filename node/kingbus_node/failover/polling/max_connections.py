"""Makes room for the cluster on a server that has used up max_connections."""

import logging

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.facts.sessions import ServerSession
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.cluster_sessions import read_connections
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.reserved_connection import mark_poller
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)


class ConnectionLimit:
    """Raises one server's max_connections while its commits are stuck, or when the cluster has taken the connection
    that is reserved for administrators. The DBA's value returns as connections end.
    """

    def __init__(self, endpoint: Address) -> None:
        self._endpoint = endpoint
        self._executed: ExecutedSet | None = None  # at the previous poll
        self._newest = 0  # the id of the newest connection at the previous poll of a full server
        self._own = self._raised = 0  # the DBA's value and the one set here; 0 while nothing is changed

    def adjust(self, server: ManagedServer, status: PolledServer) -> None:
        """Act on a poll of a server that Kingbus may change. Raises ServerError."""
        # On a busy server some commit always waits, and a full one is then no business of Kingbus.
        is_stuck = status.commits_waiting and status.gtids.executed == self._executed
        self._executed = status.gtids.executed
        if not status.is_full and not self._raised:
            return
        mark_poller(server.queries)
        limit = server.max_connections()
        connections = read_connections(server.queries)
        if limit != self._raised:
            self._own = limit
            self._raised = 0
        newest = max(connections, key=lambda session: session.id)
        if is_stuck and status.out_of_connections:
            self._raise(server, limit, "commits wait for semi-sync")
        elif len(connections) == limit + 1 and self._is_kept_by_cluster(server, newest):
            self._raise(server, limit, "Kingbus has the one that is reserved for administrators")
        elif self._raised and not is_stuck and len(connections) < limit:
            self._lower(server, limit, max(self._own, len(connections)))
        self._newest = newest.id

    def _is_kept_by_cluster(self, server: ManagedServer, session: ServerSession) -> bool:
        """Return whether a connection is the cluster's, and lasts. Room for a brief one would go to an application."""
        lasts = session.reads_binlog or session.id in (server.cluster.connection_id, self._newest)
        return lasts and session.user in server.cluster.accounts

    def _raise(self, server: ManagedServer, limit: int, why: str) -> None:
        logger.warning("%s is out of connections, and %s; raising max_connections from %d", self._endpoint, why, limit)
        self._set(server, limit, limit + 1)

    def _lower(self, server: ManagedServer, limit: int, lower: int) -> None:
        """Lower the limit, but not below the connections in use, which would shut administrators out."""
        self._set(server, limit, lower)
        if (used := len(read_connections(server.queries))) > lower:  # a client has come in between
            self._set(server, lower, min(used, limit))

    def _set(self, server: ManagedServer, old: int, new: int) -> None:
        server.replace_max_connections(old, new)
        self._raised = 0 if new == self._own else new
