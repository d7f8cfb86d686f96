"""Compare changes with the server's rows, and enter in a ledger what undoing them would do.

A step is one change of one row. A chain is all the steps of one row, and has the number of its newest step. A move is a
step's effect on one value of a unique or foreign key. Values are compared as forms, which are exact texts.

Most changes are the only one to their row, and find it as they left it. They are checked together, in the few columns
that matter. The others are traced one by one, newest first, over whole rows. Tracing alone would give the same result,
and also predicts the rows exactly, so that they can be compared after the undo.

A column that was written again after the mistake is left alone by all older steps of its row. It is a conflict unless
it has the value from before the oldest of them. Only the `FirstCheck` of the whole plan sees all those steps, so the
`Recheck` of a single batch follows its decisions.

An insert has no row `before`, and a delete has none `after`. A formula is a generated column or a CHECK constraint.
With --column or --keep-column, a table's `kept` columns are those that the user has not chosen. Its `mixed` columns are
the kept ones that an update has changed together with a chosen input of the same formula.
"""

import json
import pickle
from abc import ABC, abstractmethod
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.scan import Bools
from kingbus_node.binlog.table_names import column_name
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.recovery.inversion.forms import NULL, Forms
from kingbus_node.jobs.recovery.inversion.lookup import FOR_UPDATE
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.constraints import Constraints, KeyEnd, KeyMove
from kingbus_node.jobs.recovery.undo.groups import Group, Images
from kingbus_node.jobs.recovery.undo.ledger import Conflict, ConflictKind, Ledger, Needless, Role
from kingbus_node.jobs.recovery.undo.repeated import RepeatedKeys
from kingbus_node.jobs.recovery.undo.tables import UndoTable

type _Row = dict[int, str]
"""The forms of a row, by position."""

_UNKNOWN: Final = "?"  # the form of a generated column that only the server can compute
_TRACKED_FORMS: Final = 200_000  # above this, tracks move from memory to the ledger


class Assignment(NamedTuple):
    """The way to undo an update of one row."""

    columns: frozenset[int]  # that get their old values
    is_sql: bool = False  # row events would leave generated columns stale, or would pass a CHECK constraint


class _Traced(NamedTuple):
    """One change with its whole rows. An insert has no row `before`, and a delete has none `after`."""

    step: int
    mapped: MappedTable
    before: _Row | None
    after: _Row | None
    changed: frozenset[int]  # by an update; forms may not tell, as for two types in a JSON document


class _Rewritten(NamedTuple):
    """The columns of a row that the mistake has updated, and that were written again since.

    :ivar step: the newest step that has changed one of those columns
    """

    step: int = 0
    columns: frozenset[int] = frozenset()
    wrong: frozenset[int] = frozenset()  # those that lack the value from before the oldest step so far


_UNTOUCHED: Final = _Rewritten()


@dataclass(slots=True)
class _Track:
    """The state of one key after the steps so far. In a table without a key, several rows may have it."""

    found: int  # the rows that the server has
    used: int = 0  # how many of those a step has changed
    rows: list[tuple[int, _Row, _Rewritten]] = field(default_factory=list)  # put there by steps, with their chains
    freed_by: int | None = None  # the chain that has deleted its row
    was_gone: bool = False  # that chain has found no row to delete


