"""Reads both servers once, at the same time and without a lock, and collects whatever is not equal."""

import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, field
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.fingerprints.compare import Findings, Pair
from kingbus_node.dbserver.fingerprints.model import Comparison, Fingerprint, KeyRange, ObjectName, Part, RowSum, Scope
from kingbus_node.dbserver.fingerprints.spelling import Spelling
from kingbus_node.dbserver.fingerprints.tables import Catalog, Table, for_each_table
from kingbus_node.dbserver.fingerprints.take import read_other_objects
from kingbus_node.jobs.copies.verify.servers import Servers

_SNAPSHOT_LIFETIME: Final = 30.0  # seconds. While a snapshot is open, its server cannot purge old row versions
_LOCKING_LIFETIME: Final = 0.5  # the same for one that `keeps_locks`: other sessions queue behind waiting DDL
_LISTING_ATTEMPTS: Final = 10


@dataclass(slots=True)
class SuspectRows:
    """The ranges of a table that were unequal. Without a `key`, all of its rows have yet to be compared."""

    key: str | None = None  # `Table.key_digest`
    pairs: list[Pair] = field(default_factory=list)
    equal_rows: int = 0

    @property
    def row_counts(self) -> tuple[int, int] | None:
        """The table's rows on the expected and on the actual server, if it was read."""
        expected = sum(pair.expected.rows for pair in self.pairs)
        actual = sum(pair.actual.rows for pair in self.pairs)
        return (self.equal_rows + expected, self.equal_rows + actual) if self.pairs else None


def list_tables(servers: Servers, scope: Scope) -> list[Catalog]:
    """Return the catalogs of the expected and of the actual server."""
    origin, copy = (side.snapshot.dialect for side in servers.sides)
    return _listing(lambda: [Catalog(side.snapshot, scope, origin, copy) for side in servers.sides])


def list_other_objects(servers: Servers, scope: Scope) -> list[dict[ObjectName, Fingerprint]]:
    """Return the fingerprints of all objects but tables, on the expected and on the actual server."""
    shown = not servers.expected.server.hides_accounts
    snapshots = [side.snapshot for side in servers.sides]
    spelling = Spelling.between(*snapshots)
    return _listing(
        lambda: [read_other_objects(one, scope, with_accounts=shown, spelling=spelling) for one in snapshots]
    )


def _have_same_columns(original: Table, copy: Table) -> bool:
    return original.digests.get(Part.COLUMNS) == copy.digests.get(Part.COLUMNS)


def _listing[T](read: Callable[[], T]) -> T:
    """Return the result of `read`, repeating it if a database is dropped meanwhile."""
    for _ in range(_LISTING_ATTEMPTS):
        try:
            return read()
        except QueryError as error:
            if error.code != ER.BAD_DB_ERROR:
                raise
    return read()


class Survey:
    """One reading of all objects in a scope. Raises ServerError and OperationError."""

    def __init__(self, servers: Servers, scope: Scope) -> None:
        self._servers = servers
        self._scope = scope
        self._findings = Findings(*(side.snapshot.dialect for side in servers.sides))
        self._begun = 0.0
        is_locking = any(side.keeps_locks for side in servers.sides)
        self._lifetime = _LOCKING_LIFETIME if is_locking else _SNAPSHOT_LIFETIME
        self.suspect_rows: dict[ObjectName, SuspectRows] = {}
        self.unreadable: list[ObjectName] = []
        self.low_counters: set[ObjectName] = set()  # suspects too
        self.sequences: set[ObjectName] = set()
        self.equal_rows = 0
        """The rows of the tables that are not in `suspect_rows`."""

    def run(self, *, with_other_objects: bool) -> Comparison:
        """Return the comparison of the definitions, whose differences are only suspects."""
        self._begin()
        if with_other_objects:
            self._findings.compare_objects(*list_other_objects(self._servers, self._scope))
        originals, copies = list_tables(self._servers, self._scope)
        names = self._findings.compare_tables(originals.types.keys(), copies.types.keys())
        # A table that the copy lacks may only be on its way there, and then its rows must be compared later.
        self.suspect_rows |= {name: SuspectRows() for name in originals.types.keys() - copies.types.keys()}

        def start(name: ObjectName) -> Callable[[], None]:
            try:
                original = originals.open(name)
                copy = copies.open(name)
            except QueryError:
                # The table was dropped meanwhile, or cannot be opened. It becomes a suspect, and is read again later.
                self.unreadable.append(name)
                self.suspect_rows[name] = SuspectRows()
                return lambda: None
            self._findings.compare_definitions(name, original.digests, copy.digests)
            if copy.next_id < original.next_id:
                self.low_counters.add(name)
            if originals.types[name] == copies.types[name] == "SEQUENCE":
                self.sequences.add(name)
            return self._start_rows(original, copy)

        for_each_table([side.snapshot for side in self._servers.sides], names, start)
        return self._findings.result()

    def _begin(self) -> None:
        self._servers.begin()
        self._begun = time.monotonic()

    def _start_rows(self, original: Table, copy: Table) -> Callable[[], None]:
        """Start to sum up a table on both servers, and return the function that compares the sums."""
        # The table's engine stores no rows itself, as with BLACKHOLE.
        if not (original.has_rows and copy.has_rows):
            return lambda: None
        self.suspect_rows[original.name] = SuspectRows()  # until it is read
        is_alike = _have_same_columns(original, copy) and original.key_digest == copy.key_digest
        # The definitions differ, or the engine has no snapshots, like MyISAM. Such a table stays a suspect, and the
        # module `rows` reads it later, if its columns turn out to be the same.
        if not (is_alike and original.has_snapshots and copy.has_snapshots):
            return lambda: None
        started = []
        copy_sums = dict[KeyRange, Future[RowSum]]()
        try:
            for chunk in original.start_chunks():
                started.append(chunk)
                copy_sums[chunk.range] = copy.start(chunk.range)
                two_before = started[max(0, len(started) - 3)]
                self._between_chunks(copy, copy_sums[two_before.range], len(started))
        except QueryError:
            # A read has failed, as after DDL. The table stays a suspect, and is read again later.
            return lambda: None

        def finish() -> None:
            try:
                chunks = original.finish(started)
                pairs = [Pair(keys, sums, copy.wait(copy_sums.get(keys) or copy.start(keys))) for keys, sums in chunks]
            except QueryError:
                # Here too, the table stays a suspect.
                return
            equal_rows = sum(pair.expected.rows for pair in pairs if pair.expected == pair.actual)
            if unequal := [pair for pair in pairs if pair.expected != pair.actual]:
                self.suspect_rows[original.name] = SuspectRows(original.key_digest, unequal, equal_rows)
            else:
                del self.suspect_rows[original.name]
                self.equal_rows += equal_rows

        return finish

    def _between_chunks(self, copy: Table, earlier: Future[RowSum], count: int) -> None:
        """Keep the two servers in step, show the progress, and renew the snapshots if they are old.

        `count` chunks of the table have been started, and `earlier` is the copy's sum of the third from the last.
        """
        if count > 2:
            copy.wait(earlier)  # a slower replica must not fall far behind, or renewing the snapshots would take long
        done, total = self._servers.expected.snapshot.progress
        self._servers.observer.progress("Comparing", done, total, "tables")
        if time.monotonic() - self._begun > self._lifetime:
            for side in self._servers.sides:
                side.snapshot.query("DO 0")  # returns after the reads that were started
            self._begin()
