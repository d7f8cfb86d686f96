"""The interface through which facts are read, so that one reader serves a node, a command and a dry run."""

import itertools
from abc import ABC, abstractmethod
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Disconnected, ServerError

Row = tuple[str | None, ...]

_PAGE_ROWS: Final = 2000


@dataclass(frozen=True, slots=True)
class Answer:
    """A server's answer to one query of a batch. Its methods raise `error`, if the query has failed."""

    names: Sequence[str] = ()
    rows: Sequence[Row] = ()
    error: ServerError | None = None

    def as_rows(self) -> Sequence[Row]:
        if self.error is not None:
            raise self.error
        return self.rows

    def as_table(self) -> Sequence[Mapping[str, str | None]]:
        # In SHOW SLAVE HOSTS, MySQL 5.7 leaves out the last value for a replica that has no UUID.
        return [dict(itertools.zip_longest(self.names, row)) for row in self.as_rows()]


class Queries(ABC):
    """A server that answers queries, with values as text. Methods raise QueryError, Refused or Disconnected."""

    dialect: Dialect
    takes_batches = False
    """Whether several queries can be sent in one round trip, with `ask_batch`."""

    @abstractmethod
    def query(self, sql: str) -> Sequence[Row]:
        """Return the rows of a query's result."""

    @abstractmethod
    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        """Return each row of a query's result as a mapping by column name."""

    def ask_batch(self, queries: Sequence[str]) -> list[Answer]:
        """Run queries in order, and return their answers up to the first that is an error. Needs `takes_batches`."""
        raise NotImplementedError

    def query_all(self, *queries: str) -> list[Sequence[Row]]:
        """Run queries in order, in one round trip if possible, and return the rows of each."""
        if self.takes_batches:
            return [answer.as_rows() for answer in self.ask_batch(queries)]
        return [self.query(sql) for sql in queries]

    def value(self, sql: str) -> str:
        """Return the first value of a query's result; '' for NULL, or if there is no row."""
        rows = self.query(sql)
        return (rows[0][0] or "") if rows and rows[0] else ""

    def required_value(self, sql: str) -> str:
        """Return `value` for a query that always has a row. Raises Disconnected if it has none."""
        return only_value(self.query(sql), sql)

    def required_values(self, *queries: str) -> list[str]:
        """Return the `required_value` of each query, read as by `query_all`."""
        return list(map(only_value, self.query_all(*queries), queries, strict=True))


def only_value(rows: Sequence[Row], question: str) -> str:
    """Return the first value of a result; '' for NULL. Raises Disconnected about `question` if there is no row."""
    if not rows or not rows[0]:
        raise Disconnected(f"expected a row in the answer to {question!r}, found none")
    return rows[0][0] or ""


def read_pages(server: Queries, select: str) -> Iterator[Mapping[str, str | None]]:
    """Yield the rows of a query on a system table, which together may exceed the size limit of one reply."""
    for offset in itertools.count(0, _PAGE_ROWS):
        rows = server.table(f"{select} LIMIT {offset}, {_PAGE_ROWS}")
        yield from rows
        if len(rows) < _PAGE_ROWS:
            return
