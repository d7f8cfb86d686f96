"""Compare changes with the server's rows, and enter in a ledger what undoing them would do.

Most changes are the only one to their row, and find it as they left it. They are checked together, in the few columns
that matter. The others are traced one by one, newest first, over whole rows. Tracing alone would give the same result,
and also predicts the rows exactly, so that they can be compared after the undo.

A column that was written again after the mistake is left alone by all older steps of its row. It is a conflict unless
it has the value from before the oldest of them. Only the survey of the whole plan sees all those steps, so the survey
of a single batch follows its decisions.
"""

from __future__ import annotations

import json
import pickle
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import repeat
from typing import Final, NamedTuple, TypeAlias

import numpy as np

from kingbus_node.binlog.invert import MappedTable
from kingbus_node.binlog.table_names import column_name
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.recovery.inversion.forms import NULL, Forms
from kingbus_node.jobs.recovery.inversion.lookup import FOR_UPDATE
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.constraints import Constraints, KeyMove
from kingbus_node.jobs.recovery.undo.groups import Group, Images
from kingbus_node.jobs.recovery.undo.ledger import Conflict, ConflictKind, Ledger, Needless, Role
from kingbus_node.jobs.recovery.undo.repeated import RepeatedKeys
from kingbus_node.jobs.recovery.undo.tables import UndoTable

_Row: TypeAlias = dict[int, str]
"""The forms of a row, by position."""

_UNKNOWN: Final = "?"  # the form of a generated column that only the server can compute
_TRACKED_FORMS: Final = 200_000  # above this, tracks move from memory to the ledger


class Assignment(NamedTuple):
    """The way to undo an update of one row."""

    columns: frozenset[int]  # that get their old values
    is_sql: bool = False  # row events would leave generated columns stale, or would pass a CHECK constraint


class _Traced(NamedTuple):
    step: int
    mapped: MappedTable
    before: _Row | None
    after: _Row | None
    changed: frozenset[int]  # by an update; forms may not tell, as for two types in a JSON document


class _Rewritten(NamedTuple):
    """The columns of a row that the mistake has updated, and that were written again since."""

    step: int = 0  # the newest that has met one
    columns: frozenset[int] = frozenset()
    wrong: frozenset[int] = frozenset()  # those that lack the value from before the steps so far


_UNTOUCHED: Final = _Rewritten()


@dataclass(slots=True)
class _Track:
    """The state of one key after the steps so far. In a table without a key, several rows may have it."""

    found: int  # the rows that the server has
    used: int = 0  # how many of those a step has changed
    rows: list[tuple[int, _Row, _Rewritten]] = field(default_factory=list)  # put there by steps, with their chains
    freed_by: int | None = None  # the chain that has deleted its row
    was_gone: bool = False  # that chain has found no row to delete


