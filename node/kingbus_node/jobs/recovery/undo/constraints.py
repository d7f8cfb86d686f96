"""The unique and foreign keys that an undo must keep, and the server's counts of their values.

Each key is a numbered rule. A move is the effect of one undone change on one value of a key: a row gets that value, or
loses it. The holders of a value are the rows that have it in a unique key or as parents, and its children refer to it.

A unique key on an expression, a prefix or a hash is found to be taken only when the server rejects a row.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from pymysql.constants import ER

from kingbus_node.binlog.table_names import ChangeKind, TableName
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.foreign_keys import ForeignKey
from kingbus_node.dbserver.facts.tables import pads_with_spaces
from kingbus_node.jobs.recovery.inversion.forms import Field, Forms
from kingbus_node.jobs.recovery.inversion.lookup import FOR_SHARE, FOR_UPDATE, RowLookup, in_groups
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.ledger import KeyRule, Ledger, Role
from kingbus_node.jobs.recovery.undo.mistake import Mistake
from kingbus_node.jobs.recovery.undo.tables import UndoTable

type KeyMove = tuple[Forms, int, int, int]
"""A key's value without NULLs, a step, its chain, and +1 or -1."""

_WEIGHTS_PER_QUERY: Final = 500


class KeyEnd(NamedTuple):
    """The columns with which a table takes part in a key."""

    rule: int
    role: Role
    positions: Sequence[int]


@dataclass(frozen=True, slots=True)
class _Key:
    """The means to count the rows that have a value of one key.

    :ivar children: None for a unique key
    :ivar weights: for each column, the SQL that makes equal strings the same, with {} for one; '' if it needs none
    :ivar has_dependent_steps: one change may need another, so the ledger needs also the moves that look harmless
    """

    holders: RowLookup
    children: RowLookup | None
    weights: Sequence[str]
    has_dependent_steps: bool


