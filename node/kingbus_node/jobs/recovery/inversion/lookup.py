"""Fetch the forms of rows by their keys, many keys in each query. The session must have run `forms.EXACT_SESSION`."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass
from hashlib import sha256
from itertools import chain, pairwise
from typing import Final

from kingbus_node.binlog.table_map import INTEGERS
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote_name, quote_table
from kingbus_node.jobs.recovery.inversion.forms import Field, Forms

FOR_UPDATE: Final = " FOR UPDATE"
FOR_SHARE: Final = " LOCK IN SHARE MODE"

_LISTED: Final = 900  # values of one IN; from 1,000 on, MariaDB makes a join of it
_ALTERNATIVES: Final = 100  # conditions that are joined with OR
_QUERY_BYTES: Final = 256 << 10
_RANGE: Final = 8  # consecutive numbers from which BETWEEN is faster than a list
_DIGESTS: Final = 10_000


@dataclass(frozen=True, slots=True)
class RowLookup:
    """A way to find rows of a table by some of its columns. Methods raise ServerError and OperationError."""

    table: TableName
    key: Sequence[Field]
    index: str = ""  # of those columns; '' leaves the choice to the server
    is_scan: bool = False  # the key is the whole row, and may have NULLs and long values. Each query reads the table

    def rows(
        self, session: DbaSession, keys: Collection[Forms], fields: Sequence[Field], lock: str = ""
    ) -> Iterator[Forms]:
        """Yield the `fields` of the rows whose keys equal one of `keys`, as the server compares them."""
        select = f"SELECT {_line(fields)} FROM {self._source} WHERE "
        return chain.from_iterable(_fetch(session, select + condition + lock) for condition in self._conditions(keys))

    def count(self, session: DbaSession, keys: Collection[Forms], lock: str = "") -> Counter[Forms]:
        """Return the number of those rows, by one spelling of the key that they have."""
        counts: dict[Forms, int] = {}
        columns = ", ".join(quote_name(field.name) for field in self.key)
        for condition in self._conditions(keys):
            line = f"CONCAT({_line(self.key)}, ',', COUNT(*))"
            select = f"SELECT {line} FROM {self._source} WHERE {condition} GROUP BY {columns}{lock}"
            counts |= {row[:-1]: int(row[-1]) for row in _fetch(session, select)}
        return Counter(counts)

    @property
    def _source(self) -> str:
        return quote_table(self.table) + (f" FORCE INDEX ({quote_name(self.index)})" if self.index else "")

    def _conditions(self, keys: Collection[Forms]) -> Iterator[str]:
        """Yield WHERE conditions that together find all `keys`, each small enough for one query.

        A single integer column gets ranges and IN lists, and a single string column IN lists. Any other key gets OR.
        """
        if self.is_scan:
            yield from self._scan_conditions(keys)
            return
        first = self.key[0]
        name = quote_name(self.key[0].name)
        if len(self.key) == 1 and first.column.type in INTEGERS:
            ranges, singles = _consecutive(sorted({int(form) for (form,) in keys}))
            alternatives: Iterable[str] = (f"{name} BETWEEN {low} AND {high}" for low, high in ranges)
            listed: Iterable[str] = map(str, singles)
        elif len(self.key) == 1 and first.is_string:
            alternatives = ()
            listed = (first.literal(form) for (form,) in keys)
        else:
            alternatives = map(self._equality, keys)
            listed = ()
        yield from map(" OR ".join, in_groups(alternatives, _ALTERNATIVES))
        yield from (f"{name} IN ({', '.join(values)})" for values in in_groups(listed, _LISTED))

    def _equality(self, key: Forms) -> str:
        pairs = zip(self.key, key, strict=True)
        return " AND ".join(field.equals(field.literal(form)) for field, form in pairs)

    def _scan_conditions(self, keys: Collection[Forms]) -> Iterator[str]:
        """Yield the conditions for a table without a key, which compare a digest of each whole row."""
        line = _line(self.key)
        digests = sorted({sha256(",".join(key).encode()).hexdigest() for key in keys})
        for first in range(0, len(digests), _DIGESTS):
            yield f"SHA2({line}, 256) IN ({', '.join(map(repr, digests[first : first + _DIGESTS]))})"


def in_groups(texts: Iterable[str], count: int) -> Iterator[list[str]]:
    """Yield lists of at most `count` pieces of SQL, each of which fits into one query."""
    group: list[str] = []
    size = 0
    for text in texts:
        if group and (len(group) == count or size + len(text) > _QUERY_BYTES):
            yield group
            group = []
            size = 0
        group.append(text)
        size += len(text)
    if group:
        yield group


def _consecutive(numbers: Sequence[int]) -> tuple[list[tuple[int, int]], list[int]]:
    """Split distinct ascending numbers into ranges without holes, and the rest."""
    # This is a shortcut for numbers that have no hole at all.
    if len(numbers) >= _RANGE and numbers[-1] - numbers[0] == len(numbers) - 1:
        return [(numbers[0], numbers[-1])], []
    breaks = [at for at, (low, high) in enumerate(pairwise(numbers), 1) if low + 1 != high]
    ranges: list[tuple[int, int]] = []
    singles: list[int] = []
    for start, end in zip([0, *breaks], [*breaks, len(numbers)], strict=True):
        if end - start >= _RANGE:
            ranges.append((numbers[start], numbers[end - 1]))
        else:
            singles += numbers[start:end]
    return ranges, singles


def _line(fields: Sequence[Field]) -> str:
    """Return the SQL for one text with the forms of some columns, separated by commas."""
    return f"CONCAT_WS(',', {', '.join(field.expression for field in fields)})"


def _fetch(session: DbaSession, select: str) -> list[Forms]:
    """Run a query whose rows are each one line with the same number of forms, and split those lines."""
    result = session.connection.query_raw(select.encode())
    rows: list[Forms] = []
    while result.next_row():  # splits the lines that have arrived, while the server finds more
        lines = [result.read_value() or b"", *result.read_short_rows()]
        forms = b",".join(lines).decode().split(",")
        width = lines[0].count(b",") + 1
        rows += zip(*[iter(forms)] * width, strict=True)  # cuts the forms into tuples of that width
    session.tick()
    return rows
