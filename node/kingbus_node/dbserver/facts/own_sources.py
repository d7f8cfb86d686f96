"""The sources that a server replicates from, as far as a replication account can see them."""

from __future__ import annotations

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.channels import read_channels
from kingbus_node.dbserver.queries import Queries


def read_running_sources(server: Queries) -> list[str]:
    """Return the server_uuid of each source that the server is replicating from.

    MariaDB shows this account only whether there are any: they are given as one ''. MySQL shows none without
    REPLICATION CLIENT.
    """
    try:
        if server.dialect.is_mariadb:
            # LIKE, because the server may be a Kingbus node of an earlier release.
            return ["" for row in server.query("SHOW GLOBAL STATUS LIKE 'Slaves_running'") if row[1] != "0"]
        return [channel.source.uuid for channel in read_channels(server) if channel.connected or channel.applying]
    except (QueryError, Refused):
        return []
