"""Whether a server's commits finish, and what they wait for. The queries answer while its disk hangs or is full."""

from __future__ import annotations

import contextlib
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dialect import new_variable
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC
from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.facts.variables import read_status, read_variable
from kingbus_node.dbserver.queries import Queries

_ACKNOWLEDGED: Final = (f"{SEMI_SYNC}yes_tx", f"{SEMI_SYNC}no_tx")
_LOGGED: Final = ("binlog_cache_use", "binlog_stmt_cache_use")
_REDO_PENDING: Final = ("innodb_os_log_pending_writes", "innodb_os_log_pending_fsyncs")
_REDO_DONE: Final = ("innodb_os_log_fsyncs", "innodb_lsn_flushed")
_STATUS: Final = (
    *("threads_connected", "innodb_data_written", "innodb_lsn_current"),
    *("innodb_redo_log_current_lsn", "innodb_redo_log_flushed_to_disk_lsn"),
    *(SEMI_SYNC + name for name in ("status", "wait_sessions", "clients")),
    *_ACKNOWLEDGED,
    *_LOGGED,
    *_REDO_PENDING,
    *_REDO_DONE,
)
_CHECKPOINT_BYTES: Final = 64  # an idle MariaDB may leave a checkpoint's record unflushed
_BINLOG_BYTES: Final = (
    "SELECT SUM_NUMBER_OF_BYTES_WRITE FROM performance_schema.file_summary_by_event_name "
    "WHERE EVENT_NAME = 'wait/io/file/sql/binlog'"
)
_CANNOT_GROW: Final = (
    "SELECT 1 FROM performance_schema.error_log WHERE ERROR_CODE = 'MY-012144' "  # posix_fallocate has failed
    "AND LOGGED > NOW(6) - INTERVAL 4 SECOND AND DATA NOT LIKE '%.ibt%' AND DATA NOT LIKE '%ibtmp%' LIMIT 1"
)
"""Temporary tablespaces may be on another disk. The period is too short for a single failure to be reported."""
_COMMITTING: Final = ("waiting for handler commit", "Commit", "Waiting for someone to free space")
_LOCKED: Final = ("Waiting for commit lock", "Waiting for global read lock")
_LOCKED_ON_MARIADB: Final = ("Waiting for backup lock",)  # on MySQL, only DDL waits for that


@dataclass(frozen=True, slots=True)
class CommitCounters:
    """The status variables about commits, which need no privilege."""

    finished: int  # rises with each commit
    awaiting_ack: int  # sessions
    semi_sync_replicas: int | None  # None without the plugin
    is_writing_redo: bool  # a write or sync of the redo log is running or due
    has_unflushed_redo: bool
    redo_done: int  # rises with each sync of the redo log
    data_bytes: int  # written to InnoDB's files
    connections: int


@dataclass(frozen=True, slots=True)
class WaitingSessions:
    in_redo_log: bool = False  # a commit is being prepared
    in_binlog: bool = False  # a commit is being written to the binlog, or synced there
    lack_space: bool = False  # writes keep failing, because a table cannot grow
    locked: bool = False  # a write waits for a server-wide lock


def read_commit_counters(server: Queries) -> CommitCounters | None:
    """Return None for a source without such variables, as a Kingbus cluster is."""
    shown = read_status(server, _STATUS)
    status = {new_variable(name): int(value) for name, value in shown.items() if value.isdigit()}
    if "threads_connected" not in status:
        return None

    def total(*names: str) -> int:
        return sum(status.get(name, 0) for name in names)

    # MariaDB counts no pending writes, but syncs its redo log every second unless it is configured otherwise.
    is_due = total("innodb_lsn_current") - total("innodb_lsn_flushed") > _CHECKPOINT_BYTES
    is_due = is_due and read_variable(server, "innodb_flush_log_at_timeout") == "1"
    return CommitCounters(
        # MySQL counts a commit as logged before it is synced.
        finished=total(*_ACKNOWLEDGED) if shown.get(f"{SEMI_SYNC}status") == "ON" else total(*_LOGGED),
        awaiting_ack=total(f"{SEMI_SYNC}wait_sessions"),
        semi_sync_replicas=status.get(f"{SEMI_SYNC}clients"),
        is_writing_redo=is_due or total(*_REDO_PENDING) > 0,
        has_unflushed_redo=total("innodb_redo_log_current_lsn") > total("innodb_redo_log_flushed_to_disk_lsn"),
        redo_done=total(*_REDO_DONE),
        data_bytes=total("innodb_data_written"),
        connections=status["threads_connected"],
    )


def read_waiting_sessions(server: Queries, counters: CommitCounters) -> WaitingSessions:
    """Return where the sessions that write are now. The account needs PROCESS."""
    states = {session.state for session in read_sessions(server)}
    is_committing = not states.isdisjoint(_COMMITTING)
    if server.dialect.is_mariadb:
        return WaitingSessions(in_binlog=is_committing, locked=not states.isdisjoint((*_LOCKED, *_LOCKED_ON_MARIADB)))
    # MySQL keeps that state for whatever a statement does after its commit, such as deleting a dropped table's files.
    return WaitingSessions(
        in_redo_log=is_committing and counters.has_unflushed_redo,
        in_binlog=is_committing and bool(read_variable(server, "gtid_owned")),
        lack_space=_cannot_grow(server),
        locked=not states.isdisjoint(_LOCKED),
    )


def _cannot_grow(server: Queries) -> bool:
    with contextlib.suppress(QueryError, Refused):
        return bool(server.query(_CANNOT_GROW))
    return False


def read_binlog_bytes(server: Queries) -> int | None:
    """Return the bytes written to the binlog, also by a commit that has not ended. None without performance_schema."""
    with contextlib.suppress(QueryError, Refused):
        return int(server.value(_BINLOG_BYTES) or 0) or None
    return None
