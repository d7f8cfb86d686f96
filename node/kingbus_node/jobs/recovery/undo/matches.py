"""Find the transactions to undo with a search, and leave out those of undos.

A range with an open end, or one that is given as an age, has moved by the second run. So each transaction of its undo
records the range in a `RangeRecord`, and the same search then keeps to that.
"""

import hashlib
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.commit_time import SECOND
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.statement_kind import statement_kind
from kingbus_node.binlog.table_names import ChangeKind
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.copies.cluster import ClusterView
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.search.cluster import ServedBinlogs
from kingbus_node.jobs.recovery.search.columns import ColumnFilter
from kingbus_node.jobs.recovery.search.model import Criteria, Gap, Match
from kingbus_node.jobs.recovery.search.search import Search
from kingbus_node.jobs.recovery.undo.column_names import SourceColumns
from kingbus_node.jobs.recovery.undo.ddl import MARK
from kingbus_node.jobs.recovery.undo.lost_tables import STAGING_SUFFIX
from kingbus_node.jobs.recovery.undo.mistake import MAX_TRANSACTIONS
from kingbus_node.jobs.recovery.undo.records import ANY_RECORD, RangeRecord
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import shell_words, suggest

_RANGE_OPTIONS: Final = ("--time", "--until")


@dataclass(frozen=True, slots=True)
class UndoSearch:
    """A search for the transactions to undo.

    :ivar criteria: its conditions, which always have `since`
    :ivar typed_options: its options as they were typed, by which a later run recognises the same search
    :ivar has_moving_range: the range has an open end or is given as an age, so it moves with the clock
    :ivar names_ddl: --type ddl was given
    """

    criteria: Criteria
    typed_options: str
    has_moving_range: bool
    names_ddl: bool


