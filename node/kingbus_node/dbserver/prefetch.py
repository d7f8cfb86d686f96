"""Lets the queries of several readers share their round trips, which decide how long a failover between sites takes.

A reader is a function that learns a fact from a server. `prefetch` tries each reader out to see which queries it starts
with, sends those of all readers as one batch, and repeats that with the answers until no reader asks for more. The
caller then calls the readers as usual, on the server that `prefetch` returns. So each fact keeps its SQL and its
errors in one place, and a query that is not prefetched only costs its own round trip.
"""

import contextlib
from collections.abc import Callable, Mapping, Sequence

from kingbus_node.dbserver.queries import Answer, Queries, Row

Reader = Callable[[Queries], object]


def prefetch(server: Queries, *readers: Reader) -> Queries:
    """Return a view of `server` that gives the first of each of the readers' queries its answer from now.

    A reader is called several times, so it must do nothing but send queries. The readers' first queries are run in the
    given order, then their second ones, and so on. An error ends a batch, so a reader that expects one goes last.
    Raises Disconnected. Any other error is left to the caller's own call of the reader.
    """
    answers: dict[str, Answer] = {}
    while server.takes_batches and (batch := _next_queries(server, readers, answers)):
        answers.update(zip(batch, server.ask_batch(batch), strict=False))
    return _Prefetched(server, answers) if answers else server


def _next_queries(server: Queries, readers: Sequence[Reader], answers: Mapping[str, Answer]) -> list[str]:
    trial = _Trial(server, answers)
    for reader in readers:
        with contextlib.suppress(_NotAnswered, Exception):
            reader(trial)
    return list(dict.fromkeys(trial.wanted))


class _NotAnswered(BaseException):
    """Ends the trial of a reader. It is no `Exception`, so that no reader catches it."""


class _Trial(Queries):
    """Gives the answers that are known, and notes the queries that have none."""

    def __init__(self, server: Queries, answers: Mapping[str, Answer]) -> None:
        self.dialect = server.dialect
        self.wanted: list[str] = []
        self._answers = answers

    def query(self, sql: str) -> Sequence[Row]:
        return self.query_all(sql)[0]

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        self.query_all(sql)
        return self._answers[sql].as_table()

    def query_all(self, *queries: str) -> list[Sequence[Row]]:
        results = []
        for sql in queries:
            if sql not in self._answers:
                self.wanted += (other for other in queries if other not in self._answers)
                raise _NotAnswered
            results.append(self._answers[sql].as_rows())
        return results


class _Prefetched(Queries):
    """Gives each answer once. A query that is repeated asks the server, because it looks for a change."""

    def __init__(self, server: Queries, answers: dict[str, Answer]) -> None:
        self.dialect = server.dialect
        self._server = server
        self._answers = answers

    def query(self, sql: str) -> Sequence[Row]:
        return self._answers.pop(sql).as_rows() if sql in self._answers else self._server.query(sql)

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        return self._answers.pop(sql).as_table() if sql in self._answers else self._server.table(sql)

    def query_all(self, *queries: str) -> list[Sequence[Row]]:
        if self._answers.keys().isdisjoint(queries):
            return self._server.query_all(*queries)
        return [self.query(sql) for sql in queries]
