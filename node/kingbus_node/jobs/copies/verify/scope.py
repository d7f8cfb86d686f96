"""Chooses the objects to compare: by name, by the user's patterns, and by a replica's filters."""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.fingerprints.model import Kind, ObjectName

TableTest = Callable[[TableName], bool]

_WILDCARDS: Final = {"%": ".*", "_": "."}


@dataclass(frozen=True, slots=True)
class Scope:
    """Every object, or if there are `tests`, only the tables that pass them all."""

    tests: tuple[TableTest, ...] = ()

    @classmethod
    def of_tables(cls, names: Iterable[TableName] | None) -> Scope:
        """Return the scope of these tables; for None, that of all tables."""
        if names is None:
            return cls((lambda _: True,))  # unlike no test at all, this leaves out the objects that are no tables
        return cls((frozenset(names).__contains__,))

    @property
    def is_everything(self) -> bool:
        return not self.tests

    def narrowed(self, test: TableTest) -> Scope:
        return Scope((*self.tests, test))

    def __contains__(self, name: ObjectName) -> bool:
        table = TableName(name.database, name.name)
        return self.is_everything or (name.kind is Kind.TABLE and all(test(table) for test in self.tests))


def replicated_by(filters: Mapping[str, str], *, ignore_case: bool) -> TableTest:
    """Return the test whether a channel with these `ChannelStatus.filters` applies a table's row changes under the
    table's own name. It follows "How Servers Evaluate Replication Filtering Rules" in MySQL's manual.
    """

    def fold(text: str) -> str:
        return text.lower() if ignore_case else text

    def listed(kind: str) -> list[str]:
        return fold(filters[kind]).split(",") if kind in filters else []

    do_databases = listed("Do_DB")
    ignored_databases = listed("Ignore_DB")
    rewritten = {name.strip("() ") for rule in listed("Rewrite_DB") for name in rule.split("->")}
    rules = [
        *((re.compile(re.escape(name)), True) for name in listed("Do_Table")),
        *((re.compile(re.escape(name)), False) for name in listed("Ignore_Table")),
        *((_like(pattern), True) for pattern in listed("Wild_Do_Table")),
        *((_like(pattern), False) for pattern in listed("Wild_Ignore_Table")),
    ]
    # A table that no rule matches is applied only if there is no Do rule.
    by_default = not any(is_applied for _, is_applied in rules)

    def test(name: TableName) -> bool:
        database = fold(name.database or "")
        both = fold(f"{name.database}.{name.table}")
        # A Rewrite_DB rule names this database, so its tables do not correspond by name on the two servers.
        if database in rewritten:
            return False
        if do_databases and database not in do_databases:
            return False
        # MySQL ignores Ignore_DB if there is a Do_DB.
        if not do_databases and database in ignored_databases:
            return False
        return next((is_applied for pattern, is_applied in rules if pattern.fullmatch(both)), by_default)

    return test


def _like(pattern: str) -> re.Pattern[str]:
    """Translate a pattern of SQL's LIKE into a regular expression."""
    parts = re.findall(r"\\.|.", pattern, re.DOTALL)
    return re.compile("".join(_WILDCARDS.get(part) or re.escape(part[-1]) for part in parts), re.DOTALL)
