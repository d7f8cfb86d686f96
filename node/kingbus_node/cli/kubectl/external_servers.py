"""Keeps the login from a BinlogCluster's Secret away from the servers of ``source.standby``, which are not its own."""

from collections.abc import Collection
from dataclasses import replace
from typing import Any

from kingbus_node.util.addresses import MYSQL_PORT, Address
lazy from kingbus_node.dbserver.dba.errors import OperationError, Reason
lazy from kingbus_node.dbserver.dba.login import Login


def external_servers(spec: dict[str, Any]) -> list[Address]:
    standby = spec["source"].get("standby", {})
    entries = (*standby.get("endpoints", ()), *filter(None, [standby.get("copyFrom")]))
    return [Address(entry["host"], entry.get("port", MYSQL_PORT)) for entry in entries]


def withheld_from(servers: Collection[Address], login: Login) -> Login:
    """Return a login that raises OperationError instead of connecting to one of `servers`. Needs the ``node`` extra."""

    def route(address: Address) -> Address:
        if address in servers:
            raise OperationError(
                f"{address} is not one of the cluster's own servers, so it does not get the password of {login.user}",
                Reason.SETTINGS,
                advice="Name a login for it with --defaults-file",
            )
        return login.route(address)

    return replace(login, route=route)
