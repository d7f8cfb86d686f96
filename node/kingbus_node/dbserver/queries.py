"""The interface through which facts are read, so that one reader serves a node, a command and a dry run."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Mapping, Sequence

from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.errors import Disconnected

Row = tuple[str | None, ...]


class Queries(ABC):
    """A server that answers queries, with values as text. Methods raise QueryError, Refused or Disconnected."""

    dialect: Dialect

    @abstractmethod
    def query(self, sql: str) -> Sequence[Row]:
        """Return the rows of a query's result."""

    @abstractmethod
    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        """Return each row of a query's result as a mapping by column name."""

    def value(self, sql: str) -> str:
        """Return the first value of a query's result; '' for NULL, or if there is no row."""
        rows = self.query(sql)
        return (rows[0][0] or "") if rows and rows[0] else ""

    def required_value(self, sql: str) -> str:
        """Return `value` for a query that always has a row. Raises Disconnected if it has none."""
        rows = self.query(sql)
        if not rows or not rows[0]:
            raise Disconnected(f"expected a row in the answer to {sql!r}, found none")
        return rows[0][0] or ""
