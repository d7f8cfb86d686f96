"""Lists a snapshot's tables, and reads their rows in chunks. Functions raise ServerError."""

import contextlib
import re
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from dataclasses import dataclass
from functools import partial
from typing import Final

from kingbus_node.dbserver.columns import HIDDEN_PERIOD
from kingbus_node.dbserver.create_table import WITHOUT_OWN_ROWS, CreateTable, escape_key_names
from kingbus_node.dbserver.dba.databases import list_databases
from kingbus_node.dbserver.dialect import Dialect, quote_name
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints.checksum import row_checksum, sum_of_rows
from kingbus_node.dbserver.fingerprints.definition import is_binary, table_digests
from kingbus_node.dbserver.fingerprints.keys import ChunkKey
from kingbus_node.dbserver.fingerprints.model import (
    WHOLE_TABLE,
    Bound,
    Chunk,
    Fingerprint,
    KeyRange,
    ObjectName,
    Part,
    RowSum,
    Scope,
    digests,
)
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot
from kingbus_node.dbserver.queries import Queries, Row
from kingbus_node.dbserver.sql_words import canonical_word

CHUNK_ROWS: Final = 50_000
"""The rows in each of a table's first 100 chunks. Each further 100 have that many more, so 10^9 rows make 2,000."""

_BUCKETS: Final = 1024
_LOSSY: Final = re.compile(r"'.*[?\x80-\U0010ffff]", re.DOTALL)
_WITH_SNAPSHOTS: Final = frozenset({"innodb", "rocksdb", "tokudb"})
_INVALID_LITERAL: Final = (1267, 1292, 1300, 1366, 1525)
"""The errors for a bound that a column has stored, but that the server does not take in a statement."""


def user_databases(server: Queries) -> list[str]:
    return [name for name in list_databases(server) if name != "ndbinfo"]


class Catalog:
    """The tables of a snapshot that are in a scope.

    `origin` is the server whose data is expected. If two running servers are compared, `copy` is the other one.
    """

    def __init__(self, snapshot: Snapshot, scope: Scope, origin: Dialect, copy: Dialect | None = None) -> None:
        self._snapshot = snapshot
        self._with_history = origin.can_load_history
        self._exact_json = origin.marks_json_doubles == (copy or origin).marks_json_doubles
        self._is_evened = copy is not None
        self.types: Mapping[ObjectName, str] = {
            name: str(kind)
            for database in user_databases(snapshot)
            for table, kind in snapshot.query(f"SHOW FULL TABLES FROM {quote_name(database)}")
            if kind not in ("VIEW", "TEMPORARY") and scope(name := ObjectName.of_table(database, str(table)))
        }
        self._default_collations = {
            canonical_word(str(charset)): canonical_word(str(collation))
            for charset, _, collation, *_ in snapshot.query("SHOW CHARACTER SET")
        }

    def open(self, name: ObjectName, stored: Mapping[Part, str] | None = None) -> Table:
        """Read the definition of one of the tables. `stored` has the digests that it is to be compared with."""
        kind = "SEQUENCE" if self.types[name] == "SEQUENCE" else "TABLE"
        with _naming(name):
            shown = self._snapshot.table(f"SHOW CREATE {kind} {_sql(name)}")[0]["Create Table"] or ""
            text = escape_key_names(shown)
            if text != shown and stored == table_digests(CreateTable(shown, self._default_collations)):
                text = shown  # as in the backups of Kingbus 0.6
            definition = CreateTable(text, self._default_collations)
            if self._is_evened:
                definition = self._with_exact_defaults(name, definition)
        return Table(
            self._snapshot,
            name,
            definition,
            with_history=self._with_history,
            exact_json=self._exact_json,
            is_evened=self._is_evened,
        )

    def _with_exact_defaults(self, name: ObjectName, definition: CreateTable) -> CreateTable:
        """Put in the bytes of each binary default that the server has printed as text, with a loss."""

        def read(column: str, server: Queries) -> str:
            # As a constant condition, this is evaluated even if the table has no row.
            server.query(f"SELECT 1 FROM {_sql(name)} WHERE (@kingbus_default := HEX(DEFAULT({column}))) <> '' LIMIT 1")
            return server.value("SELECT @kingbus_default")

        text = definition.text
        for clause in reversed(definition.clauses):
            if is_binary(clause.column) and len(clause.default) == 1 and _LOSSY.match(printed := clause.default[0]):
                digits = self._snapshot.wait(self._snapshot.start(partial(read, clause.column.quoted_name), _sql(name)))
                text = f"{text[: printed.start]}x'{digits}'{text[printed.end :]}"
        return definition if text == definition.text else CreateTable(text, self._default_collations)