class RowCheck:
    """One pass over batches, newest first, during which the undo changes no row. Methods raise ServerError."""

    def __init__(
        self,
        session: DbaSession,
        constraints: Constraints,
        repeated: RepeatedKeys,
        ledger: Ledger,
        *,
        lock: bool = False,
        plan: Ledger | None = None,
        keeps_keys: Callable[[UndoTable], bool] = lambda _table: False,
        finds_reinserted: bool = False,
    ) -> None:
        """`plan`: the ledger of an earlier survey of all steps. `keeps_keys` tells whether a table's missing rows must
        have been deleted. `finds_reinserted`: compare deleted rows too, which costs a further query.
        """
        self._plan = plan
        self._keeps_keys = keeps_keys
        self._finds_reinserted = finds_reinserted
        self._session = session
        self._constraints = constraints
        self._repeated = repeated
        self._ledger = ledger
        self._lock = FOR_UPDATE if lock else ""
        self._tracks: dict[UndoTable, dict[Forms, _Track]] = defaultdict(dict)
        self._has_stored_tracks = False
        self._moves: dict[int, dict[Role, list[KeyMove]]] = {}
        self._assignments: dict[int, Assignment] = {}

    def add(self, groups: Iterable[Group], *, trace_all: bool = False) -> dict[int, Assignment]:
        """RowCheck a batch. Return how to undo each traced update; the others get their group's changed columns."""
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

    def unexpected_table(self) -> UndoTable | None:
        """Return a table whose traced rows are not as predicted, after the only batch of this survey was undone."""
        for table, tracks in self._tracks.items():
            found = self._fetch(table, tracks)
            for key, track in tracks.items():
                rows = found.get(key, [])
                if len(rows) != track.found - track.used + len(track.rows):
                    return table
                for (_, expected, _), row in zip(track.rows, rows, strict=False):
                    if any(form not in (row[position], _UNKNOWN) for position, form in expected.items()):
                        return table
        return None

    def _check_together(self, group: Group) -> np.typing.NDArray[np.bool_]:
        """Enter the changes that need no tracing, and return which of them do."""
        table = group.table
        is_traced = self._repeated.among(group)
        written = table.with_results(group.changed, group.run.table)
        is_update = group.before is not None and group.after is not None
        if is_update and any(formula.inputs & table.mixed for formula in table.formulas_of(group.changed)):
            return np.ones_like(is_traced)
        ends = [
            end for end in self._constraints.ends[table.name] if not is_update or written.intersection(end.positions)
        ]
        if group.after is not None and not is_traced.all():
            inputs = (formula.inputs for formula in table.formulas_of(group.changed))
            compared = sorted(group.changed.union(table.key, *inputs, *(end.positions for end in ends)))
            keys = group.after.forms(table.key)
            fields = table.fields_at(compared)
            found = set(table.lookup.rows(self._session, keys, fields, self._lock))
            is_traced |= ~np.fromiter(map(found.__contains__, group.after.forms(compared)), np.bool_, len(keys))
        is_plain = ~is_traced
        if group.after is None and self._finds_reinserted and not table.lookup.is_scan:
            for row in self._reinserted(group):
                if is_plain[row]:
                    is_plain[row] = False
                    self._ledger.add_needless(group.steps[row], group.steps[row], Needless.RESTORED)
        if ends and is_plain.any():
            plain = group.subset(np.flatnonzero(is_plain).tolist())
            for rule, role, positions in ends:
                old, new = (images.forms(positions) if images else () for images in (plain.after, plain.before))
                moves = self._moves[rule][role]
                for values, others, delta in ((old, new, -1), (new, old, 1)):
                    pairs = zip(values, others or repeat(()), plain.steps, strict=False)
                    moves += [
                        (own, step, step, delta) for own, other, step in pairs if own != other and NULL not in own
                    ]
        return is_traced

    def _reinserted(self, group: Group) -> list[int]:
        """Return the indexes of the deleted rows that exist again, with exactly their old values."""
        assert group.before is not None
        table = group.table
        old = group.before
        found = set(table.lookup.rows(self._session, old.forms(table.key), table.fields_at(table.plain), self._lock))
        return [row for row, forms in enumerate(old.forms(table.plain)) if forms in found]

    def _trace(self, table: UndoTable, changes: Sequence[_Traced]) -> None:
        keys = {_key(table, row) for change in changes for row in (change.before, change.after) if row is not None}
        found = self._fetch(table, keys)
        planned = self._plan.rewritten(range(changes[-1].step, changes[0].step + 1)) if self._plan else {}
        for change in changes:
            step, _, before, after, _ = change
            chain = step
            row = None
            result = before
            rewritten = _UNTOUCHED
            if after is not None:
                track = self._track(table, _key(table, after), found)
                if track.rows:
                    chain, row, rewritten = track.rows.pop()
                elif track.used < len(rows := found.get(_key(table, after), ())):
                    row = rows[track.used]
                    track.used = track.used + 1
                track.freed_by, track.was_gone = chain if before is None else None, row is None
                if row is not None:
                    if self._plan is None:
                        rewritten = self._follow_rewrites(table, chain, change, row, rewritten)
                    result = self._take_back(table, chain, change, row, planned.get(step, rewritten.columns))
                elif (before is None or _key(table, before) == _key(table, after)) and self._keeps_keys(table):
                    self._ledger.add_needless(step, chain, Needless.DELETED)
                    continue
                else:
                    self._ledger.add_row_conflict(Conflict(chain, step, ConflictKind.ROW_GONE, ""))
            if result is not None:
                track = self._track(table, _key(table, result), found)
                if after is None and track.freed_by is not None and not table.lookup.is_scan:
                    chain = track.freed_by  # the mistake has replaced the row
                    if track.was_gone:  # only the user knows whether that delete was meant for the old row too
                        self._ledger.add_row_conflict(Conflict(chain, chain, ConflictKind.ROW_GONE, ""))
                track.freed_by = None
                track.rows.append((chain, result, rewritten))
            if chain != step:
                self._ledger.link(step, chain)
            self._add_moves(table, step, chain, row, result)
        self._session.tick()

    def _follow_rewrites(
        self, table: UndoTable, chain: int, change: _Traced, row: _Row, newer: _Rewritten
    ) -> _Rewritten:
        """Add an update to what the newer steps of its row have found, and enter the result so far in the ledger."""
        step, _, before, after, changed = change
        if before is None or after is None:
            return newer
        own = {at for at in _compared(table, changed) if at in newer.columns or row[at] != after[at]}
        if not own:
            return newer
        wrong = newer.wrong - own | {at for at in own if row[at] != before[at]}
        for rule, role, positions in self._constraints.ends[table.name]:
            if role is Role.HOLDER and self._constraints.rules[rule].is_foreign and not wrong.isdisjoint(positions):
                return newer  # a conflict at once, whose moves show the ledger that the parent does not come back
        found = _Rewritten(newer.step if newer.columns else step, newer.columns | own, wrong)
        self._ledger.add_rewritten(step, own)
        self._ledger.suspect(chain, _clash(table, chain, found.step, wrong) if wrong else None)
        return found

    def _take_back(self, table: UndoTable, chain: int, change: _Traced, row: _Row, left: frozenset[int]) -> _Row | None:
        """Return a row after the undo of an insert or an update, in which the columns `left` are not written."""
        step, _, before, after, _ = change
        if changed := self._changed_again(table, change, row, left):
            self._ledger.add_row_conflict(_clash(table, chain, step, changed))
        elif before is not None and after is not None:
            if left and not self._assignments[step].columns:
                self._ledger.add_needless(step, chain, Needless.RESTORED)
            return self._merge(table, step, row, before, after)
        return before

    def _changed_again(self, table: UndoTable, change: _Traced, row: _Row, left: frozenset[int]) -> Collection[int]:
        """Return the columns whose later values keep a change from being undone. Or else note how to undo it."""
        step, mapped, before, after, changed = change
        assert after is not None
        later = {position for position in table.plain if row[position] != after[position]} | left
        if before is None:
            return later - table.kept
        if clashing := (later - left) & _compared(table, changed):
            return clashing
        undone = changed - later
        stale = [formula for formula in table.formulas_of(undone) if formula.inputs & (later | table.mixed)]
        if not stale:
            self._assignments[step] = Assignment(table.with_results(undone, mapped))
            return ()
        results = [formula.position for formula in stale]
        is_derived = None not in results and self._session.dialect.derives_columns_of_row_events
        if any(position in table.key for position in results) or (table.may_have_triggers and not is_derived):
            inputs = {position for formula in stale for position in formula.inputs}
            if inputs & table.mixed:
                raise CannotUndoError(
                    f"a generated column or a CHECK of {table.name} depends on {', '.join(table.names(inputs))}, and "
                    "the table's key or triggers keep it from being computed again. Choose all of those, or none",
                    Obstacle.GENERATED_COLUMN,
                )
            return later & inputs
        self._assignments[step] = Assignment(undone, is_sql=not is_derived)
        return ()

    def _merge(self, table: UndoTable, step: int, row: _Row, before: _Row, after: _Row) -> _Row:
        """Return a row after the undo of an update."""
        columns = self._assignments[step].columns
        result = row | {position: before[position] for position in columns if position in before}
        for position, inputs in table.formulas_of(columns):
            if position in result:
                is_known = not inputs & table.mixed and all(
                    row[at] == after[at] and result[at] == before[at] for at in inputs
                )
                result[position] = before[position] if is_known else _UNKNOWN
        return result

    def _add_moves(self, table: UndoTable, step: int, chain: int, old: _Row | None, new: _Row | None) -> None:
        for rule, role, positions in self._constraints.ends[table.name]:
            values = [tuple(row[position] for position in positions) if row else (NULL,) for row in (old, new)]
            for value, delta in zip(values, (-1, 1), strict=True):
                if values[0] != values[1] and NULL not in value and _UNKNOWN not in value:
                    self._moves[rule][role].append((value, step, chain, delta))

    def _fetch(self, table: UndoTable, keys: Collection[Forms]) -> dict[Forms, list[_Row]]:
        found: dict[Forms, list[_Row]] = {}
        for forms in table.lookup.rows(self._session, keys, list(table.fields.values()), self._lock):
            row = dict(zip(table.fields, forms, strict=True))
            rows = found.setdefault(_key(table, row), [])
            if table.lookup.is_scan or not rows:  # two spellings of a key find the same row
                rows.append(row)
        return found

    def _track(self, table: UndoTable, key: Forms, found: Mapping[Forms, Sequence[_Row]]) -> _Track:
        tracks = self._tracks[table]
        if key not in tracks:
            stored = self._ledger.stored_track(_track_name(table, key)) if self._has_stored_tracks else None
            tracks[key] = _Track(len(found.get(key, ()))) if stored is None else pickle.loads(stored)  # noqa: S301
        return tracks[key]

    def _store_tracks(self) -> None:
        if sum(len(tracks) * len(table.fields) for table, tracks in self._tracks.items()) > _TRACKED_FORMS:
            for table, tracks in self._tracks.items():
                self._ledger.store_tracks((_track_name(table, key), pickle.dumps(one)) for key, one in tracks.items())
            self._tracks.clear()
            self._has_stored_tracks = True


def _compared(table: UndoTable, changed: frozenset[int]) -> frozenset[int]:
    """Return the columns of an update in which a later value can be a conflict. A later time of ON UPDATE
    CURRENT_TIMESTAMP would be there without the mistake too, so it stays.
    """
    return changed - table.auto_updated if table.is_narrowed else changed - table.auto_updated or changed


def _clash(table: UndoTable, chain: int, step: int, positions: Collection[int]) -> Conflict:
    names = table.names(positions)
    columns = json.dumps([column_name(table.name, name) for name in names])
    return Conflict(chain, step, ConflictKind.CHANGED, ", ".join(names), columns)


def _whole_rows(group: Group) -> Iterator[_Traced]:
    def rows(images: Images | None) -> Iterable[_Row | None]:
        positions = group.table.fields
        return (dict(zip(positions, row, strict=True)) for row in images.forms(positions)) if images else repeat(None)

    return map(_Traced, group.steps, repeat(group.run.table), rows(group.before), rows(group.after), group.changes())


def _key(table: UndoTable, row: _Row) -> Forms:
    return tuple(map(row.__getitem__, table.key))


def _track_name(table: UndoTable, key: Forms) -> str:
    return f"{table.name} {','.join(key)}"
