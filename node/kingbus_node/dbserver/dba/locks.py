"""Named locks, and their substitute on servers that forbid them, such as Percona XtraDB Cluster in strict mode."""

import contextlib
import random
import threading
from collections.abc import Callable
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.client.connection import QUERY_TIMEOUT, ServerConnection
from kingbus_node.dbserver.dialect import LONGEST_TIMEOUT, quote
from kingbus_node.dbserver.errors import Disconnected, QueryError, ServerError
from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.waiting import wait_until

_FORBIDDEN: Final = (ER.NOT_SUPPORTED_YET, ER.UNKNOWN_ERROR)  # by some Galera releases, and by PXC
_POLL_INTERVAL: Final = 0.1


def get_lock(server: Queries, name: str, seconds: int) -> bool | None:
    """Return whether the session got a named lock within `seconds`; None if the server forbids named locks."""
    try:
        return server.value(f"SELECT GET_LOCK({quote(name)}, {seconds})") == "1"
    except QueryError as error:
        if error.code not in _FORBIDDEN:
            raise
        return None


class StatementLock:
    """A lock that is held by running a statement with its name, on a connection of its own.

    A command first starts that statement, and then looks for others in the process list, so of two commands at least
    one sees the other. The statement ends when its client does. `server` needs PROCESS. Methods raise ServerError.
    """

    def __init__(self, server: Queries, connect: Callable[[], ServerConnection], name: str) -> None:
        self._server = server
        self._connect = connect
        self.prefix = f"/* {name} */ "
        """A statement that begins with this holds the lock while it runs."""
        self._own: int | None = None

    def holders(self) -> list[int]:
        return [session.id for session in read_sessions(self._server) if session.statement.startswith(self.prefix)]

    def is_held(self) -> bool:
        return self._own in self.holders()

    def acquire(self, seconds: float, sleep: Callable[[float], None]) -> bool:
        """Return whether the lock was taken within `seconds`."""

        def attempt() -> bool:
            if self.holders():
                return False
            self._start(sleep)
            if self.holders() == [self._own]:
                return True
            self.release()
            sleep(random.random())  # the other command may have given way too
            return False

        return self.is_held() or bool(wait_until(attempt, seconds, _POLL_INTERVAL, sleep))

    def release(self) -> None:
        with contextlib.suppress(ServerError):  # then it ends with this process
            if self.is_held():
                self._server.query(f"KILL {self._own}")
        self._own = None

    def _start(self, sleep: Callable[[float], None]) -> None:
        with contextlib.ExitStack() as stack:
            connection = stack.enter_context(contextlib.closing(self._connect()))
            connection.query(f"SET SESSION {connection.dialect.time_limit_variable} = 0")
            self._own = int(connection.required_value("SELECT CONNECTION_ID() LIMIT 1"))
            connection.set_timeout(LONGEST_TIMEOUT)
            stack.pop_all()
        threading.Thread(target=self._hold, args=(connection,), name="lock", daemon=True).start()
        if not wait_until(self.is_held, QUERY_TIMEOUT, _POLL_INTERVAL, sleep):
            raise Disconnected(
                f"two connections to {connection.endpoint} do not see each other, so that address may be a load "
                "balancer for several servers. Give the address of a single server"
            )

    def _hold(self, connection: ServerConnection) -> None:
        with contextlib.suppress(ServerError), contextlib.closing(connection):  # `is_held` tells
            connection.query(f"{self.prefix}DO SLEEP({LONGEST_TIMEOUT})")
