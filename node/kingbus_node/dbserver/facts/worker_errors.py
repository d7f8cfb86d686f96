"""Finds the error at which MySQL's parallel applier has stopped.

When one worker fails, those with later transactions can fail too. SHOW REPLICA STATUS has only one of these errors.
So it may name a transaction that is not the next one, and hide a duplicate key behind `ER_EARLIER_WORKER_FAILED`.
MariaDB shows the first error by itself.
"""

from typing import Final

from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.server_text import cut_applier_error

ER_EARLIER_WORKER_FAILED: Final = 3030
"""A worker has rolled back its transaction to keep the commit order. Nothing is wrong with that transaction."""
_WORKERS: Final = "performance_schema.replication_applier_status_by_worker"


def read_first_error(server: Queries, channel: str, shown: str) -> tuple[int, str] | None:
    """Return the code and a description of the earliest transaction's error, if the account may read the workers'
    errors. `shown` is the channel's Last_SQL_Error, which does not say why a worker has failed.
    """
    if _WORKERS not in shown:  # the error of a worker refers to this table
        return None
    try:
        rows = server.query(
            f"SELECT LAST_ERROR_NUMBER, LAST_ERROR_MESSAGE FROM {_WORKERS} "
            f"WHERE CHANNEL_NAME = {quote(channel)} AND LAST_ERROR_NUMBER > 0 "
            "ORDER BY APPLYING_TRANSACTION_IMMEDIATE_COMMIT_TIMESTAMP"  # the source's order; workers fail in any order
        )
    except QueryError, Refused:  # the account lacks the optional SELECT
        return None
    if not rows:
        return None
    number, message = rows[0]
    code = int(number or 0)
    later = ", and later transactions failed after it" if len(rows) > 1 else ""
    return code, cut_applier_error(code, str(message)) + later