@dataclass(frozen=True, slots=True)
class StartedChunk:
    range: KeyRange
    sum: Future[RowSum]
    least_rows: int = 0  # that the range has, if the server compares keys as its index orders them


class Table:
    """A table in a snapshot."""

    def __init__(
        self,
        snapshot: Snapshot,
        name: ObjectName,
        definition: CreateTable,
        *,
        with_history: bool,
        exact_json: bool,
        is_evened: bool,
    ) -> None:
        self._snapshot = snapshot
        self.name = name
        # A sequence has only options. Like `next_id`, its position is in no snapshot, and so in no fingerprint.
        if definition.columns:
            self.digests = table_digests(definition, is_evened=is_evened)
        else:
            self.digests = digests({Part.OPTIONS: definition.words})
        self.has_rows = bool(definition.columns) and definition.engine not in WITHOUT_OWN_ROWS
        self.has_snapshots = definition.engine in _WITH_SNAPSHOTS
        self.key = ChunkKey.of(definition)
        self.next_id = int("".join(definition.option("auto_increment")) or 1)
        self._id = next((one.column for one in definition.clauses if "auto_increment" in one.attributes), None)
        columns = [column for column in definition.columns if not column.is_period]
        period = [column for column in definition.columns if column.is_period] or HIDDEN_PERIOD
        self._source = _sql(name)
        self._current_sum = ""
        # A history by transaction ids means something only on its own server, and no dump has it.
        if definition.is_versioned and with_history and period[0].type == "timestamp":
            self._source += " FOR SYSTEM_TIME ALL"
            columns += period
            self._current_sum = sum_of_rows(columns, exact_json=exact_json, are_current=True)
        self._sum = sum_of_rows(columns, exact_json=exact_json)
        self._row_checksum = row_checksum(columns, exact_json=exact_json)
        self.has_buckets = self.has_snapshots and not self._current_sum

    @property
    def full_name(self) -> str:
        return _sql(self.name)

    @property
    def key_digest(self) -> str:
        return self.key.digest if self.key else ""

    def start(self, keys: KeyRange) -> Future[RowSum]:
        """Start to sum up a range."""
        return self._snapshot.start(lambda server: self.read_sum(server, keys), self.full_name)

    def read_sum(self, server: Queries, keys: KeyRange) -> RowSum:
        """Sum up a range in any neutral session, on a server where the table has these columns and this key."""
        selection = self.selection(keys)
        if not self._current_sum:
            rows, checksum = server.query(f"SELECT {self._sum} FROM {selection}")[0]
            return RowSum(int(rows or 0), int(checksum or 0))
        # Only the server says which rows are current: those that an ordinary query gets.
        current = self.full_name + selection.removeprefix(self._source)
        rows, *checksums = server.query(
            f"SELECT * FROM (SELECT {self._sum} FROM {selection}) a, (SELECT {self._sum} FROM {current}) b, "
            f"(SELECT {self._current_sum} FROM {current}) c"
        )[0]
        of_all, _, with_their_end, _, as_current = (int(value or 0) for value in checksums)
        return RowSum(int(rows or 0), of_all - with_their_end + as_current)

    def read_buckets(self, server: Queries) -> dict[int, RowSum]:
        """Like `read_sum`, for all rows in buckets by their checksums. Only for a table that `has_buckets`."""
        found = server.query(
            f"SELECT {self._row_checksum} % {_BUCKETS} AS kingbus_bucket, {self._sum} FROM {self._source} GROUP BY 1"
        )
        return {int(bucket or 0): RowSum(int(rows or 0), int(checksum or 0)) for bucket, rows, checksum in found}

    def read_highest_id(self) -> int:
        """Return the highest AUTO_INCREMENT value of its rows, or 0. Only InnoDB is sure to have an index for it."""
        if self._id is None or not self.has_snapshots:
            return 0
        highest = f"CAST(MAX({self._id.quoted_name}) AS DECIMAL(65))"  # it may be a DOUBLE
        return int(self._snapshot.value(f"SELECT {highest} FROM {self._source}") or 0)

    def selection(self, keys: KeyRange) -> str:
        """Return the SQL after FROM for a range, which may be the whole of a table without a key."""
        return self._source if keys == WHOLE_TABLE else self.rows_in(keys)

    def wait[T](self, started: Future[T]) -> T:
        with _naming(self.name):
            return self._snapshot.wait(started)

    def key_at(self, keys: KeyRange, offset: int) -> Bound | None:
        """Return the key of a range's row, or None if it has too few rows."""
        assert self.key is not None
        sql = f"SELECT {self.key.selected} FROM {self.rows_in(keys)} ORDER BY {self.key.order} LIMIT {offset}, 1"
        rows: Sequence[Row] = self.wait(self._snapshot.start(lambda server: server.query(sql), self.full_name))
        return tuple(map(str, rows[0])) if rows else None

    def start_chunks(self, within: KeyRange = WHOLE_TABLE, rows: int = 0) -> Iterator[StartedChunk]:
        """Cut a range into chunks, by default of `CHUNK_ROWS`, and start to sum up each."""
        after = within.after
        number = 0
        while self.key is not None:
            size = rows or CHUNK_ROWS * (1 + number // 100)
            try:
                last = self.key_at(KeyRange(after, within.last), size - 1)
            except QueryError as error:
                if error.code not in _INVALID_LITERAL:
                    raise
                break  # `finish` meets the same error
            if last is None or last in (within.last, after):
                break
            yield StartedChunk(KeyRange(after, last), self.start(KeyRange(after, last)), size)
            after = last
            number = number + 1
        yield StartedChunk(KeyRange(after, within.last), self.start(KeyRange(after, within.last)))

    def finish(self, started: Sequence[StartedChunk], within: KeyRange = WHOLE_TABLE) -> tuple[Chunk, ...]:
        """Return the sums of `start_chunks`. If the chunks may have lost or repeated a row, read the range as one."""
        try:
            chunks = tuple(Chunk(one.range, self.wait(one.sum)) for one in started)
            if all(self._is_plausible(one, chunk.sum) for one, chunk in zip(started, chunks, strict=True)):
                return chunks
        except QueryError as error:
            if error.code not in _INVALID_LITERAL:
                raise
        return (Chunk(within, self.wait(self.start(within))),)

    def fingerprint(self, chunks: tuple[Chunk, ...]) -> Fingerprint:
        return Fingerprint(self.digests, chunks, self.key_digest if len(chunks) > 1 else "")

    def _is_plausible(self, chunk: StartedChunk, found: RowSum) -> bool:
        if chunk.least_rows and self.key is not None and self.key.is_unique:
            return found.rows == chunk.least_rows
        return found.rows >= chunk.least_rows

    def rows_in(self, keys: KeyRange) -> str:
        """Return the SQL after FROM for a range of a table that has a key."""
        assert self.key is not None
        return f"{self._source} FORCE INDEX ({quote_name(self.key.index)}) WHERE {self.key.condition(keys)}"


def for_each_table(
    snapshots: Sequence[Snapshot], names: Iterable[ObjectName], start: Callable[[ObjectName], Callable[[], None]]
) -> None:
    """Call `start` for each table, and its result a few tables later, so that every connection has work meanwhile."""
    tables = sorted(names)
    ahead = max(snapshot.connections for snapshot in snapshots)
    unfinished: deque[Callable[[], None]] = deque()
    for number, name in enumerate(tables):
        for snapshot in snapshots:
            snapshot.progress = (number - len(unfinished), len(tables))
        unfinished.append(start(name))
        if len(unfinished) > ahead:
            unfinished.popleft()()
    for finish in unfinished:
        finish()
    for snapshot in snapshots:
        snapshot.progress = (len(tables), len(tables))


def _sql(name: ObjectName) -> str:
    return f"{quote_name(name.database)}.{quote_name(name.name)}"


@contextlib.contextmanager
def _naming(name: ObjectName) -> Iterator[None]:
    try:
        yield
    except QueryError as error:
        raise QueryError(error.code, error.whole_text, f"cannot read {name.label}") from error
