"""Whether a server's commits finish, and what they wait for. No query needs the binlog's lock or writes."""

import contextlib
import re
from collections.abc import Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.statement_kind import DEFINING, statement_kind
from kingbus_node.dbserver.dialect import new_variable
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.gtids import gtid_owners, parse_gtid_owned
from kingbus_node.dbserver.facts.semi_sync import SEMI_SYNC
from kingbus_node.dbserver.facts.sessions import ServerSession, read_sessions
from kingbus_node.dbserver.facts.variables import read_status, read_variable
from kingbus_node.dbserver.queries import Queries

_ACKNOWLEDGED: Final = (f"{SEMI_SYNC}yes_tx", f"{SEMI_SYNC}no_tx")
_LOGGED: Final = ("binlog_cache_use", "binlog_stmt_cache_use")
_REDO_PENDING: Final = ("innodb_os_log_pending_writes", "innodb_os_log_pending_fsyncs")
_REDO_DONE: Final = ("innodb_os_log_fsyncs", "innodb_lsn_flushed")
_STATUS: Final = (
    *("threads_connected", "innodb_data_written", "innodb_lsn_current", "innodb_os_log_written"),
    *("innodb_redo_log_current_lsn", "innodb_redo_log_flushed_to_disk_lsn"),
    *("innodb_row_lock_current_waits", "innodb_buffer_pool_pages_dirty"),
    *(f"innodb_data_{state}{kind}" for state in ("", "pending_") for kind in ("reads", "writes", "fsyncs")),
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
_PAGE_IO: Final = (
    "SELECT SUM(PENDING_READS), SUM(NUMBER_PAGES_READ), SUM(PENDING_FLUSH_LRU + PENDING_FLUSH_LIST), "
    "SUM(NUMBER_PAGES_WRITTEN) FROM information_schema.INNODB_BUFFER_POOL_STATS"
)
"""The status variables miss asynchronous requests, and MariaDB by default counts no pending reads or writes in them."""
_TRANSACTION_AGE: Final = (
    "SELECT TIMESTAMPDIFF(SECOND, MIN(trx_started), CONVERT_TZ(NOW(), @@time_zone, 'SYSTEM')) "
    "FROM information_schema.INNODB_TRX WHERE trx_mysql_thread_id IN ({})"
)
_NO_SPACE: Final = "Waiting for someone to free space"
_COMMITTING: Final = ("waiting for handler commit", "Commit", _NO_SPACE)
_WRITING: Final = ("INSERT", "UPDATE", "DELETE", "REPLACE", "LOAD", "COMMIT", "XA")
_ADMINISTERING: Final = (*DEFINING, "TRUNCATE", "OPTIMIZE", "FLUSH", "SHOW")
_TABLE_LOCKED: Final = re.compile(r"Waiting for (table|.* metadata lock)")
_LOCKED: Final = ("Waiting for commit lock", "Waiting for global read lock")
_LOCKED_ON_MARIADB: Final = ("Waiting for backup lock",)  # on MySQL, only DDL waits for that


class IoQueue(NamedTuple):
    """One kind of request to a disk."""

    is_pending: bool = False
    done: int = 0  # changes when a request finishes


@dataclass(frozen=True, slots=True)
class CommitCounters:
    """The status variables about commits, which need no privilege."""

    finished: int = 0  # rises with each commit
    awaiting_ack: int = 0  # sessions
    semi_sync_replicas: int | None = None  # None without the plugin
    redo: IoQueue = field(default_factory=IoQueue)  # a write or sync of the redo log is running or due
    has_unflushed_redo: bool = False
    redo_position: int = 0  # rises with each change of a row
    data: tuple[IoQueue, ...] = ()  # the reads, writes and syncs of the tables' files
    data_bytes: int = 0  # written to InnoDB's files
    has_row_lock_waits: bool = False
    connections: int = 0


class Stage(Enum):
    """How far the oldest running commit has come."""

    BEFORE_BINLOG = auto()  # or the server does not tell
    IN_BINLOG = auto()  # it is being written to the binlog, or synced there
    AFTER_BINLOG = auto()


@dataclass(frozen=True, slots=True)
class WaitingSessions:
    commit: Stage | None = None
    committing: tuple[int, ...] = ()  # the ids of the sessions
    are_busy: bool = False  # a commit or an application's statement is taking time
    writers: int = 0  # those of them that change rows
    page_io: tuple[IoQueue, ...] = ()  # the buffer pool's reads and writes, if sessions are busy
    lack_space: bool = False  # writes keep failing, because a table cannot grow
    locked: bool = False  # a write waits for a server-wide lock
    table_locked: bool = False  # a write waits for a table's lock


def read_commit_counters(server: Queries) -> CommitCounters | None:
    """Return None for a source without such variables, as a Kingbus cluster is."""
    shown = read_status(server, _STATUS)
    status = {new_variable(name): int(value) for name, value in shown.items() if value.isdigit()}
    if "threads_connected" not in status:
        return None

    def total(*names: str) -> int:
        return sum(status.get(name, 0) for name in names)

    def data_queue(kind: str) -> IoQueue:
        pending = total(f"innodb_data_pending_{kind}")
        return IoQueue(pending > 0, total(f"innodb_data_{kind}") - pending)  # a request is counted when it starts

    # Without modified pages, nobody can be waiting for a write or a sync, whatever the server counts as pending.
    kinds = ("reads", "writes", "fsyncs") if total("innodb_buffer_pool_pages_dirty") else ("reads",)
    position = total("innodb_lsn_current", "innodb_redo_log_current_lsn")
    unflushed = position - total("innodb_lsn_flushed", "innodb_redo_log_flushed_to_disk_lsn")
    is_mariadb = server.dialect.is_mariadb
    has_unflushed_redo = unflushed > (_CHECKPOINT_BYTES if is_mariadb else 0)
    # MariaDB counts no pending writes, but syncs its redo log every second unless it is configured otherwise.
    is_due = is_mariadb and has_unflushed_redo and read_variable(server, "innodb_flush_log_at_timeout") == "1"
    return CommitCounters(
        # MySQL counts a commit as logged before it is synced.
        finished=total(*_ACKNOWLEDGED) if shown.get(f"{SEMI_SYNC}status") == "ON" else total(*_LOGGED),
        awaiting_ack=total(f"{SEMI_SYNC}wait_sessions"),
        semi_sync_replicas=status.get(f"{SEMI_SYNC}clients"),
        redo=IoQueue(is_due or total(*_REDO_PENDING) > 0, total(*_REDO_DONE)),
        has_unflushed_redo=has_unflushed_redo,
        redo_position=position or total("innodb_os_log_written"),
        data=tuple(map(data_queue, kinds)),
        data_bytes=total("innodb_data_written"),
        has_row_lock_waits=total("innodb_row_lock_current_waits") > 0,
        connections=status["threads_connected"],
    )


def is_status_blocked(server: Queries) -> bool:
    """Return whether a SHOW GLOBAL STATUS is hanging. On MariaDB, it waits for a commit that is inside InnoDB."""
    return any(
        session.statement.startswith("SHOW GLOBAL STATUS") and session.state == "Filling schema table"
        for session in read_sessions(server)
        if session.seconds > 1
    )


def read_waiting_sessions(server: Queries, received: ExecutedSet | None, *, reads_tables: bool) -> WaitingSessions:
    """Return where the sessions that write are now. The account needs PROCESS.

    `received` has the transactions that the server has sent, and that are therefore complete in its binlog.
    `reads_tables`: whether to read system tables, too. Opening one can need the disk, or a free page.
    """
    sessions = read_sessions(server)
    is_mariadb = server.dialect.is_mariadb
    committing = [session for session in sessions if session.state in _COMMITTING]
    stage = _commit_stage(server, committing, received) if committing else None
    slow = [(session, _verb(session)) for session in sessions if session.statement and session.seconds > 0]
    writers = [session for session, verb in slow if verb in _WRITING]
    are_busy = stage is not None or any(verb not in _ADMINISTERING for _, verb in slow)
    locks = (*_LOCKED, *_LOCKED_ON_MARIADB) if is_mariadb else _LOCKED
    return WaitingSessions(
        commit=stage,
        committing=tuple(session.id for session in committing),
        are_busy=are_busy,
        writers=len(writers),
        page_io=_page_io(server) if are_busy and reads_tables else (),
        lack_space=reads_tables and not is_mariadb and _cannot_grow(server),
        locked=any(session.state in locks for session in sessions),
        table_locked=any(_TABLE_LOCKED.match(session.state) for session in writers),
    )


def _verb(session: ServerSession) -> str:
    return statement_kind(session.statement, truncated=session.may_be_cut).verb


def _commit_stage(server: Queries, sessions: Sequence[ServerSession], received: ExecutedSet | None) -> Stage | None:
    """Tell the stage by GTIDs: a commit gets one just before it is written to the binlog, and is sent afterwards."""
    if server.dialect.is_mariadb:
        assigned = MariadbState.parse(read_variable(server, "gtid_binlog_pos") or "")
        if assigned.beyond(received) or any(session.state == _NO_SPACE for session in sessions):
            return Stage.IN_BINLOG
    else:
        owned = read_variable(server, "gtid_owned") or ""
        if parse_gtid_owned(owned).common(received):
            return Stage.AFTER_BINLOG
        # A session that has set gtid_next owns its GTID long before it commits.
        if not gtid_owners(owned).isdisjoint(session.id for session in sessions):
            return Stage.IN_BINLOG
    # The state remains for whatever a statement does after its commit, such as deleting a dropped table's files.
    return Stage.BEFORE_BINLOG if any(_verb(session) not in _ADMINISTERING for session in sessions) else None


def _page_io(server: Queries) -> tuple[IoQueue, ...]:
    with contextlib.suppress(QueryError, Refused):
        reading, read, writing, written = (int(value or 0) for value in server.query(_PAGE_IO)[0])
        return IoQueue(reading > 0, read), IoQueue(writing > 0, written)
    return ()


def read_transaction_age(server: Queries, sessions: Sequence[int]) -> int:
    """Return the seconds since the oldest transaction of these sessions began. The account needs PROCESS."""
    with contextlib.suppress(QueryError, Refused):
        return int(server.value(_TRANSACTION_AGE.format(", ".join(map(str, sessions)))) or 0)
    return 0


def _cannot_grow(server: Queries) -> bool:
    with contextlib.suppress(QueryError, Refused):
        return bool(server.query(_CANNOT_GROW))
    return False


def read_binlog_bytes(server: Queries) -> int | None:
    """Return the bytes written to the binlog, also by a commit that has not ended. None without performance_schema."""
    with contextlib.suppress(QueryError, Refused):
        return int(server.value(_BINLOG_BYTES) or 0) or None
    return None
