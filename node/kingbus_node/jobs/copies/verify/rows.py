"""Settles the key ranges of a table that were unequal.

Each round reads some of them in new snapshots, and is done with those that are equal. A round is exact if the source
could not change the rows until both snapshots had begun, and then the others differ. It normally locks the table for
that. Where that fails, it cuts the ranges into ever smaller ones without a lock, and locks the few rows that remain.
A table without a key has no ranges, so its rows are put into buckets by their checksums instead.
"""

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent import futures
from concurrent.futures import Future
from dataclasses import dataclass, replace
from functools import partial
from typing import Final

from pymysql.constants import ER

from kingbus_node.dbserver.errors import QueryError, ServerError
from kingbus_node.dbserver.fingerprints.compare import Pair, describe_ranges, locate_rows
from kingbus_node.dbserver.fingerprints.model import (
    WHOLE_TABLE,
    Difference,
    DifferenceKind,
    KeyRange,
    ObjectName,
    RowSum,
)
from kingbus_node.dbserver.fingerprints.tables import CHUNK_ROWS, Catalog, Table
from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.write_hold import TIME_LIMIT_ERRORS, Hold, row_lock, table_lock, time_limit
from kingbus_node.jobs.copies.verify.servers import Servers, Side
from kingbus_node.jobs.copies.verify.survey import SuspectRows
from kingbus_node.jobs.copies.verify.verdict import Finding, Uncompared

_ROUND_ROWS: Final = 4 * CHUNK_ROWS  # DDL on the table waits for a round, and the table's writers wait for the DDL
_ROUND_RANGES: Final = 64
_PIECES: Final = 16  # into which a range is cut
_STUBBORN: Final = 7  # the unequal readings after which a range is no longer cut. They bring millions of rows to one
_FEW_ROWS: Final = 100  # that may be locked. InnoDB ends a deadlock by rolling back the side with fewer locks
_MOST_NAMED: Final = 20  # differences in a table that are narrowed down to rows
_MOST_LAG: Final = 0.4  # seconds. With more, a replica would not catch up during a lock
_LONGEST_READ: Final = 0.8  # seconds, on the source, of a table whose writers wait for its readers
_FIRST_PAUSE: Final = 0.05  # seconds after a round that has settled nothing. It doubles with each such round
_LONGEST_PAUSE: Final = 2.0
_LAGS: Final = "it seems to differ, but replication lags by more than the time for which writes may be held up"
_ER_TABLE_DEF_CHANGED: Final = 1412
AFTER_DDL: Final = (
    *(ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR, ER.BAD_FIELD_ERROR, ER.KEY_DOES_NOT_EXITS),
    *(ER.LOCK_WAIT_TIMEOUT, ER.LOCK_DEADLOCK, _ER_TABLE_DEF_CHANGED),
)

_Sums = Future[list[RowSum]]


@dataclass(frozen=True, slots=True)
class _Piece:
    """A key range that has yet to be found equal or different."""

    keys: KeyRange
    rows: int  # on the side that has more, when it was last read
    tries: int = 0  # the readings that have not settled it, or the ranges that it was cut from
    is_fuller_in_copy: bool = False  # it is cut by the keys of the server that has more rows in it