class RowCheck(ABC):
    """One pass over batches, newest first, during which the undo changes no row. Methods raise ServerError."""

    def __init__(
        self, session: DbaSession, constraints: Constraints, repeated: RepeatedKeys, ledger: Ledger, *, lock: bool
    ) -> None:
        """Begin a pass that enters its findings in `ledger`. With `lock`, it locks the rows that it reads."""
        self._session = session
        self._constraints = constraints
        self._repeated = repeated
        self._ledger = ledger
        self._lock = FOR_UPDATE if lock else ""
        self._tracks: dict[UndoTable, dict[Forms, _Track]] = defaultdict(dict)
        self._has_stored_tracks = False
        # Of the current batch:
        self._moves: dict[int, dict[Role, list[KeyMove]]] = {}  # by the number of their key
        self._assignments: dict[int, Assignment] = {}  # by step

    @abstractmethod
    def _planned_rewrites(self, steps: range) -> Mapping[int, frozenset[int]]:
        """Return for each step the columns that an earlier check has decided to leave alone."""

    @abstractmethod
    def _follow_rewrites(
        self, table: UndoTable, chain: int, change: _Traced, row: _Row, newer: _Rewritten
    ) -> _Rewritten:
        """Return the columns of a row that were written again after the mistake, as far as this step shows them."""

    @abstractmethod
    def _missing_rows_are_deleted(self, table: UndoTable) -> bool:
        """Return whether a row that its key does not find needs no undo. Otherwise it is a conflict."""

    @abstractmethod
    def _reinserted(self, group: Group) -> list[int]:
        """Return the indexes of those deletes whose rows are known to exist again, with exactly their old values."""

    def add(self, groups: Iterable[Group], *, trace_all: bool = False) -> dict[int, Assignment]:
        """Check a batch. Return how to undo each traced update; the others get their group's changed columns."""
        self._store_tracks()
        self._moves = defaultdict(lambda: defaultdict(list))
        self._assignments = {}
        traced: dict[UndoTable, list[_Traced]] = defaultdict(list)
        for group in groups:
            is_traced = np.ones(len(group.steps), np.bool_) if trace_all else self._check_together(group)
            if is_traced.any():
                traced[group.table] += _whole_rows(group.subset(np.flatnonzero(is_traced).tolist()))
        for table, changes in traced.items():
            self._trace(table, sorted(changes, reverse=True))
        for rule, moves in self._moves.items():
            self._constraints.enter(self._ledger, rule, moves, lock=bool(self._lock))
        return self._assignments

    def _check_together(self, group: Group) -> Bools:
        """Enter the changes that need no tracing, and return for each change whether it does."""
        table = group.table
        # Changes that share a key with another change depend on their order, and are always traced.
        is_traced = self._repeated.among(group)
        if group.is_update and any(formula.inputs & table.mixed for formula in table.formulas_of(group.changed)):
            return np.ones_like(is_traced)  # neither image has the value that a generated column will get
        ends = self._affected_keys(group)
        # An insert or an update is traced too if its row has changed since, or is missing.
        if group.after is not None and not is_traced.all():
            is_traced |= ~self._find_unchanged(group, ends)
        is_plain = ~is_traced
        if group.after is None:
            for row in self._reinserted(group):
                # A traced delete is judged later, together with the other steps of its key.
                if is_plain[row]:
                    is_plain[row] = False
                    step = group.steps[row]
                    self._ledger.add_needless(step, chain=step, reason=Needless.RESTORED)
        if ends and is_plain.any():
            self._add_plain_moves(group.subset(np.flatnonzero(is_plain).tolist()), ends)
        return is_traced

    def _affected_keys(self, group: Group) -> list[KeyEnd]:
        """Return the table's unique and foreign keys. For updates, only those that have a column that is written."""
        ends = self._constraints.ends[group.table.name]
        if not group.is_update:
            return ends
        written = group.table.with_results(group.changed, group.run.table)
        return [end for end in ends if written.intersection(end.positions)]

    def _find_unchanged(self, group: Group, ends: Sequence[KeyEnd]) -> Bools:
        """Return for each insert or update whether the server has its row as it left it, in the columns that matter."""
        assert group.after is not None
        table = group.table
        inputs = (formula.inputs for formula in table.formulas_of(group.changed))
        compared = sorted(group.changed.union(table.key, *inputs, *(end.positions for end in ends)))
        keys = group.after.forms(table.key)
        found = set(table.lookup.rows(self._session, keys, table.fields_at(compared), self._lock))
        return np.fromiter(map(found.__contains__, group.after.forms(compared)), np.bool_, len(keys))

    def _add_plain_moves(self, group: Group, ends: Sequence[KeyEnd]) -> None:
        """Note which values of keys the undo of some untraced changes takes away, and which it brings back.

        Each of these changes is the only one to its row, so its step is also its chain.
        """
        for rule, role, positions in ends:
            present = group.after.forms(positions) if group.after else []
            restored = group.before.forms(positions) if group.before else []
            moves = self._moves[rule][role]
            for values, others, delta in ((present, restored, -1), (restored, present, 1)):
                pairs = zip(values, others or repeat(()), group.steps, strict=False)
                # An update that keeps a key's value does not move it, and a value with a NULL takes no part in a key.
                moves += [(own, step, step, delta) for own, other, step in pairs if own != other and NULL not in own]

    def _trace(self, table: UndoTable, changes: Sequence[_Traced]) -> None:
        """Fetch the rows of some changes, which are newest first, and undo the changes one by one in memory."""
        keys = {_key(table, row) for change in changes for row in (change.before, change.after) if row is not None}
        found = self._fetch(table, keys)
        planned = self._planned_rewrites(range(changes[-1].step, changes[0].step + 1))
        for change in changes:
            self._trace_change(table, change, found, planned.get(change.step))
        self._session.tick()

    def _trace_change(
        self, table: UndoTable, change: _Traced, found: Mapping[Forms, Sequence[_Row]], planned: frozenset[int] | None
    ) -> None:
        """Undo one change in memory, and enter its chain, its moves and any conflict.

        `found` has the server's rows by key. `planned` has the columns to leave alone, if an earlier check has any.
        """
        step = change.step
        chain = step
        row = None  # as it is before the undo of this change
        result = change.before  # and as it is afterwards
        rewritten = _UNTOUCHED
        # An insert or an update has left a row, which has to be found. A delete has not.
        if change.after is not None:
            chain, row, rewritten = self._take_row(table, change, found)
            if row is not None:
                rewritten = self._follow_rewrites(table, chain, change, row, rewritten)
                # The first check finds the rewritten columns itself. A recheck finds none, and follows the plan.
                untouched = rewritten.columns if planned is None else planned
                result = self._take_back(table, chain, change, row, untouched)
            elif not _changes_key(table, change) and self._missing_rows_are_deleted(table):
                # The row is missing, and can only have been deleted after the mistake. So there is nothing to undo.
                self._ledger.add_needless(step, chain, Needless.DELETED)
                return
            else:
                # The row may still exist under another key, or this update has changed its key, or it has vanished
                # since the first check.
                self._ledger.add_row_conflict(Conflict(chain, step, ConflictKind.ROW_GONE, ""))
        # The undo of an insert leaves no row.
        if result is not None:
            track = self._track(table, _key(table, result), found)
            # A delete and a newer insert with the same key count as one row, and so as one chain. In a table without a
            # key, equal rows are independent of each other.
            if change.after is None and track.freed_by is not None and table.has_key:
                chain = track.freed_by
                # The inserted row was deleted after the mistake. Only the user knows whether that delete was meant for
                # the old row too.
                if track.was_gone:
                    self._ledger.add_row_conflict(Conflict(chain, chain, ConflictKind.ROW_GONE, ""))
            track.freed_by = None
            track.rows.append((chain, result, rewritten))
        if chain != step:
            self._ledger.link(step, chain)
        self._add_moves(table, step, chain, row, result)

    def _take_row(
        self, table: UndoTable, change: _Traced, found: Mapping[Forms, Sequence[_Row]]
    ) -> tuple[int, _Row | None, _Rewritten]:
        """Take the row that an insert or an update has left from the track of its key. It is None if it is gone.

        That is the row as the undo of a newer step leaves it, or else one of the server's. Also return its chain, and
        the columns in which its newer steps have met later writes.
        """
        assert change.after is not None
        key = _key(table, change.after)
        track = self._track(table, key, found)
        on_server = found.get(key, ())
        chain = change.step
        row = None
        rewritten = _UNTOUCHED
        if track.rows:
            chain, row, rewritten = track.rows.pop()
        elif track.used < len(on_server):
            row = on_server[track.used]
            track.used += 1
        track.freed_by = chain if change.before is None else None  # the undo of an insert frees the key
        track.was_gone = row is None
        return chain, row, rewritten

    def _take_back(
        self, table: UndoTable, chain: int, change: _Traced, row: _Row, untouched: frozenset[int]
    ) -> _Row | None:
        """Return a row after the undo of an insert or an update, which does not write the `untouched` columns.

        The undo of an insert leaves no row, and returns None. If the row was changed again in a way that prevents the
        undo, enter the conflict, and go on as if the whole old row were back.
        """
        step, _, before, after, _ = change
        if changed := self._changed_again(table, change, row, untouched):
            self._ledger.add_row_conflict(_clash(table, chain, step, changed))
        elif before is not None and after is not None:
            # Later work has written every column that this update has changed.
            if untouched and not self._assignments[step].columns:
                self._ledger.add_needless(step, chain, Needless.RESTORED)
            return self._merge(table, step, row, before, after)
        return before

    def _changed_again(
        self, table: UndoTable, change: _Traced, row: _Row, untouched: frozenset[int]
    ) -> Collection[int]:
        """Return the columns whose later values keep a change from being undone.

        If an update has none, also note how to undo it. `row` is the row as it is now, after the undo of its newer
        steps.
        """
        assert change.after is not None
        later = {position for position in table.plain if row[position] != change.after[position]} | untouched
        # The undo of an insert would delete any later value. That is allowed only in the columns that the user keeps.
        if change.before is None:
            return later - table.kept
        # The `untouched` columns are not written, and `FirstCheck` judges them with all the steps of the row.
        if clashing := (later - untouched) & _compared(table, change.changed):
            return clashing
        return self._assign(table, change, later)

    def _assign(self, table: UndoTable, update: _Traced, later: set[int]) -> Collection[int]:
        """Note how to undo an update while the `later` columns keep their values, and return no columns.

        A generated column or a CHECK may depend on both kinds of column, so that the server has to compute it again.
        Where that is impossible, return those of the `later` columns that are in the way.
        """
        undone = update.changed - later
        stale = [formula for formula in table.formulas_of(undone) if formula.inputs & (later | table.mixed)]
        if not stale:
            self._assignments[update.step] = Assignment(table.with_results(undone, update.mapped))
            return ()
        results = [formula.position for formula in stale]
        has_check = any(formula.is_check for formula in stale)
        # Only MariaDB's CHECK constraints are formulas, because it does not test them on row events. And older servers
        # do not compute a generated column that a row event leaves out.
        needs_sql = has_check or not self._session.dialect.derives_columns_of_row_events
        # The key by which the row is found would change, or SQL is needed and would run the table's triggers.
        if any(position in table.key for position in results) or (needs_sql and table.may_have_triggers):
            inputs = {position for formula in stale for position in formula.inputs}
            # --column or --keep-column has chosen only some of the inputs that the mistake has changed.
            if inputs & table.mixed:
                raise CannotUndoError(
                    f"a generated column or a CHECK of {table.name} depends on {', '.join(table.names(inputs))}, and "
                    "the table's key or triggers keep it from being computed again",
                    Obstacle.GENERATED_COLUMN,
                    advice="Choose all of those, or none",
                )
            return later & inputs
        self._assignments[update.step] = Assignment(undone, is_sql=needs_sql)
        return ()

    def _merge(self, table: UndoTable, step: int, row: _Row, before: _Row, after: _Row) -> _Row:
        """Return a row after the undo of an update. A generated column is known only if all its inputs are the old."""
        columns = self._assignments[step].columns
        # A row has no forms for virtual and hidden columns, although those may be among the written ones.
        result = row | {position: before[position] for position in columns if position in before}
        for position, inputs in table.formulas_of(columns):
            # This leaves out CHECK constraints, and the virtual and hidden columns.
            if position in result:
                is_known = not inputs & table.mixed and all(
                    row[at] == after[at] and result[at] == before[at] for at in inputs
                )
                result[position] = before[position] if is_known else _UNKNOWN
        return result

    def _add_moves(self, table: UndoTable, step: int, chain: int, old: _Row | None, new: _Row | None) -> None:
        """Note which values of keys a traced step takes away and brings back, as it replaces `old` with `new`.

        A value with a NULL takes no part in a key. One with a generated column that only the server can compute is left
        out too. If it is a duplicate, the server rejects its batch, and the row becomes a conflict then.
        """
        for rule, role, positions in self._constraints.ends[table.name]:
            removed = _key_value(old, positions)
            added = _key_value(new, positions)
            if removed == added:
                continue
            for value, delta in ((removed, -1), (added, 1)):
                if NULL not in value and _UNKNOWN not in value:
                    self._moves[rule][role].append((value, step, chain, delta))

    def _fetch(self, table: UndoTable, keys: Collection[Forms]) -> dict[Forms, list[_Row]]:
        """Return the server's rows by key. Only in a table without a key can there be several, which are equal."""
        found: dict[Forms, list[_Row]] = {}
        for forms in table.lookup.rows(self._session, keys, list(table.fields.values()), self._lock):
            row = dict(zip(table.fields, forms, strict=True))
            rows = found.setdefault(_key(table, row), [])
            if not table.has_key or not rows:  # two spellings of a key find the same row
                rows.append(row)
        return found

    def _track(self, table: UndoTable, key: Forms, found: Mapping[Forms, Sequence[_Row]]) -> _Track:
        """Return the track of a key: from memory, from the ledger, or a new one with the rows that were `found`."""
        tracks = self._tracks[table]
        if key not in tracks:
            stored = self._ledger.stored_track(_track_name(table, key)) if self._has_stored_tracks else None
            tracks[key] = _Track(len(found.get(key, ()))) if stored is None else pickle.loads(stored)  # noqa: S301
        return tracks[key]

    def _store_tracks(self) -> None:
        """Move all tracks to the ledger if they take too much memory."""
        if sum(len(tracks) * len(table.fields) for table, tracks in self._tracks.items()) > _TRACKED_FORMS:
            for table, tracks in self._tracks.items():
                self._ledger.store_tracks((_track_name(table, key), pickle.dumps(one)) for key, one in tracks.items())
            self._tracks.clear()
            self._has_stored_tracks = True


