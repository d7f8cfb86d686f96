"""The marks that a command leaves on a server while it changes the data, so that the nodes leave that server alone."""

from __future__ import annotations

from typing import Final

from kingbus_node.dbserver.queries import Queries

PROVISION_LOCK: Final = "kingbus_provision"
"""The named lock that a command holds while it changes a server with the DBA's account."""
JOURNAL_SCHEMA: Final = "kingbus_restore"
"""The database in which such a command records its work until it has finished."""


def has_unfinished_work(server: Queries) -> bool:
    """Return whether a command is changing the server, or was interrupted: its GTIDs may not describe its data."""
    return bool(
        server.query(
            f"SELECT 1 FROM DUAL WHERE IS_USED_LOCK('{PROVISION_LOCK}') "
            f"OR EXISTS (SELECT 1 FROM information_schema.SCHEMATA WHERE SCHEMA_NAME = '{JOURNAL_SCHEMA}')"
        )
    )
