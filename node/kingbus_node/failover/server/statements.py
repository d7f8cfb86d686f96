"""The targets of a managed server's SQL."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Protocol


class Statements(Protocol):
    """A target for SQL statements: a `SourceConnection`, or a `Script` for a dry run."""

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]: ...

    def run(self, statements: Sequence[str]) -> None: ...


class Script:
    """A stand-in for a connection in a dry run: it records the statements instead of sending them."""

    def __init__(self) -> None:
        self.lines: list[str] = []

    def table(self, sql: str) -> Sequence[Mapping[str, str | None]]:
        del sql
        return ()

    def run(self, statements: Sequence[str]) -> None:
        self.lines += statements
