"""Finds the sessions on a server that would block a switchover, and describes them for an administrator."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from kingbus_node.source.connection import QueryError
from kingbus_node.source.errors import Refused

Row = Mapping[str, str | None]
Query = Callable[[str], Sequence[Row]]

_MAX_LISTED: Final = 3
_ER_RPL_CANT_STOP_REPLICA_WHILE_LOCKED_BACKUP: Final = 3857
_WRITE: Final = re.compile(
    r"(?:\s|/\*.*?\*/)*+(INSERT|UPDATE|DELETE|REPLACE|LOAD|ALTER|CREATE|DROP|TRUNCATE|RENAME|OPTIMIZE|REPAIR)\b",
    re.IGNORECASE | re.DOTALL,
)


def long_writes(query: Query, seconds: int) -> str:
    """Describe the sessions whose write statement has been running for at least `seconds`, or return ''.

    Only the statement's first word is shown, because the rest may hold passwords or customer data.
    """
    writes = [
        (int(row["Time"] or 0), row, write[1].upper())
        for row in query("SHOW PROCESSLIST")
        if row["User"] != "system user" and (write := _WRITE.match(row["Info"] or ""))
    ]
    writes.sort(key=lambda write_: -write_[0])
    return _join([f"{_describe(row)}, {verb} running for {age} s" for age, row, verb in writes if age >= seconds])


def read_only_blockers(query: Query) -> str:
    return long_writes(query, 1) or _lock_holders(query, "GLOBAL") or "a session that holds a table lock"


def backup_lock_holder(query: Query) -> str:
    """Describe who holds MySQL's backup lock on a replica, or return ''. While it is held, STOP REPLICA fails."""
    try:
        # The server takes the lock before it looks for the channel, so this stops nothing and needs no more privileges.
        query("STOP REPLICA SQL_THREAD FOR CHANNEL 'kingbus_backup_lock_check'")
    except (QueryError, Refused) as error:
        if error.code == _ER_RPL_CANT_STOP_REPLICA_WHILE_LOCKED_BACKUP:
            return _lock_holders(query, "BACKUP LOCK") or "a session"
    return ""


def _lock_holders(query: Query, kind: str) -> str:
    """Describe the sessions that hold this kind of metadata lock; '' if the account cannot read performance_schema."""
    try:
        rows = query(
            "SELECT DISTINCT PROCESSLIST_ID AS Id, PROCESSLIST_USER AS User, PROCESSLIST_HOST AS Host "
            "FROM performance_schema.metadata_locks JOIN performance_schema.threads ON THREAD_ID = OWNER_THREAD_ID "
            f"WHERE OBJECT_TYPE = '{kind}' AND LOCK_STATUS = 'GRANTED' AND LOCK_DURATION <> 'TRANSACTION' "
            "AND PROCESSLIST_ID IS NOT NULL"
        )
    except (QueryError, Refused):
        return ""
    return _join([_describe(row) for row in rows])


def _describe(row: Row) -> str:
    return f"session {row['Id']} ({row['User']}@{row['Host']})"


def _join(sessions: Sequence[str]) -> str:
    more = f" and {len(sessions) - _MAX_LISTED} more" if len(sessions) > _MAX_LISTED else ""
    return " and ".join(sessions[:_MAX_LISTED]) + more
