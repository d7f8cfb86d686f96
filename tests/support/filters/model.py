"""The tests' own model of a table filter, which shares no code with the node, and random filters."""

from dataclasses import dataclass
from fnmatch import fnmatchcase
from random import Random
from typing import NamedTuple


def quoted(name: str) -> str:
    return "`" + name.replace("`", "``") + "`"


class Table(NamedTuple):
    """The name of a table. In a filter, either part may contain `*`."""

    database: str
    name: str

    def __str__(self) -> str:
        return f"{quoted(self.database)}.{quoted(self.name)}"


DATABASES = ("shop", "shop2", "a.b`c")
INNODB = tuple(
    Table(database, name)
    for database in DATABASES
    for name in ("order_items", "orderXitems", "card_numbers", "Cards", "x.y`z")
)
"""Names that a matcher confuses if it takes `_` for a wildcard, ignores case, matches prefixes or splits at dots."""
MYISAM = tuple(Table(database, f"{stem}_myisam") for database in DATABASES for stem in ("order", "card"))


def scratch_tables(number: int) -> list[Table]:
    """Return names for a new table. Whether a random filter allows one does not depend on `number`."""
    return [Table(database, f"{stem}_{number}") for database in DATABASES for stem in ("order", "card")]


@dataclass(frozen=True, slots=True)
class Filter:
    include: tuple[Table, ...] = ()
    exclude: tuple[Table, ...] = ()

    def allows(self, table: Table) -> bool:
        return (not self.include or _matches(self.include, table)) and not _matches(self.exclude, table)

    def setting(self) -> dict[str, list[str]]:
        """Return the value of `tables` in the users file."""
        lists = {"include": self.include, "exclude": self.exclude}
        return {key: [".".join(map(_written, one)) for one in patterns] for key, patterns in lists.items() if patterns}


def _matches(patterns: tuple[Table, ...], table: Table) -> bool:
    return any(fnmatchcase(table.database, one.database) and fnmatchcase(table.name, one.name) for one in patterns)


def _written(part: str) -> str:
    return quoted(part) if "." in part or "`" in part else part


LEFTOVERS = (Table("*", "*_old"), Table("*", "*é"))
"""Patterns to exclude: what an online schema change leaves behind, and names that depend on the character set."""


def random_filter(random: Random) -> Filter:
    """Return a filter that allows some tables of each kind, and hides some."""

    def patterns(count: int) -> tuple[Table, ...]:
        databases = (*DATABASES, "*", "sho*")
        names = ("*", "*", "order*", "order_*", "card*", "*items", "c*d_*", *(table.name for table in INNODB[:5]))
        return tuple(Table(random.choice(databases), random.choice(names)) for _ in range(count))

    while True:
        found = Filter(patterns(random.randint(0, 4)), patterns(random.randint(0, 3)) + LEFTOVERS)
        kinds = (INNODB, MYISAM, scratch_tables(0))
        if all(2 <= sum(map(found.allows, tables)) <= len(tables) - 2 for tables in kinds):
            return found