class RowCheck:
    """Reads the unequal key ranges of one table again, round by round, until each is equal or surely differs.

    The original is the table on the expected server, and the copy is that on the actual one. Methods raise ServerError
    and OperationError.

    :ivar rows: the rows of the original in the ranges that are settled
    """

    def __init__(self, servers: Servers, catalogs: Sequence[Catalog], name: ObjectName, suspect: SuspectRows) -> None:
        self._servers = servers
        self._catalogs = catalogs
        self._name = name
        # The digest of the key that the ranges are of. It is '' if the table can only be read whole, and None until
        # `_open` if the survey has not read its rows.
        self._key = suspect.key
        self._pending = [_piece(pair, 1) for pair in suspect.pairs]
        self.rows = suspect.equal_rows
        self._surveyed = suspect.row_counts
        self._may_use_key = True
        self._may_lock_table = servers.source.session.grants.has("LOCK TABLES", f"{name.database}.*")
        self._is_busy = False  # a lock on the table has failed
        self._lagged = 0.0  # seconds spent waiting for a server that was too far behind for a lock
        self._obstacle = ""  # why the last round settled nothing
        self._is_different = False
        self._surplus = 0  # the rows that the copy has more
        self._named: list[str] = []  # the differences that were narrowed down to rows
        self._wide: list[Pair] = []  # the ranges that differ, and were not narrowed down

    def run(self) -> Iterator[Finding]:
        """Yield the table's difference, if it has one, and an `Uncompared` if some ranges could not be settled."""
        is_settled = self._settle()
        if self._is_different:
            self.rows += sum(piece.rows for piece in self._pending)
            counts = self.rows, self.rows + self._surplus
            if not is_settled and self._surveyed is not None:  # the sizes of the pending ranges are only estimates
                counts = self._surveyed
            ranges = (*describe_ranges(self._original, self._wide), *self._named)
            yield Difference(self._name, DifferenceKind.ROWS, (), *counts, ranges)
        if not is_settled:
            yield Uncompared(self._name, f"in part, {self._obstacle}" if self._is_different else self._obstacle)

    @property
    def _must_narrow(self) -> bool:
        """Whether the whole table cannot be locked, so that ranges must be cut down to a few rows to lock those."""
        return self._is_busy or not self._may_lock_table

    def _settle(self) -> bool:
        """Run rounds until no range is pending, and return True. Or give up, set `_obstacle`, and return False."""
        stuck_since = None
        pause = _FIRST_PAUSE
        is_open = False
        while True:
            try:
                is_open = is_open or self._open()
                if not is_open:
                    return True
                with self._limiting_reads():
                    has_advanced = self._run_round()
            except QueryError as error:
                if not self._prepare_retry(error):
                    return False
                has_advanced = False
                is_open = False  # DDL may have changed the definitions
            if is_open and not self._pending:
                return True
            if why := self._why_give_up():
                self._obstacle = why
                return False
            if has_advanced:
                stuck_since = None
                pause = _FIRST_PAUSE
                continue
            stuck_since = stuck_since or time.monotonic()
            if time.monotonic() - stuck_since > self._servers.timeout:
                return False
            self._servers.pause(pause)
            pause = min(2 * pause, _LONGEST_PAUSE)

    def _prepare_retry(self, error: QueryError) -> bool:
        """Record the error of a round as the `_obstacle`, and return whether another round may succeed."""
        if error.code in TIME_LIMIT_ERRORS:  # a read has run into the limit of `_limiting_reads`
            self._obstacle = "it is outside InnoDB, and reading it would hold up its writers for too long"
            return True
        self._obstacle = str(error)
        if error.code in AFTER_DDL:
            return True
        if self._may_use_key and self._key:  # the server may refuse a stored key as a literal, so do without
            self._may_use_key = False
            return True
        return False

    def _why_give_up(self) -> str:
        """Return why further rounds are not worth their time, or ''."""
        # Without a lock on the table, each differing row takes several rounds and a lock of its own.
        if self._must_narrow and len(self._named) + len(self._wide) >= _MOST_NAMED:
            return "so many rows differ that the rest was left out"
        if self._lagged > self._servers.timeout:
            return _LAGS
        return ""

    def _open(self) -> bool:
        """Read the table's definitions. Return False if it has been dropped, or has no rows of its own."""
        self._servers.begin()
        originals, copies = self._catalogs
        try:
            self._original = originals.open(self._name)
        except QueryError as error:
            if error.code in (ER.NO_SUCH_TABLE, ER.BAD_DB_ERROR):
                return False
            raise
        self._copy = copies.open(self._name)
        # The table's engine stores no rows itself, as with BLACKHOLE.
        if not (self._original.has_rows and self._copy.has_rows):
            return False
        # An engine such as MyISAM has no snapshots: a read sees the latest rows, and writers wait for it.
        self._has_snapshots = self._original.has_snapshots and self._copy.has_snapshots
        self._has_buckets = self._original.has_buckets and self._copy.has_buckets
        self._unequal_buckets: set[int] | None = None  # those that no round has found equal
        is_keyed = self._may_use_key and self._original.key == self._copy.key
        key = self._original.key_digest if is_keyed else ""
        # The key has changed, or can no longer be used, or the survey has not read this table's rows.
        if key != self._key:  # the ranges so far are of another key, so start again
            ranges = _cut(self._original, WHOLE_TABLE, CHUNK_ROWS) if key else [WHOLE_TABLE]
            self._key = key
            self._pending = [_Piece(keys, CHUNK_ROWS) for keys in ranges]
            self.rows = 0
            self._surplus = 0
            self._named = []
            self._wide = []
        return True

    def _run_round(self) -> bool:
        """Read the first pending ranges. Return whether that has brought the first one closer to a result."""
        first = self._pending[0]
        pieces = self._next_pieces()
        lag = self._servers.begin()
        if lag > _MOST_LAG:
            self._lagged += lag
        lock = self._choose_lock(first, lag)
        if lock is not None:
            if lock != table_lock(self._name.database, self._name.name):  # it locks only the rows of the first range
                pieces = [first]
            pairs = self._read_exactly(pieces, lock)
            if pairs is not None:
                self._record(pairs)
                return True
            # The lock has failed, so this round goes on without one, and later rounds narrow the ranges down.
            self._is_busy = True
            if not (self._key or self._has_buckets) and first.rows > _ROUND_ROWS:
                return False  # too long to read on the chance that no write is in flight
            self._servers.begin()
        if not self._key and self._has_buckets and first.tries:
            return self._read_buckets()
        return self._read_without_lock(pieces, is_lagging=lag > _MOST_LAG)

    def _read_buckets(self) -> bool:
        """Finish a round of a table without a key. A write in flight makes only its own buckets unequal, so the table
        is equal once each bucket has been so in some round. Returns as `_run_round`.
        """
        table = self._original
        started = [side.snapshot.start(table.read_buckets, table.full_name) for side in self._servers.sides]
        expected, actual = table.wait(started[0]), self._copy.wait(started[1])
        before = self._unequal_buckets
        suspects = expected.keys() | actual.keys() if before is None else before
        self._unequal_buckets = {bucket for bucket in suspects if expected.get(bucket) != actual.get(bucket)}
        if self._unequal_buckets:
            self._pending = [replace(piece, tries=piece.tries + 1) for piece in self._pending]
        else:
            self.rows = sum(bucket.rows for bucket in expected.values())
            self._pending = []
        return self._unequal_buckets != before

    def _read_without_lock(self, pieces: Sequence[_Piece], *, is_lagging: bool) -> bool:
        """Finish a round without a lock, which can prove a range equal but not different. Returns as `_run_round`."""
        first = pieces[0]
        try:
            started = [self._start_sum(side, pieces) for side in self._servers.sides]
            pairs = self._pairs(pieces, started)
        except QueryError as error:
            # Cutting the range helps only against the time limit, and only if it has a key and many rows.
            if error.code not in TIME_LIMIT_ERRORS or not self._key or first.rows <= _FEW_ROWS:
                raise
            self._pending[:1] = self._split(first)  # smaller ranges may be read within the time limit
            return True
        self.rows += sum(pair.expected.rows for pair in pairs if pair.expected == pair.actual)
        is_narrowing = self._must_narrow or is_lagging
        self._pending[: len(pieces)] = self._still_unequal(pieces, pairs, is_narrowing=is_narrowing)
        # A range that stays unequal after so many readings needs a lock, so reading it again was no progress.
        return first.tries < _STUBBORN or pairs[0].expected == pairs[0].actual

    def _still_unequal(self, pieces: Sequence[_Piece], pairs: Sequence[Pair], *, is_narrowing: bool) -> list[_Piece]:
        """Return the ranges whose sums were unequal once more. If `is_narrowing`, they are cut into smaller ones."""
        unequal = []
        for piece, pair in zip(pieces, pairs, strict=True):
            if pair.expected == pair.actual:
                continue
            again = _piece(pair, piece.tries + 1)
            if is_narrowing and again.tries < _STUBBORN:
                unequal += self._split(again)
            else:
                unequal.append(again)
        return unequal

    def _next_pieces(self) -> list[_Piece]:
        """Return as many of the first pending ranges as fit into one round, and at least one."""
        pieces: list[_Piece] = []
        room = _ROUND_ROWS if self._has_snapshots else CHUNK_ROWS
        for piece in self._pending[:_ROUND_RANGES]:
            room -= piece.rows
            if room < 0 and pieces:
                break
            pieces.append(piece)
        return pieces

    def _choose_lock(self, first: _Piece, lag: float) -> str | None:
        """Return the statement that makes the round exact, or None for a round without a lock."""
        servers = self._servers
        is_stubborn = first.tries >= _STUBBORN
        if not first.tries:  # it has never been read, and is probably equal
            return None
        if lag > _MOST_LAG:
            self._obstacle = _LAGS
            return None
        # Single rows are locked only as a last resort: in a small range that is still unequal after all the cutting.
        can_lock_rows = self._has_snapshots and is_stubborn and first.rows <= _FEW_ROWS
        if can_lock_rows and self._must_narrow:
            return row_lock(self._original.selection(first.keys))
        if not self._may_lock_table:
            self._obstacle = f"it seems to differ, but {servers.source.session.login.user} lacks LOCK TABLES to be sure"
            return None
        if self._is_busy and self._key and not is_stubborn:  # narrow it down first
            return None
        return table_lock(self._name.database, self._name.name)

    def _read_exactly(self, pieces: Sequence[_Piece], lock: str) -> list[Pair] | None:
        """Return the sums at one position, or None if the lock was not granted, or did not last for long enough."""
        servers = self._servers
        requested = time.monotonic()
        started = None
        with servers.holder.hold(lock) as hold:
            if hold is None:  # the lock was not granted in time
                self._obstacle = f"it seems to differ, but transactions on {servers.source.address} kept it locked"
            else:
                self._obstacle = "it seems to differ, but both servers could not be read while its writes were held up"
                if servers.begin_held(hold):
                    started = self._start_held(pieces, hold)
                if not hold.is_intact():  # the lock has a time limit, and has ended too early
                    started = None
        servers.tick(time.monotonic() - requested)  # the writers get at least half of the time
        return None if started is None else self._pairs(pieces, started)

    def _start_held(self, pieces: Sequence[_Piece], hold: Hold) -> list[_Sums] | None:
        """Start the sums, and return them as soon as no later write can affect them; None if that is too late."""
        if self._has_snapshots:
            opened = [threading.Event() for _ in self._servers.sides]
            started = [
                self._start_sum(side, pieces, event) for side, event in zip(self._servers.sides, opened, strict=True)
            ]
            return started if all(event.wait(hold.deadline - time.monotonic()) for event in opened) else None
        # Without snapshots, all rows must be read during the lock. On the source, only the lock's session can do that.
        started = [_Sums() if side.is_source else self._start_sum(side, pieces) for side in self._servers.sides]
        try:
            for side, sums in zip(self._servers.sides, started, strict=True):
                if side.is_source:
                    sums.set_result(self._sum(pieces, None, hold.session))
        except ServerError:
            return None
        return None if futures.wait(started, hold.deadline - time.monotonic()).not_done else started

    def _start_sum(self, side: Side, pieces: Sequence[_Piece], opened: threading.Event | None = None) -> _Sums:
        return side.snapshot.start(partial(self._sum, pieces, opened), self._original.full_name)

    def _sum(self, pieces: Sequence[_Piece], opened: threading.Event | None, server: Queries) -> list[RowSum]:
        """Return each range's checksum and number of rows. `opened` is set once the table cannot be renamed."""
        if opened is not None:
            # A snapshot does not cover RENAME TABLE. From here on, the session's metadata lock does.
            server.query(f"SELECT 1 FROM {self._original.selection(WHOLE_TABLE)} LIMIT 0")
            opened.set()
        # With the same SQL on both servers, DDL between the readings of the two definitions makes no difference.
        return [self._original.read_sum(server, piece.keys) for piece in pieces]

    def _pairs(self, pieces: Sequence[_Piece], started: Sequence[_Sums]) -> list[Pair]:
        """Wait for the sums of both servers, and return them side by side for each range."""
        expected = self._original.wait(started[0])
        actual = self._copy.wait(started[1])
        return [Pair(piece.keys, *sums) for piece, *sums in zip(pieces, expected, actual, strict=True)]

    def _record(self, pairs: Sequence[Pair]) -> None:
        """Take the result of an exact round."""
        unequal = [pair for pair in pairs if pair.expected != pair.actual]
        if unequal:
            self._servers.check_one_source()
            self._is_different = True
        # Single rows are looked for only by a key, and only while the table has few differences.
        should_name = bool(self._key) and len(self._named) + len(self._wide) + len(unequal) <= _MOST_NAMED
        parts: list[_Piece] = []
        for pair in pairs:
            if pair.expected == pair.actual:
                pass
            elif should_name and self._has_snapshots:
                self._name_rows(pair)
            elif should_name and len(split := self._split(_piece(pair, 1))) > 1:
                parts += split  # without a snapshot, only another lock can tell which of them differ
                continue
            else:
                self._wide.append(pair)
            self.rows += pair.expected.rows
            self._surplus += pair.actual.rows - pair.expected.rows
        self._pending[: len(pairs)] = parts

    def _name_rows(self, pair: Pair) -> None:
        """Find the single rows that differ in a range, or else record the range as a whole."""
        try:
            named = locate_rows(self._original, self._copy, [pair])
        except QueryError:  # after DDL
            named = []
        # If the search could not narrow the range, it returns nothing, or the description of the same range.
        if named and named != describe_ranges(self._copy, [pair]):
            self._named += named
        else:
            self._wide.append(pair)  # where it is merged with its neighbors

    def _split(self, piece: _Piece) -> list[_Piece]:
        """Cut a range into about `_PIECES` smaller ones, unless the table has no key or the range has only one row."""
        if not self._key or piece.rows <= 1:
            return [piece]
        rows = (piece.rows + _PIECES - 1) // _PIECES  # rounded up
        table = self._copy if piece.is_fuller_in_copy else self._original
        return [_Piece(keys, rows, piece.tries) for keys in _cut(table, piece.keys, rows)]

    @contextlib.contextmanager
    def _limiting_reads(self) -> Iterator[None]:
        """Limit the duration of the source's reads, if the table's engine makes writers wait for them."""
        limited = [side.snapshot for side in self._servers.sides if side.is_source and not self._has_snapshots]
        for snapshot in limited:
            snapshot.query(time_limit(snapshot.dialect, _LONGEST_READ))
        try:
            yield
        finally:
            for snapshot in limited:
                snapshot.query(time_limit(snapshot.dialect, 0))


def _piece(pair: Pair, tries: int) -> _Piece:
    return _Piece(pair.range, pair.most_rows, tries, pair.actual.rows > pair.expected.rows)


def _cut(table: Table, keys: KeyRange, rows: int) -> list[KeyRange]:
    """Cut a range into adjacent ones with that many rows each."""
    ranges = []
    # The cutting ends when too few rows are left, or when the next bound would not make the range smaller.
    while (last := table.key_at(keys, rows - 1)) not in (None, keys.after, keys.last):
        ranges.append(KeyRange(keys.after, last))
        keys = KeyRange(last, keys.last)
    return [*ranges, keys]
