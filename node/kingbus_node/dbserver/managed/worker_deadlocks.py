"""Ends a deadlock between MariaDB's parallel workers and a client, which the server does not detect.

A worker has changed a table, keeps its metadata lock, and waits for an earlier transaction to commit. A client's
statement, such as OPTIMIZE TABLE, waits for that lock. The earlier transaction needs the table too, and queues behind
the statement. MySQL detects this, and retries the later transaction.

The cure is to interrupt the queued worker. All later transactions then roll back, the statement gets its lock, and a
restarted applier repeats them. DDL and changes to MyISAM or Aria tables would be applied twice. So if a worker may have
begun one of those, the client's statement is cancelled instead.
"""

import contextlib
import logging
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.sessions import ServerSession, name_statement, read_sessions
from kingbus_node.dbserver.managed.applier_blockers import ApplierWatch
from kingbus_node.dbserver.managed.base import START_TIMEOUT, ManagedServer
from kingbus_node.dbserver.managed.blockers import describe_sessions
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_ER_NO_SUCH_QUERY: Final = 1957
_QUEUED_QUERIES: Final = (
    "SELECT QUERY_ID FROM information_schema.PROCESSLIST WHERE STATE LIKE 'Waiting for % metadata lock'"
)
"""Unlike a session's ID, a query's cannot make KILL hit the next statement."""
_KILL_ROUNDS: Final = 250
_KILL_INTERVAL: Final = 0.02  # seconds
_FIRST_PAUSE: Final = 4.0
_LONGEST_PAUSE: Final = 60.0
"""Seconds between attempts that bring no progress, as when the statement really waits for another client."""


@dataclass(frozen=True, slots=True)
class _Progress:
    """A MariaDB replica's progress. Positions are sequence numbers by domain."""

    irreversible: int  # how many transactions with DDL or non-transactional changes the applier has ever begun
    is_applying: bool
    applied: Mapping[int, int]
    received: Mapping[int, int]


def _read_progress(server: Queries) -> _Progress | None:
    """Return the progress of the server's only channel, or None if it has not exactly one, or does not tell."""
    rows = server.table(server.dialect.show_channels)
    if len(rows) != 1 or "Slave_DDL_Groups" not in rows[0]:
        return None
    row = {name: value or "" for name, value in rows[0].items()}

    def position(column: str) -> dict[int, int]:
        gtids = map(MariadbGtid.parse, filter(None, row[column].split(",")))
        return {gtid.domain: gtid.sequence for gtid in gtids}

    return _Progress(
        irreversible=int(row["Slave_DDL_Groups"]) + int(row["Slave_Non_Transactional_Groups"]),
        is_applying=row["Slave_SQL_Running"] != "No",
        applied=position("Gtid_Slave_Pos"),
        received=position("Gtid_IO_Pos"),
    )


class _OpenTransactions:
    """Tells whether all the transactions that the workers have begun can be rolled back."""

    def __init__(self) -> None:
        self._irreversible = 0  # the last count
        self._open_until: Mapping[int, int] = {}  # the position by which those have all committed

    def are_reversible(self, server: Queries) -> bool:
        """Call this at each poll: the server counts a transaction when it begins, and does not say which it was."""
        progress = _read_progress(server)
        if progress is None:
            return False
        if not progress.is_applying:
            self._open_until = {}
        elif progress.irreversible != self._irreversible:
            # Each worker has one open transaction. As many again may have committed while the status was read.
            most_open = 2 * int(server.required_value("SELECT @@GLOBAL.slave_parallel_threads"))
            self._open_until = {
                domain: min(received, progress.applied.get(domain, received) + most_open)
                for domain, received in progress.received.items()
            }
        self._irreversible = progress.irreversible
        return all(progress.applied.get(domain, 0) >= last for domain, last in self._open_until.items())