class Matches:
    """The result of one search. `find` raises CannotUndoError, other OperationErrors, and the errors of the binlogs."""

    def __init__(self, search: UndoSearch, binlogs: ServedBinlogs, session: DbaSession, cluster: ClusterView) -> None:
        self.savepoints: list[str] = []  # for each transaction of the undo
        self._search = search
        self._binlogs = binlogs
        self._session = session
        self._cluster = cluster
        self._criteria = search.criteria
        self._options_digest = _digest(search.typed_options)[:12]
        self._earlier_range: RangeRecord | None = None
        self._last_undo = ""  # the last transaction so far that belongs to an undo
        self._found: dict[str, tuple[FilePosition, int]] = {}  # the start and the commit time of each match, by name
        # The matches that are not undone:
        self._undos = 0  # those that belong to earlier undos
        self._later = 0  # those after the range of the first run
        self._ddl: list[str] = []  # the names of those that are migrations or other DDL

    def find(self) -> list[FilePosition]:
        """Show what has matched, and return where those transactions start."""
        if self._search.has_moving_range:
            self._adopt_earlier_range()
        self._collect()
        for line in self._describe():
            self._session.observer.note(line)
        if not self._found:
            advice = Message("Check the options with ", suggest("binlogs search"))
            raise OperationError("no transaction matches", Reason.REQUEST, advice=advice)
        if self._search.has_moving_range:
            last = _digest(next(reversed(self._found)))
            self.savepoints = [RangeRecord(self._options_digest, self._criteria.since or 0, last).name()]
        return [place for place, _ in self._found.values()]

    def _adopt_earlier_range(self) -> None:
        """Look for a savepoint of an earlier run with the same options. If there is one, keep to its range."""

        def watch(statement: Statement, _name: str, _place: FilePosition) -> None:
            record = RangeRecord.parse(statement.data)
            if record and record.words == self._options_digest:
                self._criteria = replace(self._criteria, since=record.since)
                self._earlier_range = record

        since = self._criteria.since
        search = Search(Criteria(kinds=frozenset(), since=since), watch=watch, tick=self._session.tick)
        for _ in search.run(self._binlogs.read(since)):
            pass  # gaps are judged by `_collect` and by `LaterLog`

    def with_fixed_range(self, arguments: Sequence[str]) -> list[str]:
        """Return the command's arguments for advice, which must match the same transactions whenever it is pasted."""
        if not self._search.has_moving_range:
            return list(arguments)
        kept = []
        words = iter(arguments)
        for word in words:
            if word in _RANGE_OPTIONS:
                next(words, None)  # its value
            elif word.partition("=")[0] not in _RANGE_OPTIONS:  # also leave out the form --time=VALUE
                kept.append(word)
        since = self._criteria.since or 0
        until = max(since, *(time for _, time in self._found.values())) + 1
        return [*kept, "--time", _time(since), "--until", _time(until)]

    def _watch_undos(self, statement: Statement, name: str, _place: FilePosition) -> None:
        """Note a transaction that has the savepoint of an undo, before the search reports it as a match."""
        if ANY_RECORD.match(statement.data):
            self._last_undo = name

    def _collect(self) -> None:
        """Run the search and keep its matches. Refuse if the binlogs do not cover the range, or a column is unknown."""
        criteria = self._criteria
        session = self._session
        columns = None
        has_ended = False  # the last match of an earlier run has been passed
        if criteria.columns:
            source = SourceColumns(criteria, lambda: session)
            source.read_ddl(self._binlogs.read(criteria.since), session.tick)
            columns = ColumnFilter(criteria.columns, source)
        search = Search(criteria, columns=columns, watch=self._watch_undos, tick=session.tick)
        # Files have their times in seconds. One more shows whether the range starts just before the oldest.
        for found in search.run(self._binlogs.read(max(0, (criteria.since or 0) - SECOND))):
            if isinstance(found, Gap):
                if found.is_temporary:
                    problem = Message(found.reason, ". Nothing was changed")
                    raise OperationError(problem, Reason.BINLOGS, advice="Run the command again")
                raise CannotUndoError(
                    "the binlogs have a gap in that range", Obstacle.NOT_IN_BINLOG, cause=found.reason
                )
            if isinstance(found, Match):
                self._add(found, has_ended=has_ended)
                # An earlier run has recorded this as its last match, so any further ones are new.
                if self._earlier_range is not None and _digest(found.name) == self._earlier_range.last:
                    has_ended = True
            else:  # a note, which may say that a prepared XA transaction was rolled back
                self._found.pop(found.rolled_back, None)
        # The last match of the first run was not found again, so it is not known where its range ends.
        if self._earlier_range is not None and not has_ended:
            raise OperationError(
                "an earlier run of this search had other matches",
                Reason.REQUEST,
                advice="Give --time and --until as dates",
            )
        self._check_start(search.first)
        if columns is not None:
            columns.check_names()

    def _add(self, match: Match, *, has_ended: bool) -> None:
        """Keep a match, unless it belongs to an undo, is DDL that should stay, or follows an earlier run's range."""
        is_only_ddl = all(change.kind is ChangeKind.DDL for change in match.changes)
        # This is the statement's text, or None for a transaction that has changed rows.
        ddl = match.changes[0].statement if is_only_ddl else None
        # DDL has no savepoint. That of an undo is known by its comment, or by the name of a staging table.
        if match.name == self._last_undo or (ddl and (MARK in ddl or STAGING_SUFFIX.search(ddl))):
            self._undos += 1
        elif ddl and not self._takes_ddl(ddl):
            self._ddl.append(match.name)
        elif has_ended:
            self._later += 1
        elif len(self._found) == MAX_TRANSACTIONS:
            raise CannotUndoError(
                f"more than {MAX_TRANSACTIONS:,} transactions match up to {_time(match.commit.time)}",
                Obstacle.TOO_LARGE,
                advice="Undo shorter ranges, newest first",
            )
        else:
            self._found[match.name] = FilePosition(match.file, match.position), match.commit.time

    def _takes_ddl(self, text: str) -> bool:
        """Return whether DDL in the range counts as part of the mistake.

        DDL that removes data always does: TRUNCATE, DROP and CREATE OR REPLACE, unless only an index or a trigger goes.
        Other DDL, such as a migration, does only with --type ddl. A plain CREATE and temporary tables never do.
        """
        verb, kind, replaces, is_temporary = statement_kind(text, 0)
        removes = verb == "TRUNCATE" or ((verb == "DROP" or replaces) and kind not in ("INDEX", "TRIGGER"))
        return not is_temporary and (removes or (self._search.names_ddl and verb != "CREATE"))

    def _check_start(self, first: int | None) -> None:
        """Refuse a range that starts before the oldest binlog, if the source may have had earlier transactions.

        `first` is the commit time of the first transaction that the search has read.
        """
        state = self._cluster.state
        # Without GTIDs (`by_position`), nothing shows whether the source had transactions before the oldest binlog.
        may_lack_history = bool(state.purged) or state.oldest_file > 1 or self._cluster.by_position
        since = self._criteria.since or 0
        # `starts_at_oldest` says that the search has begun with the oldest file. `first` is None if it has found no
        # transaction at all.
        if may_lack_history and self._binlogs.starts_at_oldest and first is not None and since < first:
            raise CannotUndoError(
                "the range starts before the oldest binlog",
                Obstacle.NOT_IN_BINLOG,
                advice=f"To undo what is there, give --time {shell_words(_time(first))}",
            )

    def _describe(self) -> Iterator[str]:
        """Yield lines that tell the user how many transactions match, and which of them are not undone."""
        if times := [time for _, time in self._found.values()]:
            count = "1 transaction matches" if len(times) == 1 else f"{len(times):,} transactions match"
            yield f"{count}, from {_time(min(times))} to {_time(max(times))}."
        if self._earlier_range is not None:
            yield "This search has run before, so it uses the time range of that first run."
        if self._later:
            yield f"Later matches are not undone: {self._later:,}. To include them, give --time and --until as dates."
        if self._undos:
            yield f"Transactions of earlier undos are not undone: {self._undos:,}."
        if self._ddl:
            yield f"DDL in the time range is not undone: {list_some(self._ddl)}."


def _digest(text: str) -> str:
    return hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()[:16]


def _time(microseconds: int) -> str:
    """Format a Unix time as --time accepts it."""
    seconds, fraction = divmod(microseconds, SECOND)
    return f"{datetime.fromtimestamp(seconds, UTC).replace(microsecond=fraction, tzinfo=None).isoformat()}Z"
