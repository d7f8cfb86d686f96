"""Sending the queries of several readers together."""

import contextlib
from collections.abc import Mapping, Sequence

import pytest

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Disconnected, QueryError
from kingbus_node.dbserver.prefetch import prefetch
from kingbus_node.dbserver.queries import Answer, Queries, Row


class EchoServer(Queries):
    """Answers a query with its text and the number of the round trip. It refuses "wrong", and dies of "fatal"."""

    dialect = Dialect.of("8.4.2")
    takes_batches = True

    def __init__(self) -> None:
        self.trips: list[list[str]] = []

    def ask_batch(self, queries: Sequence[str]) -> list[Answer]:
        self.trips.append(list(queries))
        answers = []
        for sql in queries:
            if sql == "fatal":
                raise Disconnected("lost the connection")
            if sql == "wrong":
                return [*answers, Answer(error=QueryError(1064, "syntax error"))]
            answers.append(Answer(["text"], [(f"{sql}{len(self.trips)}",)]))
        return answers

    def query(self, sql: str) -> Sequence[Row]:
        return self.ask_batch([sql])[0].as_rows()

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        return self.ask_batch([sql])[0].as_table()


def read_dependent(server: Queries) -> str:
    return server.value(server.value("a") + "b")


def read_pair(server: Queries) -> list[str]:
    return server.required_values("c", "d")


def read_table(server: Queries) -> Sequence[Mapping[str, str | None]]:
    return server.table("e")


def read_wrong(server: Queries) -> str:
    return server.value("wrong")


def test_readers_share_round_trips_and_then_need_none() -> None:
    connection = EchoServer()
    server = prefetch(connection, read_dependent, read_pair, read_table)
    assert (read_dependent(server), read_pair(server), read_table(server)) == ("a1b2", ["c1", "d1"], [{"text": "e1"}])
    assert connection.trips == [["a", "c", "d", "e"], ["a1b"]]


def test_repeated_query_asks_the_server_again() -> None:
    server = prefetch(EchoServer(), read_pair)
    assert [read_pair(server), read_pair(server)] == [["c1", "d1"], ["c2", "d2"]]


def test_error_reaches_only_its_own_reader() -> None:
    connection = EchoServer()
    server = prefetch(connection, read_wrong, read_pair)
    assert read_pair(server) == ["c2", "d2"]
    with pytest.raises(QueryError):
        read_wrong(server)
    assert len(connection.trips) == 2


def test_reader_that_catches_every_error_is_prefetched() -> None:
    def read_carelessly(server: Queries) -> None:
        with contextlib.suppress(Exception):
            server.query("a")
        server.query("b")

    connection = EchoServer()
    prefetch(connection, read_carelessly)
    assert connection.trips == [["a"], ["b"]]


def test_lost_connection_is_raised_at_once() -> None:
    with pytest.raises(Disconnected):
        prefetch(EchoServer(), read_pair, lambda server: server.query("fatal"))


def test_server_that_takes_no_batches_gets_each_query_when_it_is_needed() -> None:
    connection = EchoServer()
    connection.takes_batches = False
    server = prefetch(connection, read_table, read_pair)
    assert connection.trips == []
    assert read_pair(server) == ["c1", "d2"]