class FirstCheck(RowCheck):
    """The check of all steps, before any is undone. It takes no locks, and decides which steps need no undo."""

    def __init__(
        self,
        session: DbaSession,
        constraints: Constraints,
        repeated: RepeatedKeys,
        ledger: Ledger,
        *,
        keeps_keys: Callable[[UndoTable], bool],
        finds_reinserted: bool,
    ) -> None:
        """Begin the check.

        :param keeps_keys: tells whether no row of a table can have got another key, so that a missing one was deleted
        :param finds_reinserted: also look for deleted rows that someone has put back, which costs a further query
        """
        super().__init__(session, constraints, repeated, ledger, lock=False)
        self._keeps_keys = keeps_keys
        self._finds_reinserted = finds_reinserted

    def _planned_rewrites(self, steps: range) -> Mapping[int, frozenset[int]]:  # noqa: ARG002
        """Return no columns, because there is no earlier check."""
        return {}

    def _missing_rows_are_deleted(self, table: UndoTable) -> bool:
        return self._keeps_keys(table)

    def _reinserted(self, group: Group) -> list[int]:
        assert group.before is not None
        table = group.table
        # In a table without a key, an equal row may be another one that was never deleted.
        if not self._finds_reinserted or not table.has_key:
            return []
        old = group.before
        found = set(table.lookup.rows(self._session, old.forms(table.key), table.fields_at(table.plain), self._lock))
        return [row for row, forms in enumerate(old.forms(table.plain)) if forms in found]

    def _follow_rewrites(
        self, table: UndoTable, chain: int, change: _Traced, row: _Row, newer: _Rewritten
    ) -> _Rewritten:
        """Add an update to what the newer steps of its row have found, and enter the result so far in the ledger.

        A column that was written again, but lacks this update's old value, makes the chain a suspect. An older update
        clears that suspicion if the column has the value from before that one.
        """
        step, _, before, after, changed = change
        if before is None or after is None:
            return newer
        # These are the columns of this update that were written again, as a newer step or the row itself shows.
        own = {at for at in _compared(table, changed) if at in newer.columns or row[at] != after[at]}
        if not own:
            return newer
        wrong = (newer.wrong - own) | {at for at in own if row[at] != before[at]}
        # Children may need the old value of such a column. It is not noted as rewritten, so the step becomes a conflict
        # at once, and its moves show the ledger that the parent does not come back.
        if self._is_referenced(table, wrong):
            return newer
        found = _Rewritten(newer.step if newer.columns else step, newer.columns | own, wrong)
        self._ledger.add_rewritten(step, own)
        self._ledger.suspect(chain, _clash(table, chain, found.step, wrong) if wrong else None)
        return found

    def _is_referenced(self, table: UndoTable, columns: frozenset[int]) -> bool:
        """Return whether a foreign key refers to one of these columns."""
        return any(
            role is Role.HOLDER and self._constraints.rules[rule].is_foreign and not columns.isdisjoint(positions)
            for rule, role, positions in self._constraints.ends[table.name]
        )


