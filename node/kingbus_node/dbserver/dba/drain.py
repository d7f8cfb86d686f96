"""Drains a server with the DBA's login, as the shutdown hook does. This works without the cluster."""

import contextlib
from collections.abc import Iterator

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.dbserver.dba.privileges import Job
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import Disconnected
from kingbus_node.dbserver.facts.access import read_access
from kingbus_node.dbserver.facts.drain import read_drained
from kingbus_node.dbserver.facts.semi_sync import read_semi_sync
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.connect import managed_server
from kingbus_node.dbserver.managed.temporary_tables import (
    DRAIN_WAIT,
    OPEN_TABLES_ADVICE,
    describe_open_tables,
    pause_applier,
    resume_applier,
)
from kingbus_node.util.addresses import Address


class DirectDrain:
    """Methods raise ServerError, and OperationError for an account that lacks privileges."""

    def __init__(self, login: Login, address: Address) -> None:
        """Check the login, and change nothing."""
        self._login = login
        self._address = address
        with self._connect():
            pass

    @contextlib.contextmanager
    def _connect(self) -> Iterator[tuple[DbaSession, ManagedServer]]:
        with contextlib.closing(DbaSession(self._login, self._address, job=Job.DRAIN)) as session:
            yield session, managed_server(session, ClusterIdentity(session.id))

    def drain(self, seconds: float) -> None:
        """Mark the server, give a leader up to `seconds` to switch over, and fence it."""
        with self._connect() as (session, server):
            if not pause_applier(server, lambda: None, DRAIN_WAIT):
                raise OperationError(describe_open_tables(self._address), Reason.IN_USE, advice=OPEN_TABLES_ADVICE)
            server.set_drained(drained=True)
            # Only a source has semi-sync on. A leader that fences it also ends this session.
            with contextlib.suppress(Disconnected):
                session.wait_until(
                    lambda: read_access(session).is_fenced or not read_semi_sync(session).is_enabled, seconds
                )
        try:
            self._fence()
        except Disconnected:  # the leader was still disconnecting clients
            self._fence()

    def _fence(self) -> None:
        with self._connect() as (session, server):
            server.fence()
            if read_semi_sync(session).is_enabled and server.watch_for_applications():
                server.fence_for_shutdown()

    def undo(self, *, unfence: bool) -> None:
        """Remove the mark. A server without one stays as it is."""
        with self._connect() as (session, server):
            if read_drained(session):
                resume_applier(server, lambda: None)
                server.undo_drain(unfence=unfence)
