"""The sessions that run a comparison's long statements on the spare server."""

import uuid
from collections.abc import Iterable, Mapping, Sequence
from concurrent.futures import wait
from contextlib import suppress
from functools import partial
from typing import Final

from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.row_events import log_whole_rows
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.jobs.recovery.inversion.forms import EXACT_SESSION
from kingbus_node.jobs.recovery.undo.spare.record import SCHEMA
from kingbus_node.util.threads import in_thread

CONNECTIONS: Final = 4

_LOCKS: Final = [f"kingbus_undo_comparison_{number}" for number in range(CONNECTIONS)]
_TIMEOUT: Final = 7 * 86_400  # seconds; the command's other session notices a lost server
_TICK: Final = 0.2  # seconds


def end_comparison(spare: DbaSession) -> None:
    """End the connections of a `ComparisonSessions`, whose statements outlive a command that is killed."""
    for lock in _LOCKS:
        # The connection may have ended by itself meanwhile.
        with suppress(ServerError):
            if holder := spare.value(f"SELECT IS_USED_LOCK('{lock}')"):
                spare.run(f"KILL {holder}")


class ComparisonSessions:
    """Further sessions on the spare, which the user can interrupt. Methods raise ServerError and OperationError.

    Open it while the server has the settings of a replay, and call `close` once.
    """

    def __init__(self, spare: DbaSession) -> None:
        self._spare = spare
        self._sessions = list[DbaSession]()
        self.session = self._connect()
        self.session.run(f"CREATE DATABASE {SCHEMA}")

    def _connect(self) -> DbaSession:
        """Open a further session, which logs nothing and has no time limits.

        It holds a named lock, by which `end_comparison` finds it.
        """
        spare = self._spare
        lock = _LOCKS[len(self._sessions)]
        session = DbaSession(spare.login, spare.address, job=spare.job)
        self._sessions.append(session)
        # The result is a needed setting, such as binlog_format = ROW, that the account may not make.
        if denied := log_whole_rows(session):
            raise OperationError(f"{spare.login.user} may not set {denied} on {spare.address}", Reason.PRIVILEGES)
        session.connection.set_timeout(_TIMEOUT)
        if session.dialect.is_mariadb:
            # A MariaDB table can have rows that violate its CHECK constraints, and the work tables must take those too.
            unlimited = "max_statement_time = 0, check_constraint_checks = 0"
        else:
            unlimited = "max_execution_time = 0"
        session.run(
            f"SET SESSION sql_log_bin = 0, sql_big_selects = 1, wait_timeout = {_TIMEOUT}",
            f"SET SESSION {unlimited}",
            "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED",  # a copy then locks no rows
            EXACT_SESSION,
            f"DO GET_LOCK('{lock}', 0)",
        )
        return session

    def close(self) -> None:
        for session in self._sessions:
            session.close()

    def run(self, statement: str) -> str:
        """Run a statement in `session`, and return its first value."""
        return self.run_all([statement])[0]

    def run_all(self, statements: Sequence[str]) -> list[str]:
        """Run up to `CONNECTIONS` statements at once, and return the first value of each. Ctrl-C kills them."""
        while len(self._sessions) < len(statements):
            self._connect()
        work = zip(self._sessions, statements, strict=False)
        futures = [in_thread("kingbus-compare", partial(session.value, statement)) for session, statement in work]
        try:
            while wait(futures, _TICK).not_done:
                self._spare.tick()
        except BaseException:
            # The user has interrupted the command, or the server is lost. Stop the statements and their threads.
            end_comparison(self._spare)
            for session in self._sessions:
                session.connection.interrupt()
            wait(futures)
            raise
        return [future.result() for future in futures]

    def count(self, tables: Iterable[str]) -> int:
        """Return the number of rows in all the tables together. Each name may be followed by a WHERE clause."""
        return sum(map(int, self.run_all([f"SELECT COUNT(*) FROM {table}" for table in tables])))

    def store(self, selects: Mapping[str, str]) -> int:
        """Keep the rows of each query in a new table without indexes, and return their number."""
        try:  # MyISAM writes each row only once
            self.run_all([f"CREATE TABLE {table} ENGINE = MyISAM {select}" for table, select in selects.items()])
        except QueryError:  # the server has disabled MyISAM, or that does not support a column's type
            self.drop(selects)
            self.run_all([f"CREATE TABLE {table} ENGINE = InnoDB {select}" for table, select in selects.items()])
        return self.count(selects)

    def drop(self, tables: Iterable[str]) -> None:
        self.run(f"DROP TABLE IF EXISTS {', '.join(tables)}")

    def log(self, statement: str, server_id: int) -> None:
        """Run a statement with the binlog on, under a GTID that is not the spare server's own.

        Its own GTIDs mark a user's writes, which no later load may delete. On MariaDB, this uses a server_id that is
        already in the spare's position, or if that is empty, the `server_id` of a source.
        """
        session = self.session
        if session.dialect.is_mariadb:  # a MariaDB GTID names its writer by server_id, and a MySQL GTID by a UUID
            name = f"server_id = {min(read_position(session).writers(), default=server_id)}"
            reset = []
        else:
            name = f"gtid_next = '{uuid.uuid4()}:1'"
            reset = ["SET SESSION gtid_next = AUTOMATIC"]
        session.run("SET SESSION sql_log_bin = 1", f"SET SESSION {name}")
        self.run(statement)
        session.run(*reset, "SET SESSION sql_log_bin = 0")
