"""A client of the SQL layer that needs no socket."""

import pytest
from unit.serve.fakes import FakeNeighbours, FakeView

from kingbus_node.serve.connection_info import ConnectionInfo
from kingbus_node.serve.sql.executor import SqlSession
from kingbus_node.wire.errors import MySQLError
from kingbus_node.wire.resultset import Ok, ResultSet


class Connection:
    """An SQL session that returns decoded results."""

    def __init__(self, *, mariadb: bool = False) -> None:
        self.info = ConnectionInfo(42, host="127.0.0.1", port=5, user="repl")
        self.neighbours = FakeNeighbours()
        self.view = FakeView.of_mariadb() if mariadb else FakeView()
        self.sql = SqlSession(self.info, self.view, self.neighbours)

    def ok(self, statement: str) -> None:
        assert isinstance(self.sql.execute(statement.encode()), Ok), statement

    def result(self, statement: str) -> ResultSet:
        response = self.sql.execute(statement.encode())
        assert isinstance(response, ResultSet), statement
        return ResultSet(response.columns, [tuple(row) for row in response.rows])

    def rows(self, statement: str) -> list[tuple[str | None, ...]]:
        return [
            tuple(None if value is None else value.decode() for value in row) for row in self.result(statement).rows
        ]

    def pairs(self, statement: str) -> dict[str | None, str | None]:
        return {row[0]: row[1] for row in self.rows(statement)}

    def row(self, statement: str) -> tuple[str | None, ...]:
        (row,) = self.rows(statement)
        return row

    def names(self, statement: str) -> list[str]:
        return [column.name.decode() for column in self.result(statement).columns]

    def types(self, statement: str) -> list[int]:
        return [column.type for column in self.result(statement).columns]

    def error(self, statement: str) -> MySQLError:
        with pytest.raises(MySQLError) as caught:
            self.sql.execute(statement.encode())
        return caught.value
