"""The names of a server's objects, their fingerprints, and the result of a comparison."""

import hashlib
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from typing import Final, NamedTuple, Self

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dialect import Dialect, quote
from kingbus_node.dbserver.gaps import Gap
from kingbus_node.util.listing import list_some


class Kind(StrEnum):
    """The kinds of object. The values are stored."""

    DATABASE = "database"
    TABLE = "table"  # also a sequence
    VIEW = "view"
    PROCEDURE = "procedure"
    FUNCTION = "function"
    PACKAGE = "package"
    PACKAGE_BODY = "package body"
    TRIGGER = "trigger"
    EVENT = "event"
    ACCOUNT = "account"  # also a role


class Part(StrEnum):
    """The parts of a definition, each of which has a digest. The values are stored."""

    COLUMNS = "columns"
    DEFAULTS = "defaults"
    INDEXES = "indexes"
    FOREIGN_KEYS = "foreign keys"
    ENGINE = "engine"
    OPTIONS = "options"
    DEFINER = "definer"
    PARAMETERS = "parameters"
    RESULT = "result"
    BODY = "body"
    SCHEDULE = "schedule"
    LOGIN = "login"
    ROLES = "roles"
    COLLATIONS = "collations"
    EXPRESSIONS = "expressions"
    CHECKS = "checks"
    PARTITIONING = "partitioning"
    QUERY = "query"
    SETTINGS = "settings"
    PRIVILEGES = "privileges"
    ALGORITHM = "algorithm"
    PARSED = "parsed"  # all of a view, read in a second way: if this is equal, the other parts do not count


SPELLED_BY_SERIES: Final = frozenset(
    {Part.EXPRESSIONS, Part.CHECKS, Part.PARTITIONING, Part.QUERY, Part.SETTINGS, Part.PRIVILEGES}
)
"""The parts that the same statements can leave different on two release series, such as 8.0 and 8.4."""


@dataclass(frozen=True, slots=True, order=True)
class ObjectName:
    """An object of a server. A database has no `name`, and an account no `database`."""

    kind: Kind
    database: str
    name: str = ""
    table: str = ""  # of a trigger
    host: str = ""  # of an account

    @classmethod
    def of_table(cls, database: str, table: str) -> Self:
        return cls(Kind.TABLE, database, table)

    @classmethod
    def of_account(cls, user: str, host: str) -> Self:
        return cls(Kind.ACCOUNT, "", user, host=host)

    def __str__(self) -> str:
        if self.kind is Kind.ACCOUNT:
            return f"{quote(self.name)}@{quote(self.host)}"
        return self.database if self.kind is Kind.DATABASE else str(TableName(self.database, self.name))

    @property
    def label(self) -> str:
        """The kind and the name, such as ``table shop.orders``."""
        return f"{self.kind} {self}"


Scope = Callable[[ObjectName], bool]
"""Returns whether an object is to be read and compared."""


def everything(_name: ObjectName) -> bool:
    return True


Bound = tuple[str, ...]
"""The values of a key's columns, as `keys.KeyColumn.selected` gives them."""


class KeyRange(NamedTuple):
    """The rows after one bound, up to and including another, in the order of the key. None is the table's edge."""

    after: Bound | None = None
    last: Bound | None = None


WHOLE_TABLE: Final = KeyRange()


class RowSum(NamedTuple):
    """The number of some rows, and the sum of their checksums. Both add up over chunks."""

    rows: int
    checksum: int

    @classmethod
    def total(cls, sums: Sequence[RowSum]) -> RowSum:
        return cls(sum(one.rows for one in sums), sum(one.checksum for one in sums))


class Chunk(NamedTuple):
    range: KeyRange
    sum: RowSum


def digest(value: object) -> str:
    """Return 64 bits of a hash of strings, numbers and None, which may be nested in lists."""
    return hashlib.sha256(json.dumps(value).encode()).hexdigest()[:16]