class Recheck(RowCheck):
    """A further check, just before steps are undone or shown. Any difference from the plan is a conflict."""

    def __init__(
        self,
        session: DbaSession,
        constraints: Constraints,
        repeated: RepeatedKeys,
        ledger: Ledger,
        *,
        plan: Ledger,
        lock: bool,
    ) -> None:
        """Begin the check. `plan` is the ledger of the `FirstCheck`."""
        super().__init__(session, constraints, repeated, ledger, lock=lock)
        self._plan = plan

    def unexpected_table(self) -> UndoTable | None:
        """Return a table whose traced rows are not as predicted, after the only batch of this check was undone."""
        for table, tracks in self._tracks.items():
            found = self._fetch(table, tracks)
            for key, track in tracks.items():
                rows = found.get(key, [])
                # The key must have the rows that no step has touched, and those that the steps have put there.
                if len(rows) != track.found - track.used + len(track.rows):
                    return table
                for (_, expected, _), row in zip(track.rows, rows, strict=False):
                    if any(form not in (row[position], _UNKNOWN) for position, form in expected.items()):
                        return table
        return None

    def _planned_rewrites(self, steps: range) -> Mapping[int, frozenset[int]]:
        return self._plan.rewritten(steps)

    def _missing_rows_are_deleted(self, table: UndoTable) -> bool:  # noqa: ARG002
        """Return False. The plan omits rows that were deleted before the first check, so this one has just vanished."""
        return False

    def _reinserted(self, group: Group) -> list[int]:  # noqa: ARG002
        """Return no rows. One that was put back since the first check shows as a conflict on its key."""
        return []

    def _follow_rewrites(
        self, table: UndoTable, chain: int, change: _Traced, row: _Row, newer: _Rewritten  # noqa: ARG002
    ) -> _Rewritten:  # fmt: skip
        """Find no rewritten columns, so that a column to undo is a conflict if it changed after the first check."""
        return newer