class ApplierKeeper:
    """Follows a replica through the polls of one connection. Names what blocks its applier, and ends its deadlocks."""

    def __init__(self, endpoint: Address, server: ManagedServer) -> None:
        self._endpoint = endpoint
        self._server = server
        self._watch = ApplierWatch(server)
        self._open = _OpenTransactions()
        self._executed: ExecutedSet | None = None  # at the previous poll
        self._pause = _FIRST_PAUSE
        self._next_attempt = 0.0

    def check(self, status: PolledServer, *, is_lagging: bool, may_change: bool) -> str:
        """Act on a poll, and return the lock that the applier waits for, or ''. Raises Disconnected.

        `is_lagging`: the previous poll has shown that the server lacks some of the log's transactions.
        """
        has_moved = status.gtids.executed != self._executed
        self._executed = status.gtids.executed
        if status.upstream is None:
            return ""
        try:
            has_workers = status.dialect.is_mariadb and status.parallel.has_workers
            is_reversible = has_workers and self._open.are_reversible(self._server.queries)
            if has_moved or not is_lagging:
                self._watch.forget()
                self._pause = _FIRST_PAUSE
                self._next_attempt = 0.0
                return ""
            blockers = self._watch.blockers(status.gtids.executed)
            if has_workers and may_change and (clients := self._watch.deadlocked_clients()):
                self._end_deadlock(status.upstream.name, clients, is_reversible=is_reversible)
        except (QueryError, Refused) as error:  # the poll itself reports missing privileges
            logger.debug("cannot find or end what blocks the applier of %s: %s", self._endpoint, error)
            return ""
        return "" if blockers is None else str(blockers)

    def _end_deadlock(self, channel: str, clients: Sequence[ServerSession], *, is_reversible: bool) -> None:
        if runtime.monotonic() < self._next_attempt:
            return
        self._next_attempt = runtime.monotonic() + self._pause
        self._pause = min(2 * self._pause, _LONGEST_PAUSE)
        why = f"its workers and {describe_sessions(clients)} seem to wait for each other"
        # A restart would undo the STOP REPLICA that a client is waiting for.
        is_stopping = any(name_statement(one.statement) == "STOP" for one in read_sessions(self._server.queries))
        if is_reversible and not is_stopping:
            logger.warning("restarting the applier of %s: %s", self._endpoint, why)
            self._server.execute(None, _restart_sql(self._server.dialect, channel), timeout=START_TIMEOUT)
            return
        logger.warning("cancelling a statement on %s, whose applier cannot be restarted now: %s", self._endpoint, why)
        ids = ", ".join(str(client.id) for client in clients)
        for (query,) in self._server.queries.query(f"{_QUEUED_QUERIES} AND ID IN ({ids})"):
            with contextlib.suppress(QueryError):  # it has just ended
                self._server.execute(None, f"KILL QUERY ID {query}")


def _restart_sql(dialect: Dialect, channel: str) -> str:
    """Return the statement that interrupts the queued workers and restarts the applier, which clears their error.

    It is one statement, so the server finishes it even if this node dies. No poll of this connection can see the error,
    and take it for a failed transaction.
    """
    workers = f"{_QUEUED_QUERIES} AND COMMAND = 'Slave_worker'"
    is_running = "EXISTS (SELECT 1 FROM information_schema.PROCESSLIST WHERE COMMAND = 'Slave_SQL')"
    # A worker that has begun its transaction optimistically retries it after the first interruption.
    return f"""BEGIN NOT ATOMIC
        DECLARE stuck_at TEXT DEFAULT @@GLOBAL.gtid_slave_pos;
        DECLARE rounds INT DEFAULT 0;
        DECLARE CONTINUE HANDLER FOR {_ER_NO_SUCH_QUERY} BEGIN END;
        IF EXISTS ({workers}) THEN
            WHILE rounds < {_KILL_ROUNDS} AND BINARY stuck_at = @@GLOBAL.gtid_slave_pos AND {is_running} DO
                FOR worker IN ({workers}) DO KILL QUERY ID worker.QUERY_ID; END FOR;
                DO SLEEP({_KILL_INTERVAL});
                SET rounds = rounds + 1;
            END WHILE;
            {dialect.stop_replica(channel, "SQL_THREAD")};
            {dialect.start_replica(channel, "SQL_THREAD")};
        END IF;
    END"""