def digests(parts: Mapping[Part, object]) -> dict[Part, str]:
    """Return the digest of each part that is not empty."""
    return {part: digest(value) for part, value in parts.items() if value}


@dataclass(frozen=True, slots=True)
class Fingerprint:
    """An object's definition and, for a table that has rows of its own, their sums."""

    definition: Mapping[Part, str]
    chunks: tuple[Chunk, ...] = ()  # they cover the table without gaps
    key: str = ""  # the digest of the key that bounds the chunks

    @property
    def total(self) -> RowSum:
        return RowSum.total([chunk.sum for chunk in self.chunks])


@dataclass(frozen=True, slots=True)
class Fingerprints:
    """The objects of one snapshot, on a server of this `dialect`."""

    dialect: Dialect
    objects: Mapping[ObjectName, Fingerprint]
    gaps: tuple[Gap, ...] = ()

    def row_counts(self) -> dict[tuple[str, str], int]:
        """Return the number of rows, with their history, by database and name of each table whose rows count."""
        return {(name.database, name.name): one.total.rows for name, one in self.objects.items() if one.chunks}

    def within(self, scope: Scope) -> Fingerprints:
        def affects(gap: Gap) -> bool:
            kind = Kind.TABLE if gap.table else Kind.DATABASE
            return not gap.database or scope(ObjectName(kind, gap.database, gap.table))

        objects = {name: one for name, one in self.objects.items() if scope(name)}
        return Fingerprints(self.dialect, objects, tuple(filter(affects, self.gaps)))


class DifferenceKind(StrEnum):
    MISSING = "missing"
    EXTRA = "extra"
    DEFINITION = "definition"
    ROWS = "rows"
    COUNTER = "counter"  # AUTO_INCREMENT, or a sequence
    TIME_ZONES = "time_zones"


@dataclass(frozen=True, slots=True)
class Difference:
    """One way in which an object of the compared server is not as expected."""

    name: ObjectName
    kind: DifferenceKind
    parts: tuple[Part, ...] = ()  # of the definition
    expected_rows: int | None = None
    actual_rows: int | None = None
    ranges: tuple[str, ...] = ()  # conditions such as "id = 7"; none if the rows may be anywhere in the table
    detail: str = ""  # what is wrong with a counter or the time zones

    def __str__(self) -> str:
        return f"{self.name.label} {self._predicate()}"

    def _predicate(self) -> str:
        match self.kind:
            case DifferenceKind.MISSING:
                return "is missing"
            case DifferenceKind.EXTRA:
                return "should not exist"
            case DifferenceKind.DEFINITION:
                return f"has another definition ({', '.join(self.parts)})"
            case DifferenceKind.COUNTER | DifferenceKind.TIME_ZONES:
                return self.detail
            case DifferenceKind.ROWS:
                rows = "row" if self.actual_rows == 1 else "rows"
                count = f"has {self.actual_rows:,} {rows} instead of {self.expected_rows:,}"
                what = "has other values" if self.actual_rows == self.expected_rows else count
                shown = self.ranges[:_RANGES_SHOWN]
                more = len(self.ranges[_RANGES_SHOWN:])
                return "".join(
                    [what, *(f", at {one}" for one in shown), f", and in {more:,} more places" if more else ""]
                )


_RANGES_SHOWN: Final = 5


@dataclass(frozen=True, slots=True)
class Comparison:
    """The result of a comparison. The servers are equal if it has no `differences`."""

    differences: tuple[Difference, ...]
    not_compared: tuple[Difference, ...]  # in parts that are `SPELLED_BY_SERIES`, between two series
    tables: int  # expected, like the next two
    rows: int
    objects: int  # other than tables


def describe_not_compared(comparison: Comparison) -> str:
    """Return a sentence on the parts of definitions that could not be compared, or '' if there are none."""
    names = [f"{one.name.label} ({', '.join(one.parts)})" for one in comparison.not_compared]
    if not names:
        return ""
    return f"Not compared, because the two server versions may spell them differently: {list_some(names, 3, '; ')}."
