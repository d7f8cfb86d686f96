"""Decide which changes of the transactions --table, --type and --keep-table select.

1. A change is selected if its table and its type are named.
2. The changes that it has caused, through triggers and foreign keys, belong to it, whatever their tables and types.
   A server logs them in the same statement, and maps their tables after the statement's own.
3. A spare server shows only the net effect of a transaction on a table. So that must be selected whole, or not at all.
4. A table that --keep-table names is never changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache

from kingbus_node.binlog.table_names import ChangeKind, TableName, TablePattern
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey, read_foreign_keys
from kingbus_node.dbserver.facts.tables import has_triggers, read_table
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.original import OriginalTransaction, StatementShape, TableKind


class InseparableError(CannotUndoError):
    """The selected changes of a transaction cannot be told from its others. --whole-transactions overcomes that."""


class Selection:
    """Methods raise ServerError and InseparableError."""

    def __init__(
        self,
        source: DbaSession,
        tables: Sequence[TablePattern],
        kept: Sequence[TablePattern],
        kinds: frozenset[ChangeKind],
        *,
        with_effects: bool,
    ) -> None:
        """`with_effects` is false for chosen columns: the binlog does not say which column a trigger has reacted to."""
        self._source = source
        self._tables = tables
        self._kept = kept
        self._kinds = kinds if with_effects else frozenset()
        self._with_effects = with_effects
        self._selected: dict[StatementShape, frozenset[TableKind]] = {}
        self._whole: set[str] = set()  # the transactions all of whose statements are selected
        self._effects: dict[str, set[TableName]] = {}  # by transaction, the tables that its selected changes reach
        self._reached: set[TableName] = set()  # by any transaction
        self._left_out: dict[str, set[TableName]] = {}  # the tables that only changes of other types reach
        self._keys_to, self._has_triggers = cache(self._read_keys_to), cache(self._may_have_triggers)

    @property
    def key(self) -> list[str]:
        """Identifies the tables that a spare server has to compare. It is empty if those are all."""
        options = {"table": self._tables, "keep": self._kept}
        words = [repr((name, one.database.pattern, one.table.pattern)) for name in options for one in options[name]]
        return sorted([*words, *map(str, self._kinds), f"effects {self._with_effects}"]) if words else []

    def wants(self, table: TableName, original: OriginalTransaction | None = None) -> bool:
        """Return whether a table has selected changes of a transaction, or by default of any."""
        if self._is_kept(table):
            return False
        if table.database is None and self._tables:
            return False
        if original is None:
            return self._is_named(table) or bool(self._whole) or table in self._reached
        if original.name in self._whole or table in self._effects.get(original.name, ()):
            return True
        return self._is_named(table) and table not in self._left_out.get(original.name, ())

    def follow_statements(self, originals: list[OriginalTransaction]) -> bool:
        """Select the logged changes, and remove the transactions that only have other types of change. Return whether
        the transactions must be read again, because they have selected changes in tables that were passed over.
        """
        if not self._with_effects or not (self._tables or self._kinds):
            return False
        remaining = []
        for original in originals:
            selected, others = self._split(original)
            if selected or not any(self._is_named(table) for table, _ in others):
                remaining.append(original)
            if selected and not others and not original.transaction.has_ddl and all(all(one) for one, _ in selected):
                self._whole.add(original.name)
                continue
            self._add_effects(original, _tables(selected))
            for part in (part for part in original.parts.values() if part.table in _tables(others)):
                part.selected = {
                    shape: frozenset(kind for table, kind in self._selected[shape] if table == part.table)
                    for _, shape in part.statements
                }
        originals[:] = remaining
        return any(self.wants(table, original) for original in originals for table in original.other_tables)

    def follow_cascades(self, incomplete: Mapping[OriginalTransaction, Collection[TableName]]) -> None:
        """Select the changes that only a spare server can show. `incomplete` is the result of `find_incomplete`."""
        for original, lacking in incomplete.items() if self._with_effects and (self._tables or self._kinds) else ():
            if original.name in self._whole or original.transaction.has_ddl:
                continue
            selected, others = self._split(original)
            by_type = any(self._is_named(table) for table, _ in others)
            for shape in (shape for shape in original.statements if shape.is_text and others):
                for table in _tables(shape.changes if by_type else self._selected[shape]):
                    if all(table) and self._has_triggers(table):
                        raise _inseparable(original, f"the tables that the triggers of {table} write")
            own = self._cascaded(selected)
            foreign = self._cascaded(others)
            reached = own | _tables(selected)
            shared = foreign | _tables(others)
            for table in sorted(reached & shared & {*own, *foreign, *lacking}):
                if not self._is_kept(table) and (by_type or not self._is_named(table)):
                    raise _inseparable(original, str(table))
            self._add_effects(original, own)
            if by_type:
                self._left_out[original.name] = shared - reached

    def _add_effects(self, original: OriginalTransaction, tables: Iterable[TableName]) -> None:
        for table in tables:
            if not self._is_named(table):
                self._effects.setdefault(original.name, set()).add(table)
                self._reached.add(table)

    def _split(self, original: OriginalTransaction) -> tuple[set[TableKind], set[TableKind]]:
        """Return a transaction's selected changes, and its others. A table and a type can be among both."""
        selected = set[TableKind]()
        others = set[TableKind]()
        for shape in original.statements:
            if shape not in self._selected:
                self._selected[shape] = self._select(shape, original)
            selected |= self._selected[shape]
            others |= set(shape.changes) - self._selected[shape]
        return selected, others

    def _select(self, shape: StatementShape, original: OriginalTransaction) -> frozenset[TableKind]:
        selected: set[TableKind] = set()
        tables = list(dict.fromkeys(table for table, _ in shape.changes))
        for number, table in enumerate(tables):
            if not self._is_named(table):
                continue
            own = {change for change in shape.changes if change[0] == table}
            named = {change for change in own if not self._kinds or change[1] in self._kinds}
            if shape.is_text:  # whose types are only those that it may have
                selected |= own if named else set()
                continue
            selected |= named
            effects = tables[number + 1 :]
            if effects and (self._has_triggers(table) or self._keys_to(table)):
                if named and named != own and not all(map(self._is_kept, effects)):  # as after REPLACE
                    raise _inseparable(original, ", ".join(map(str, effects)))
                selected |= {change for change in shape.changes if named and change[0] in effects}
                break
        return frozenset(selected)

    def _cascaded(self, changes: Iterable[TableKind]) -> set[TableName]:
        """Return the tables to which the source's foreign keys may pass some changes on."""
        waiting = list(changes)
        found = set[TableKind]()
        while waiting:
            parent, kind = waiting.pop()
            for key in self._keys_to(parent) if all(parent) else ():
                if (key.on_delete and kind is ChangeKind.DELETE) or (key.on_update and kind is ChangeKind.UPDATE):
                    new = {(key.child, kind), (key.child, ChangeKind.UPDATE)} - found  # SET NULL updates the child
                    waiting += new
                    found |= new
        return _tables(found)

    def _is_named(self, table: TableName) -> bool:
        return not self._tables or any(pattern.may_match(table) for pattern in self._tables)

    def _is_kept(self, table: TableName) -> bool:
        return all(table) and any(pattern.may_match(table) for pattern in self._kept)

    def _read_keys_to(self, parent: TableName) -> list[ForeignKey]:
        keys = read_foreign_keys(self._source, [parent], may_list=self._source.grants.has("PROCESS"))
        acting = (key for key in keys if key.on_delete or key.on_update)
        return [key for key in acting if str(key.parent).lower() == str(parent).lower()]

    def _may_have_triggers(self, table: TableName) -> bool:
        source = self._source  # which hides triggers from an account without the privilege
        is_unknown = not source.grants.has("TRIGGER", f"{table.database}.*") or read_table(source, table) is None
        return is_unknown or has_triggers(source, table)


def _tables(changes: Iterable[TableKind]) -> set[TableName]:
    return {table for table, _ in changes}


def _inseparable(original: OriginalTransaction, tables: str) -> InseparableError:
    return InseparableError(
        f"--table or --type selects only a part of {original.name}, and Kingbus cannot tell which changes to {tables} "
        "belong to that part",
        Obstacle.STATEMENT,
    )
