"""Holds up a server's writes to one table, or to a few rows, for less than a second.

Both locks wait for every transaction that has changed the rows, also through a foreign key's cascade, and also one that
is prepared or awaits a semi-sync acknowledgement. Only one table is locked at a time: a deadlock between two locks and
an application's transaction would roll that transaction back.
"""

import contextlib
import threading
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.dialect import LONGEST_TIMEOUT, Dialect, quote_name
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.fingerprints.snapshot import neutralize_session

TIME_LIMIT_ERRORS: Final = (1969, 3024)
"""MariaDB's and MySQL's errors for a statement that has exceeded `time_limit`."""

_USABLE: Final = 0.5  # seconds from the request for a lock until its user should give up
_LONGEST: Final = 0.6  # and until its session is killed
_SETUP: Final = (
    # InnoDB locks the table only inside a transaction. Its lock is the one that a prepared XA transaction keeps.
    "SET SESSION autocommit = 0, innodb_table_locks = 1, lock_wait_timeout = 1, innodb_lock_wait_timeout = 1",
    "SET SESSION TRANSACTION ISOLATION LEVEL REPEATABLE READ",  # which also locks the gaps between rows
)


def time_limit(dialect: Dialect, seconds: float) -> str:
    """Return the statement that limits the duration of a session's queries. 0 lifts the limit."""
    return f"SET SESSION {dialect.time_limit_variable} = {seconds if dialect.is_mariadb else round(seconds * 1000)}"


def table_lock(database: str, table: str) -> str:
    """Return the statement that locks a table. It needs LOCK TABLES.

    New writers overtake this request, so it delays nobody while it waits. But it is never granted while the
    transactions on the table keep overlapping.
    """
    return f"LOCK TABLES {quote_name(database)}.{quote_name(table)} READ"


def row_lock(selection: str) -> str:
    """Return the statement that locks the rows of a FROM clause in InnoDB. It waits its turn among their writers."""
    return f"SELECT COUNT(*) FROM {selection} LOCK IN SHARE MODE"


@dataclass(frozen=True, slots=True)
class Hold:
    """A granted lock. Only `session` is sure to read a table outside InnoDB without queueing behind a writer."""

    session: ServerConnection
    deadline: float  # in time.monotonic(); the lock ends soon afterwards

    def is_intact(self) -> bool:
        """Return whether the lock has been held all the time until now."""
        try:
            self.session.query("DO 0")
        except ServerError:
            return False
        return True


class WriteHolder:
    """Takes one lock at a time. `connect` must always lead to the same server. Call `close` once.

    A lock ends in time whatever this process does. If it is busy, a timer kills the lock's session. If it is stopped,
    or cut off, the server closes that session after an idle second.
    """

    def __init__(self, connect: Callable[[], ServerConnection]) -> None:
        self._connect = connect
        self._session: ServerConnection | None = None
        self._session_id = 0
        self._killer: ServerConnection | None = None

    @contextlib.contextmanager
    def hold(self, lock: str) -> Iterator[Hold | None]:
        """Run a `table_lock` or a `row_lock`. Yield None if it was not granted in time. Raises ServerError."""
        session, killer = self._prepare()
        timer = threading.Timer(_LONGEST, _kill, [killer, self._session_id])
        hold: Hold | None = Hold(session, time.monotonic() + _USABLE)
        timer.start()
        try:
            try:
                session.run(["SET SESSION wait_timeout = 1", lock])
            except ServerError:
                hold = None
            yield hold
        finally:
            timer.cancel()
            timer.join()
            self._release(session)

    def close(self) -> None:
        for connection in (self._session, self._killer):
            if connection is not None:
                connection.close()

    def _prepare(self) -> tuple[ServerConnection, ServerConnection]:
        if self._killer is None:
            self._killer = self._connect()
            neutralize_session(self._killer)
        self._killer.query("DO 0")  # no lock is taken that it could not end
        if self._session is None:
            self._session = self._connect()
            neutralize_session(self._session)
            self._session.enable_multi_statements()
            self._session.run([*_SETUP, time_limit(self._session.dialect, _USABLE)])
            self._session_id = int(self._session.value("SELECT CONNECTION_ID()"))
        return self._session, self._killer

    def _release(self, session: ServerConnection) -> None:
        try:
            session.run(["ROLLBACK", "UNLOCK TABLES", f"SET SESSION wait_timeout = {LONGEST_TIMEOUT}"])
        except ServerError:  # it was killed
            session.close()
            self._session = None


def _kill(killer: ServerConnection, session_id: int) -> None:
    with contextlib.suppress(ServerError):  # then the session's own timeouts apply
        killer.query(f"KILL {session_id}")
