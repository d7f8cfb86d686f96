"""Finds the sessions on a server that would block a switchover, and describes them for an administrator."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final

from kingbus_node.binlog.statement_kind import DEFINING, statement_kind
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.sessions import ServerSession, read_sessions, read_statement_kinds
from kingbus_node.dbserver.queries import Queries

_MAX_LISTED: Final = 3
_ER_RPL_CANT_STOP_REPLICA_WHILE_LOCKED_BACKUP: Final = 3857
_WRITES: Final = ("INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", *DEFINING, "TRUNCATE", "OPTIMIZE", "REPAIR")


def long_writes(server: Queries, seconds: int) -> str:
    """Describe the sessions whose write statement has been running for at least `seconds`, or return ''.

    Only the statement's verb is shown, because the rest may hold passwords or customer data.
    """
    running = [one for one in read_sessions(server) if one.statement and one.user != "system user"]
    sessions = sorted((one for one in running if one.seconds >= seconds), key=lambda one: -one.seconds)
    kinds = {one.id: statement_kind(one.statement, truncated=one.may_be_cut) for one in sessions}
    # Only if a verb is cut off: this query may need a temporary table on disk, and the disk may be the trouble.
    if any(one.may_be_cut and not kinds[one.id].verb for one in sessions):
        with suppress(QueryError, Refused):
            kinds |= read_statement_kinds(server)
    return _join(
        [
            f"{_describe(one.id, one.user, one.host)}, {verb} running for {one.seconds} s"
            for one in sessions
            if (verb := kinds[one.id].verb) in _WRITES
        ]
    )


def read_only_blockers(server: Queries) -> str:
    return long_writes(server, 1) or _lock_holders(server, "GLOBAL") or "a session that holds a table lock"


def backup_lock_holder(server: Queries) -> str:
    """Describe who holds MySQL's backup lock on a replica, or return ''. While it is held, STOP REPLICA fails."""
    try:
        # The server takes the lock before it looks for the channel, so this stops nothing and needs no more privileges.
        server.query("STOP REPLICA SQL_THREAD FOR CHANNEL 'kingbus_backup_lock_check'")
    except (QueryError, Refused) as error:
        if error.code == _ER_RPL_CANT_STOP_REPLICA_WHILE_LOCKED_BACKUP:
            return _lock_holders(server, "BACKUP LOCK") or "a session"
    return ""


def _lock_holders(server: Queries, kind: str) -> str:
    """Describe the sessions that hold this kind of metadata lock; '' if the account cannot read performance_schema."""
    try:
        rows = server.query(
            "SELECT DISTINCT PROCESSLIST_ID, PROCESSLIST_USER, PROCESSLIST_HOST "
            "FROM performance_schema.metadata_locks JOIN performance_schema.threads ON THREAD_ID = OWNER_THREAD_ID "
            f"WHERE OBJECT_TYPE = '{kind}' AND LOCK_STATUS = 'GRANTED' AND LOCK_DURATION <> 'TRANSACTION' "
            "AND PROCESSLIST_ID IS NOT NULL"
        )
    except QueryError, Refused:
        return ""
    return _join([_describe(*row) for row in rows])


def describe_sessions(sessions: Iterable[ServerSession], conjunction: str = "and") -> str:
    return _join([_describe(session.id, session.user, session.host) for session in sessions], conjunction)


def _describe(number: object, user: str | None, host: str | None) -> str:
    return f"session {number} ({user}@{host})"


def _join(sessions: Sequence[str], conjunction: str = "and") -> str:
    more = f" {conjunction} {len(sessions) - _MAX_LISTED} more" if len(sessions) > _MAX_LISTED else ""
    return f" {conjunction} ".join(sessions[:_MAX_LISTED]) + more
