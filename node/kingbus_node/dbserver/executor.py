"""Sends changes to a server, or records them for a dry run. Queries are sent in both cases.

A job has one list of steps, and does not ask which kind of run it is in. Whatever depends on the changes having been
made, such as a wait or a check of the result, goes through `Executor.after_changes`. A change that is not a statement,
such as writing a file, goes through `Executor.perform`.
"""

from abc import abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import overload

from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.queries import Answer, Queries, Row


class Executor(Queries):
    """A server that can be queried and changed. Methods raise QueryError, Refused or Disconnected."""

    def __init__(self, server: Queries) -> None:
        self._server = server
        self.dialect = server.dialect

    def query(self, sql: str) -> Sequence[Row]:
        return self._server.query(sql)

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        return self._server.table(sql)

    @abstractmethod
    def run(self, *statements: str, timeout: float | None = None) -> None:
        """Run the statements as one batch, which the server finishes even if this process is killed. `timeout`: the
        seconds to wait for each, in place of the connection's own limit.
        """

    @abstractmethod
    def secret(self, value: str, name: str = "password") -> str:
        """Return a password or its hash for use in a statement; in a dry run, a placeholder."""

    @abstractmethod
    def perform[T](self, action: Callable[[], T], preview: Callable[[], T]) -> T:
        """Make a change by other means than `run`. A dry run calls `preview` instead, which shows the change."""

    @overload
    def after_changes[T](self, action: Callable[[], T]) -> T | None: ...

    @overload
    def after_changes[T](self, action: Callable[[], T], assumed: T) -> T: ...

    def after_changes[T](self, action: Callable[[], T], assumed: T | None = None) -> T | None:
        """Return the result of an action that needs the changes so far. A dry run skips it, and returns `assumed`."""
        return self.perform(action, lambda: assumed)

    def close(self) -> None:
        if isinstance(self._server, ServerConnection):
            self._server.close()


class RealExecutor(Executor):
    """Sends the changes. The connection must allow multiple statements."""

    def __init__(self, connection: ServerConnection) -> None:
        super().__init__(connection)
        self._connection = connection
        self.takes_batches = connection.takes_batches

    def ask_batch(self, queries: Sequence[str]) -> list[Answer]:
        return self._connection.ask_batch(queries)

    def run(self, *statements: str, timeout: float | None = None) -> None:
        if not statements:
            return
        usual = self._connection.timeout
        self._connection.set_timeout(timeout or usual)
        try:
            self._connection.run(statements)
        finally:
            self._connection.set_timeout(usual)

    def secret(self, value: str, name: str = "password") -> str:  # noqa: ARG002
        return value

    def perform[T](self, action: Callable[[], T], preview: Callable[[], T]) -> T:  # noqa: ARG002
        return action()


class RecordingExecutor(Executor):
    """Passes each batch of changes to `record` instead of sending it."""

    def __init__(self, server: Queries, record: Callable[[Sequence[str]], object]) -> None:
        super().__init__(server)
        self._record = record

    def run(self, *statements: str, timeout: float | None = None) -> None:  # noqa: ARG002
        if statements:
            self._record(statements)

    def secret(self, value: str, name: str = "password") -> str:  # noqa: ARG002
        return f"<{name}>"

    def perform[T](self, action: Callable[[], T], preview: Callable[[], T]) -> T:  # noqa: ARG002
        return preview()
