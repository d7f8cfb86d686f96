"""Decide which changes of the transactions --table, --type and --keep-table select.

1. A change is selected if its table and its type are named.
2. The changes that it has caused, through triggers and foreign keys, belong to it, whatever their tables and types.
   A server logs them in the same statement, and maps their tables after the statement's own.
3. A spare server shows only the net effect of a transaction on a table. So that must be selected whole, or not at all.
4. A table that --keep-table names is never changed.

The decisions are made for the shape of a statement, which is the list of the tables that it has changed, and how.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cache, partial

from kingbus_node.binlog.table_names import ChangeKind, TableName, TablePattern
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey, read_foreign_keys
from kingbus_node.dbserver.facts.tables import has_triggers, read_table, read_trigger_bodies
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.original import OriginalTransaction, StatementShape, TableKind


class InseparableError(CannotUndoError):
    """The selected changes of a transaction cannot be told from its others. --whole-transactions overcomes that."""


class Selection:
    """Knows which tables are selected in each transaction. Methods raise ServerError and InseparableError.

    At first, those are only the named tables. `follow_statements` and `follow_cascades` add the effects of their
    changes.
    """

    def __init__(
        self,
        source: DbaSession,
        tables: Sequence[TablePattern],
        kept: Sequence[TablePattern],
        kinds: frozenset[ChangeKind],
        *,
        with_effects: bool,
    ) -> None:
        """Take the patterns of --table and of --keep-table, and the kinds of --type. Without any, all are selected.

        `with_effects` is false for chosen columns: the binlog does not say which column a trigger has reacted to.
        """
        self._source = source
        self._tables = tables
        self._kept = kept
        self._kinds = kinds if with_effects else frozenset()
        self._with_effects = with_effects
        self._selected: dict[tuple[StatementShape, TableName | None], frozenset[TableKind]] = {}  # `_selected_in`
        self._whole: set[str] = set()  # the transactions all of whose statements are selected
        self._effects: dict[str, set[TableName]] = {}  # by transaction, the tables that its selected changes reach
        self._reached: set[TableName] = set()  # by any transaction
        self._left_out: dict[str, set[TableName]] = {}  # the tables that only changes of other types reach
        self._keys_to = cache(self._read_keys_to)
        self._has_triggers = cache(self._may_have_triggers)
        self._trigger_bodies = cache(partial(read_trigger_bodies, source))

    @property
    def key(self) -> list[str]:
        """Identifies the tables that a spare server has to compare, and is stored there. It is empty for all tables."""
        options = {"table": self._tables, "keep": self._kept}
        words = [repr((name, one.database.pattern, one.table.pattern)) for name in options for one in options[name]]
        if not words:
            return []
        return sorted([*words, *map(str, self._kinds), f"effects {self._with_effects}"])

    @property
    def _follows_effects(self) -> bool:
        """Whether only some changes are selected, so that the effects of those have to be told from the others."""
        return self._with_effects and bool(self._tables or self._kinds)

    def wants(self, table: TableName, original: OriginalTransaction | None = None) -> bool:
        """Return whether a table has selected changes of a transaction, or by default of any."""
        if self._is_kept(table):
            return False
        if table.database is None and self._tables:  # a statement that names no table, such as GRANT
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
        if not self._follows_effects:
            return False
        remaining = []
        for original in originals:
            selected, others = self._split(original)
            # A transaction goes only if it has changed a named table, and --type leaves out all of those changes.
            if selected or not self._has_named_table(others):
                remaining.append(original)
            if not others and _can_select_whole(original, selected):
                self._whole.add(original.name)
            else:
                self._add_effects(original, _tables(selected))
                self._divide_parts(original, _tables(others))
        originals[:] = remaining
        return any(self.wants(table, original) for original in originals for table in original.other_tables)

    def _divide_parts(self, original: OriginalTransaction, tables: Collection[TableName]) -> None:
        """Note which of a transaction's changes are selected in some `tables`, which also have changes that are not."""
        for part in original.parts.values():
            if part.table in tables:
                part.selected = {
                    shape: frozenset(kind for table, kind in self._selected_in(shape, original) if table == part.table)
                    for _, shape in part.statements
                }

    def follow_cascades(self, incomplete: Mapping[OriginalTransaction, Collection[TableName]]) -> None:
        """Select the changes that only a spare server can show.

        `incomplete` has the transactions that need one, each with the tables whose rows its events do not have whole.
        """
        if not self._follows_effects:
            return
        for original, lacking in incomplete.items():
            # There is nothing to separate in a transaction that is selected whole, and DDL does not cascade.
            if original.name not in self._whole and not original.transaction.has_ddl:
                self._follow_cascades_of(original, lacking)

    def _follow_cascades_of(self, original: OriginalTransaction, lacking: Collection[TableName]) -> None:
        """Select the tables to which a transaction's selected changes may have cascaded.

        Refuse if the spare server has to compare a table that both selected and other changes may have reached. That is
        allowed only for a named table, and only if --type has left out nothing.
        """
        selected, others = self._split(original)
        is_narrowed_by_type = self._has_named_table(others)
        if others:
            self._check_unlogged_triggers(original, is_narrowed_by_type=is_narrowed_by_type)
        own_cascades = self._cascaded(selected)
        other_cascades = self._cascaded(others)
        reached_by_selected = own_cascades | _tables(selected)
        reached_by_others = other_cascades | _tables(others)
        compared = {*own_cascades, *other_cascades, *lacking}
        for table in sorted(reached_by_selected & reached_by_others & compared):
            if not self._is_kept(table) and (is_narrowed_by_type or not self._is_named(table)):
                raise _inseparable(original, str(table))
        self._add_effects(original, own_cascades)
        if is_narrowed_by_type:
            self._left_out[original.name] = reached_by_others - reached_by_selected

    def _check_unlogged_triggers(self, original: OriginalTransaction, *, is_narrowed_by_type: bool) -> None:
        """Refuse a part of a transaction if a change in statement format may have run triggers, which it hides."""
        for shape in original.statements:
            if not shape.is_text:
                continue
            changes = shape.changes if is_narrowed_by_type else self._selected_in(shape, original)
            for table in _tables(changes):
                if _is_single(table) and self._has_triggers(table):
                    raise _inseparable(original, f"the tables that the triggers of {table} write")

    def _add_effects(self, original: OriginalTransaction, tables: Iterable[TableName]) -> None:
        """Select some tables in one transaction, although --table does not name them."""
        for table in tables:
            if not self._is_named(table):
                self._effects.setdefault(original.name, set()).add(table)
                self._reached.add(table)

    def _split(self, original: OriginalTransaction) -> tuple[set[TableKind], set[TableKind]]:
        """Return a transaction's selected changes, and its others. A table and a type can be among both."""
        selected = set[TableKind]()
        others = set[TableKind]()
        for shape in original.statements:
            of_shape = self._selected_in(shape, original)
            selected |= of_shape
            others |= set(shape.changes) - of_shape
        return selected, others

    def _selected_in(self, shape: StatementShape, original: OriginalTransaction) -> frozenset[TableKind]:
        """Return the selected changes of a transaction's statements of one shape. Transactions share the decision."""
        target = original.unchanged_targets.get(shape)
        if (shape, target) not in self._selected:
            if target is not None and self._is_work_of_triggers(shape, target):
                is_selected = not self._kinds or ChangeKind.UPDATE in self._kinds
                self._selected[shape, target] = frozenset(shape.changes if is_selected else ())
            else:
                self._selected[shape, target] = self._select(shape, original)
        return self._selected[shape, target]

    def _is_work_of_triggers(self, shape: StatementShape, target: TableName) -> bool:
        """Return whether a statement has left the named table `target` as it was, and has only fired its triggers.

        An UPDATE does that if it sets the values that a row already has. The binlog does not show the type of such a
        statement, so it counts as an update. A statement under LOCK TABLES, or on several tables, can also map a table
        first that it does not change. So a trigger must name the table that was changed.
        """
        if not self._is_named(target):
            return False
        changed, _ = shape.changes[0]
        name = re.compile(rf"(?<![\w$]){re.escape(str(changed.table))}(?![\w$])", re.IGNORECASE)
        return any(map(name.search, self._trigger_bodies(target)))

    def _select(self, shape: StatementShape, original: OriginalTransaction) -> frozenset[TableKind]:
        """Return the selected changes of a statement: those of the named tables and types, and their effects."""
        selected: set[TableKind] = set()
        tables = list(dict.fromkeys(table for table, _ in shape.changes))
        for number, table in enumerate(tables):
            if not self._is_named(table):
                continue
            own = {change for change in shape.changes if change[0] == table}
            named = self._of_named_types(own)
            if shape.is_text:  # its types are only those that it may have, so one of them selects all
                if named:
                    selected |= own
                continue
            selected |= named
            effects = tables[number + 1 :]
            if effects and (self._has_triggers(table) or self._keys_to(table)):
                # The remaining tables have changed because of this one, so they are selected if and only if it is.
                if named:
                    selected |= self._select_effects(shape, original, effects, is_cause_whole=named == own)
                break
        return frozenset(selected)

    def _of_named_types(self, changes: set[TableKind]) -> set[TableKind]:
        return {(table, kind) for table, kind in changes if not self._kinds or kind in self._kinds}

    def _select_effects(
        self,
        shape: StatementShape,
        original: OriginalTransaction,
        effects: Sequence[TableName],
        *,
        is_cause_whole: bool,
    ) -> set[TableKind]:
        """Return a statement's changes to the tables `effects`, which its triggers or foreign keys have made.

        Refuse if only some of the changes that have caused them are selected, such as the deletes of a REPLACE.
        """
        if not is_cause_whole and not all(map(self._is_kept, effects)):
            raise _inseparable(original, ", ".join(map(str, effects)))
        return {(table, kind) for table, kind in shape.changes if table in effects}

    def _cascaded(self, changes: Iterable[TableKind]) -> set[TableName]:
        """Return the tables to which the source's foreign keys may pass some changes on."""
        waiting = list(changes)
        found = set[TableKind]()
        while waiting:
            parent, kind = waiting.pop()
            # The table of a statement is not known, so neither are its foreign keys.
            if not _is_single(parent):
                continue
            for key in self._keys_to(parent):
                if (key.on_delete and kind is ChangeKind.DELETE) or (key.on_update and kind is ChangeKind.UPDATE):
                    new = {(key.child, kind), (key.child, ChangeKind.UPDATE)} - found  # SET NULL updates the child
                    waiting += new
                    found |= new
        return _tables(found)

    def _is_named(self, table: TableName) -> bool:
        """Return whether --table names a table. Without that option, every table counts as named."""
        return not self._tables or any(pattern.may_match(table) for pattern in self._tables)

    def _has_named_table(self, changes: Iterable[TableKind]) -> bool:
        return any(self._is_named(table) for table, _ in changes)

    def _is_kept(self, table: TableName) -> bool:
        """Return whether --keep-table names a table."""
        return _is_single(table) and any(pattern.may_match(table) for pattern in self._kept)

    def _read_keys_to(self, parent: TableName) -> list[ForeignKey]:
        """Return the source's foreign keys that pass the deletes or updates of a table on to its children."""
        keys = read_foreign_keys(self._source, [parent], may_list=self._source.grants.has("PROCESS"))
        acting = (key for key in keys if key.on_delete or key.on_update)
        return [key for key in acting if str(key.parent).lower() == str(parent).lower()]

    def _may_have_triggers(self, table: TableName) -> bool:
        """Return whether a table has triggers, or may have had some that the source cannot show."""
        source = self._source  # which hides triggers from an account without the privilege
        is_unknown = not source.grants.has("TRIGGER", f"{table.database}.*") or read_table(source, table) is None
        return is_unknown or has_triggers(source, table)


def _can_select_whole(original: OriginalTransaction, selected: Collection[TableKind]) -> bool:
    """Return whether a transaction has selected changes, all to known tables, and no DDL."""
    return bool(selected) and not original.transaction.has_ddl and all(_is_single(table) for table, _ in selected)


def _is_single(table: TableName) -> bool:
    """Return whether a name means one table. It can also stand for a whole database, or for any table."""
    return all(table)


def _tables(changes: Iterable[TableKind]) -> set[TableName]:
    return {table for table, _ in changes}


def _inseparable(original: OriginalTransaction, tables: str) -> InseparableError:
    return InseparableError(
        f"--table or --type selects only a part of {original.name}, and Kingbus cannot tell which changes to {tables} "
        "belong to that part",
        Obstacle.STATEMENT,
    )
