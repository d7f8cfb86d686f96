"""Opens an admin connection of the server's flavor."""

from functools import partial
from typing import Final

from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import OnConnect, ServerConnection, read_user
from kingbus_node.dbserver.dialect import PLAIN_SESSION
from kingbus_node.dbserver.errors import Refused
from kingbus_node.dbserver.executor import Executor, RealExecutor
from kingbus_node.dbserver.facts.group import read_group
from kingbus_node.dbserver.facts.management import read_management
from kingbus_node.dbserver.managed.base import (
    LOCK_WAIT_TIMEOUT,
    RESPONSE_TIMEOUT,
    ManagedServer,
    admin_settings,
)
from kingbus_node.dbserver.managed.cluster_sessions import ClusterIdentity
from kingbus_node.dbserver.managed.mariadb import MariadbServer
from kingbus_node.dbserver.managed.mysql import MysqlServer
from kingbus_node.dbserver.managed.requirements import refuse_member, refuse_service
from kingbus_node.dbserver.prefetch import prefetch
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

_IDLE_TIMEOUT: Final = 3600  # seconds; a promotion leaves its connection idle while the cluster switches


def managed_server(server: Executor, cluster: ClusterIdentity, *, old_plugin: bool = False) -> ManagedServer:
    """Administer a server through a session that is already open, and that the caller closes."""
    return _server_class(server)(server, cluster, old_plugin=old_plugin)


def connect_admin(
    endpoint: Address,
    settings: SourceSettings,
    uuid: str,
    wakeup: Wakeup | None = None,
    on_connect: OnConnect | None = None,
) -> ManagedServer:
    """Log in with the admin account from `settings`. `uuid` is the cluster's UUID as a replica.
    Raises RunByOthers instead of giving access to a server that Kingbus must not change.
    """
    log_in = partial(_log_in, endpoint, settings, uuid, wakeup or Wakeup(), on_connect)
    server, cluster = log_in()
    return _server_class(server)(server, cluster, reconnect=log_in)


def _server_class(server: Executor) -> type[ManagedServer]:
    return MariadbServer if server.dialect.is_mariadb else MysqlServer


def _log_in(
    endpoint: Address, settings: SourceSettings, uuid: str, wakeup: Wakeup, on_connect: OnConnect | None
) -> tuple[Executor, ClusterIdentity]:
    administrator = admin_settings(settings)
    connection = ServerConnection.open(
        endpoint, administrator, wakeup, on_connect, RESPONSE_TIMEOUT, takes_batches=True
    )
    try:
        connection.set_timeout(RESPONSE_TIMEOUT)
        dialect = connection.dialect
        if not dialect.is_mariadb and not dialect.can_be_managed:  # an old MariaDB can at least be polled
            raise Refused(
                f"{endpoint} is MySQL {dialect.version_text}, but failover needs MySQL 8.0.26 or newer: upgrade it, "
                "or set source.failover.mode to off"
            )
        server = prefetch(connection, _set_up_session, _read_connection_id, read_management, read_group)
        _set_up_session(server)
        refuse_member(read_group(server))
        refuse_service(read_management(server))
        connection_id = _read_connection_id(server)
        accounts = frozenset((read_user(settings), read_user(administrator)))
        return RealExecutor(connection), ClusterIdentity(connection_id, accounts, uuid, settings.server_id)
    except BaseException:
        connection.close()
        raise


def _set_up_session(server: Queries) -> None:
    server.query(
        f"{PLAIN_SESSION}, {server.dialect.no_limits}, lock_wait_timeout = {LOCK_WAIT_TIMEOUT}, "
        f"wait_timeout = {_IDLE_TIMEOUT}"
    )


def _read_connection_id(server: Queries) -> int:
    return int(server.required_value("SELECT CONNECTION_ID()") or 0)
