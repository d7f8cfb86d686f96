"""The response to a statement, in a form that can be compared between a server and a node."""

from contextlib import closing
from dataclasses import dataclass

import pymysql

from kingbus_node.demo.servers.instance import connect


@dataclass(frozen=True, slots=True)
class SqlResponse:
    """A response. Each column is (name, type, nullable), and `error` has the error number and message."""

    columns: list[tuple[str, int, bool]]
    rows: list[tuple[object, ...]]
    error: str = ""


def run_statements(port: int, user: str, password: str, statements: str) -> SqlResponse:
    response = SqlResponse([], [])
    with closing(connect(port, user=user, password=password)) as connection, connection.cursor() as cursor:
        for statement in statements.split("; "):
            try:
                cursor.execute(statement)
                rows = list(cursor.fetchall())
            except pymysql.MySQLError as error:
                response = SqlResponse([], [], str(error))
            else:
                columns = [(str(column[0]), int(column[1]), bool(column[6])) for column in cursor.description or ()]
                response = SqlResponse(columns, rows)
    return response