def _compared(table: UndoTable, changed: frozenset[int]) -> frozenset[int]:
    """Return the columns of an update in which a later value can be a conflict.

    A later time in a column with ON UPDATE CURRENT_TIMESTAMP would be there without the mistake too, so it stays.
    """
    others = changed - table.auto_updated
    # After a choice of columns, the images may hide the other columns that the update has changed.
    if others or table.is_narrowed:
        return others
    return changed  # the update has changed nothing else, so it has set that time on purpose


def _changes_key(table: UndoTable, change: _Traced) -> bool:
    """Return whether a change is an update that has given its row another key."""
    if change.before is None or change.after is None:
        return False
    return _key(table, change.before) != _key(table, change.after)


def _key_value(row: _Row | None, positions: Sequence[int]) -> Forms:
    """Return a row's value of a unique or foreign key. No row counts as NULL, which takes no part in a key."""
    return tuple(row[position] for position in positions) if row else (NULL,)


def _clash(table: UndoTable, chain: int, step: int, positions: Collection[int]) -> Conflict:
    """Return the conflict of a row in which some columns were changed again after the mistake."""
    names = table.names(positions)
    columns = json.dumps([column_name(table.name, name) for name in names])
    return Conflict(chain, step, ConflictKind.CHANGED, ", ".join(names), columns)


def _whole_rows(group: Group) -> Iterator[_Traced]:
    """Return the changes of a group one by one, each with the forms of all columns."""

    def rows(images: Images | None) -> Iterable[_Row | None]:
        if images is None:
            return repeat(None)
        positions = group.table.fields
        return (dict(zip(positions, row, strict=True)) for row in images.forms(positions))

    return map(_Traced, group.steps, repeat(group.run.table), rows(group.before), rows(group.after), group.changes())


def _key(table: UndoTable, row: _Row) -> Forms:
    return tuple(map(row.__getitem__, table.key))


def _track_name(table: UndoTable, key: Forms) -> str:
    return f"{table.name} {','.join(key)}"
