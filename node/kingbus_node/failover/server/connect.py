"""Opens an admin connection of the server's flavor."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Final

from kingbus_node.binlog.constants import Flavor
from kingbus_node.config.schema import SourceSettings
from kingbus_node.failover.server.base import (
    LOCK_WAIT_TIMEOUT,
    RESPONSE_TIMEOUT,
    ClusterIdentity,
    ManagedServer,
    admin_settings,
)
from kingbus_node.failover.server.mariadb import MariadbServer
from kingbus_node.failover.server.mysql import MysqlServer
from kingbus_node.source.checks import flavor_of, version_number
from kingbus_node.source.connection import OnConnect, SourceConnection, read_user
from kingbus_node.source.errors import Refused
from kingbus_node.util.addresses import Address
from kingbus_node.util.wakeup import Wakeup

SERVER_CLASSES: Final[Mapping[Flavor, type[ManagedServer]]] = {Flavor.MYSQL: MysqlServer, Flavor.MARIADB: MariadbServer}


def connect_admin(
    endpoint: Address,
    settings: SourceSettings,
    uuid: str,
    wakeup: Wakeup | None = None,
    on_connect: OnConnect | None = None,
) -> ManagedServer:
    """Log in with the admin account from `settings`. `uuid` is the cluster's UUID as a replica."""
    log_in = partial(_log_in, endpoint, settings, uuid, wakeup or Wakeup(), on_connect)
    connection, cluster = log_in()
    flavor, version = flavor_of(connection.server_version)
    return SERVER_CLASSES[flavor](connection, version, cluster, reconnect=log_in)


def _log_in(
    endpoint: Address, settings: SourceSettings, uuid: str, wakeup: Wakeup, on_connect: OnConnect | None
) -> tuple[SourceConnection, ClusterIdentity]:
    administrator = admin_settings(settings)
    connection = SourceConnection.open(endpoint, administrator, wakeup, on_connect, RESPONSE_TIMEOUT)
    try:
        connection.set_timeout(RESPONSE_TIMEOUT)
        connection.enable_multi_statements()
        flavor, version = flavor_of(connection.server_version)
        if flavor is Flavor.MYSQL and version_number(version) < MysqlServer.oldest:
            raise Refused(
                f"{endpoint} is MySQL {version}, but failover needs MySQL 8.0.26 or newer: upgrade it, or set "
                "source.failover.mode to off"
            )
        # Override the defaults: a transaction prevents setting read_only, and some SQL modes change the syntax.
        connection.query(f"SET SESSION autocommit = 1, sql_mode = '', lock_wait_timeout = {LOCK_WAIT_TIMEOUT}")
        connection_id = int(connection.query("SELECT CONNECTION_ID()")[0][0] or 0)
        accounts = frozenset((read_user(settings), read_user(administrator)))
        return connection, ClusterIdentity(connection_id, accounts, uuid, settings.server_id)
    except BaseException:
        connection.close()
        raise