class Constraints:
    """The keys of the tables in a mistake. Methods raise ServerError and OperationError.

    :ivar rules: the keys, unique ones first. A key's number is its index here
    :ivar ends: for each table, the keys in which it takes part
    """

    def __init__(self, session: DbaSession, mistake: Mistake, tables: Mapping[TableName, UndoTable]) -> None:
        """Add the unique keys of the tables in which the undo inserts or updates rows. Deleting a row breaks none."""
        self.rules: list[KeyRule] = []
        self.ends: dict[TableName, list[KeyEnd]] = {name: [] for name in tables}
        self._session = session
        self._keys: list[_Key] = []
        self._kinds: dict[TableName, set[ChangeKind]] = {name: set() for name in tables}
        for name, kind in mistake.counts():
            self._kinds[name].add(kind)
        transactions = Counter(part.table for part in mistake.parts if part.rows_left)
        for name, table in tables.items():
            if self._kinds[name] != {ChangeKind.INSERT}:
                # The rows that one transaction has only deleted existed together, so their keys cannot collide.
                has_dependent_steps = self._kinds[name] != {ChangeKind.DELETE} or transactions[name] > 1
                self._add_unique_keys(table, has_dependent_steps=has_dependent_steps)

    def _add_unique_keys(self, table: UndoTable, *, has_dependent_steps: bool) -> None:
        for index in table.matched.definition.unique_indexes:
            # Queries cannot use an invisible index or a hash, and there are no fields for an expression or for a
            # generated column that is not both stored and logged. Such a key is left to the server to enforce.
            if index.is_usable and (fields := _fields(table, index.columns)):
                self.ends[table.name].append(KeyEnd(len(self.rules), Role.HOLDER, _positions(fields)))
                self.rules.append(KeyRule(index.name, is_foreign=False))
                lookup = RowLookup(table.name, fields, index.name)
                self._keys.append(_Key(lookup, None, self._weights(table, fields), has_dependent_steps))

    def add_foreign_key(self, key: ForeignKey, parent: UndoTable | None, child: UndoTable | None) -> None:
        """Add a key, given those of its two tables that are in the mistake."""
        # The kinds are the mistake's. Undoing only deletes removes no parent, and undoing only inserts adds no child.
        may_lose_parent = parent is not None and self._kinds[parent.name] != {ChangeKind.DELETE}
        may_gain_child = child is not None and self._kinds[child.name] != {ChangeKind.INSERT}
        if not may_lose_parent and not may_gain_child:
            return
        ends = [(parent, key.referenced, Role.HOLDER), (child, key.columns, Role.CHILD)]
        known = [(table, _fields(table, columns), role) for table, columns, role in ends if table is not None]
        for table, fields, role in known:
            # The row events lack one of the key's columns.
            if not fields:
                raise CannotUndoError(
                    f"the foreign key {key.name} has a generated column of {table.name} that the binlog lacks",
                    Obstacle.GENERATED_COLUMN,
                )
            self.ends[table.name].append(KeyEnd(len(self.rules), role, _positions(fields)))
        table, fields, _ = known[0]  # both ends have the same types, so either will do for both
        holders = RowLookup(key.parent, _renamed(fields, key.referenced))
        children = RowLookup(key.child, _renamed(fields, key.columns))
        self.rules.append(KeyRule(f"{key.name} of {key.child}", is_foreign=True))
        # If both tables are undone, a child may need a parent that another step brings back.
        undoes_both_tables = parent is not None and child is not None
        self._keys.append(_Key(holders, children, self._weights(table, fields), undoes_both_tables))

    def _weights(self, table: UndoTable, fields: Sequence[Field]) -> list[str]:
        """Return for each column the SQL that gives a string's weight in its collation; '' if it has no text."""
        weights = []
        for field in fields:
            column = table.matched.definition.columns[field.position]
            text = f"{{}} COLLATE {column.collation}"
            if not field.is_string or column.charset == "binary":
                weights.append("")
            else:
                trimmed = f"RTRIM({text})" if pads_with_spaces(self._session, column) else text
                weights.append(f"HEX(WEIGHT_STRING({trimmed}))")
        return weights

    def enter(self, ledger: Ledger, rule: int, moves: Mapping[Role, Sequence[KeyMove]], *, lock: bool) -> None:
        """Enter the moves on one key that can matter, and the server's counts of their values.

        `lock` is set in the transaction that writes a batch, so that the counts stay true until it commits.
        """
        key = self._keys[rule]
        holding = moves.get(Role.HOLDER, ())
        referring = moves.get(Role.CHILD, ())
        # A parent is locked before its children are counted: a new child must lock it too, through the same index.
        holders = self._count_holders(key, holding, referring, lock=lock)
        children = self._count_children(key, holding, lock=lock)
        if not key.has_dependent_steps:
            # Only the server's rows can be in the way: a missing parent, a row with a unique value, or a child.
            # A child whose parent exists is safe.
            referring = [move for move in referring if move[0] not in holders]
            # A unique key is violated by another holder of the value, and a foreign key by the children of a parent
            # that the undo removes. Without any such row, none of the holders' moves can fail.
            rows_in_the_way = holders if key.children is None else children
            if not rows_in_the_way:
                holding = ()
            if not referring and not holding:
                return
        values = self._values(key, {*holders, *children, *(forms for forms, _, _, _ in (*holding, *referring))})
        for role, counts, own in ((Role.HOLDER, holders, holding), (Role.CHILD, children, referring)):
            ledger.add_counts(rule, role, {values[forms]: rows for forms, rows in counts.items()})
            ledger.add_moves(rule, role, ((values[forms], step, chain, delta) for forms, step, chain, delta in own))

    def _count_holders(
        self, key: _Key, holding: Sequence[KeyMove], referring: Sequence[KeyMove], *, lock: bool
    ) -> Counter[Forms]:
        """Count the server's rows that hold the values of some moves. Giving up a unique value needs no count."""
        held = [forms for forms, _, _, delta in holding if key.children is not None or delta > 0]
        holders = self._count(key.holders, held, FOR_UPDATE if lock else "")
        referred = {forms for forms, _, _, _ in referring}
        holders |= self._count(key.holders, referred, FOR_SHARE if lock else "")
        return holders

    def _count_children(self, key: _Key, holding: Sequence[KeyMove], *, lock: bool) -> Counter[Forms]:
        """Count the server's rows that refer to the values that parents lose. A unique key has no children."""
        if key.children is None:
            return Counter()
        # Without dependent steps, `enter` drops the moves if there are no children, so also count for returning values.
        values = [forms for forms, _, _, delta in holding if delta < 0 or not key.has_dependent_steps]
        return self._count(key.children, values, FOR_SHARE if lock else "")

    def _count(self, lookup: RowLookup, keys: Collection[Forms], lock: str) -> Counter[Forms]:
        """Return how many rows have each of some values. `lock` is the query's locking clause, or ''."""
        try:
            return lookup.count(self._session, keys, lock)
        except QueryError as error:
            if error.code != ER.NO_SUCH_TABLE:  # a parent table can be dropped while foreign_key_checks is off
                raise
            return Counter()

    def _values(self, key: _Key, keys: Collection[Forms]) -> dict[Forms, str]:
        """Return for each key a text that is the same for all keys that the server takes for equal."""
        # The key has no text column, so equal values have equal forms.
        if not any(key.weights):
            return {forms: ",".join(forms) for forms in keys}
        columns: list[Callable[[str], str]] = []
        for number, (field, weight) in enumerate(zip(key.holders.key, key.weights, strict=True)):
            if not weight:
                columns.append(str)  # the form itself
                continue
            strings = list({forms[number] for forms in keys})
            weighed = self._select(weight.format(field.literal(form)) for form in strings)
            columns.append(dict(zip(strings, weighed, strict=True)).__getitem__)
        return {forms: ",".join(column(form) for column, form in zip(columns, forms, strict=True)) for forms in keys}

    def _select(self, expressions: Iterable[str]) -> list[str]:
        """Have the server compute many expressions, whose values contain no comma, in a few queries."""
        queries = (f"SELECT CONCAT_WS(',', {', '.join(some)})" for some in in_groups(expressions, _WEIGHTS_PER_QUERY))
        return [value for query in queries for value in self._session.value(query).split(",")]


def _fields(table: UndoTable, columns: Sequence[str]) -> list[Field]:
    """Return the columns with these names in lower case.

    The list is empty if one of them is virtual, is missing from the row events, or is '', which stands for an
    expression.
    """
    named = {field.name.lower(): field for field in table.fields.values()}
    return [named[column] for column in columns] if named.keys() >= set(columns) else []


def _renamed(fields: Sequence[Field], names: Sequence[str]) -> list[Field]:
    return [field._replace(name=name) for field, name in zip(fields, names, strict=True)]


def _positions(fields: Iterable[Field]) -> list[int]:
    return [field.position for field in fields]
