"""Follows a source's schema through a backup's definitions and the log, and notes which table needs which.

One table needs another if a filter that hides the other would stop the replay, or would leave the first with other rows
than the source had. The answer errs towards too many tables, which only take time to restore.
"""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Final

from kingbus_node.binlog.changed_tables import ChangeParser, Statement, changed_tables
from kingbus_node.binlog.filtering.references import merged_tables
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.jobs.recovery.restore.tables.clauses import KeyClause, SqlText

_ROW_CHANGES: Final = frozenset(ChangeKind) - {ChangeKind.DDL}
_Changes = Mapping[TableName, Collection[ChangeKind]]


class Need(Enum):
    """The reasons why a table needs another. Each value is a sentence about the other, with a place for the first."""

    PART = "{} cannot be opened without it"  # a sequence, or a part of a MERGE table
    MERGE = "{} is a part of it"
    MOVE = "a rename or an exchange moves rows between it and {}"
    COPY = "{} is created from it"
    STATEMENT = "a change in statement format uses it together with {}"
    CASCADE = "its changes may cascade to {}"
    RENAMED_PARENT = "{} has a foreign key to it, and it or one of its columns is renamed"
    PARENT = "{} has a foreign key to it, which the replay has to check"  # only with foreign_key_checks


@dataclass(slots=True)
class Relation:
    """A table, a sequence or a view."""

    query: SqlText | None = None  # of a view
    keys: list[KeyClause] = field(default_factory=list)
    parts: set[TableName] = field(default_factory=set)  # see `Need.PART`
    triggers: dict[str, tuple[frozenset[ChangeKind], SqlText]] = field(default_factory=dict)  # by lower-case name
    is_versioned: bool = False

    @property
    def is_view(self) -> bool:
        return self.query is not None


class Dependencies:
    """Holds the schema so far, and the dependencies that its history has shown.

    All names in it have passed through `fold`, which makes them lower case if the source ignores their case. A
    statement's `gtid` is '' if it has none, as in the backup.
    """

    def __init__(self, fold: Callable[[TableName], TableName]) -> None:
        self.relations: dict[TableName, Relation] = {}
        self.removed: dict[TableName, str] = {}
        """The tables that were dropped or renamed, with the GTID that last did so."""
        self.needs: dict[TableName, dict[TableName, Need]] = defaultdict(dict)
        self.checked: set[TableName] = set()
        """The tables that get other rows or keys unless they are replayed with the source's foreign_key_checks."""
        self.obstacles: dict[TableName, str] = {}
        """The tables that no filter can replay, with a sentence that says why. `ANY_TABLE` stands for all."""
        self.view_renames: dict[str, list[TableName]] = {}
        """The names in each transaction that renames only views, by its GTID."""
        self._fold = fold
        self._routines: dict[TableName, dict[str, SqlText]] = {}  # by lower-case name, and by kind
        self._children: dict[TableName, set[TableName]] = defaultdict(set)  # it may list some that are none any more
        self._cascaded: set[tuple[TableName, ChangeKind]] = set()  # since the last change to a foreign key

    def take_rows(self, table: TableName, kind: ChangeKind) -> None:
        """Take account of a change to a table's rows, whose cascades no binlog has."""
        for parent, child in self._cascades(table, kind, self._cascaded):
            self._need(child, [parent], Need.CASCADE, checked=True)

    def affected_by_rows(self, table: TableName, kind: ChangeKind) -> set[TableName]:
        """Return a table, and those to which a change of its rows may cascade in the schema so far."""
        return {self._fold(table), *(child for _, child in self._cascades(table, kind, set()))}

    def affected_by(self, statement: Statement) -> set[TableName]:
        """Return the tables of the schema so far that a statement may change, also through triggers, views, routines
        and foreign keys. A name with None says that its text does not tell.
        """
        changes = {self._fold(table): kinds for table, kinds in changed_tables(statement)}
        rows = {table: kinds for table, kinds in changes.items() if kinds != (ChangeKind.DDL,)}
        # A name without a table stands for all tables of a database, as after DROP DATABASE.
        found = {name for name in self.relations if name in changes or name._replace(table=None) in changes}
        reach = _Reach(self.relations, self._routines, self._fold)
        try:
            for text in statement.readings if rows else ():
                reach.add(rows, SqlText(text, statement))
        except NotUnderstoodError, RecursionError:
            # The text cannot be parsed, or its views, triggers and routines are nested too deeply to follow.
            found.add(ANY_TABLE)
        found.update(*(self.affected_by_rows(table, kind) for table, kinds in reach.written.items() for kind in kinds))
        return {name for name in found if None in name or (name in self.relations and not self._is_view(name))}

    def _cascades(
        self, table: TableName, kind: ChangeKind, seen: set[tuple[TableName, ChangeKind]]
    ) -> Iterator[tuple[TableName, TableName]]:
        """Yield each parent and child between which a change may cascade. Add the changes to those that were `seen`."""
        waiting = [(self._fold(table), kind)]
        while waiting:
            if (change := waiting.pop()) in seen:
                continue
            seen.add(change)
            parent, kind = change
            # In a system-versioned table of MariaDB, a delete is logged as an update of the row's period.
            if kind is ChangeKind.UPDATE and parent in self.relations and self.relations[parent].is_versioned:
                waiting.append((parent, ChangeKind.DELETE))
            for child, key in self.keys_to(parent):
                if kind in key.cascades:
                    yield parent, child
                    # CASCADE passes the same change on, and SET NULL updates the child's rows.
                    waiting += [(child, kind), (child, ChangeKind.UPDATE)]

    def take_statement(self, statement: Statement, gtid: str) -> None:
        """Take account of any statement but the server's own BEGIN, COMMIT, SAVEPOINT and XA."""
        earlier = None
        try:
            # Text that is not ASCII may be in the session's character set or in UTF-8. The second reading counts only
            # if it names other tables than the first.
            for text in statement.readings:
                parser = ChangeParser(text, statement)
                changes = parser.changes()
                if changes != earlier:
                    tables = [self._fold(change.table) for change in changes]
                    self._take_definition(parser, tables, SqlText(text, statement), gtid)
                    rows = {self._fold(table): kinds for table, kinds in changes if kinds != (ChangeKind.DDL,)}
                    # The statement changes rows, as DML in statement format or a CREATE TABLE ... SELECT does.
                    if rows:
                        self._take_change(rows, SqlText(text, statement), parser.verb, gtid)
                earlier = changes
        except NotUnderstoodError, RecursionError:
            # The text cannot be parsed, or its views, triggers and routines are nested too deeply to follow.
            self.obstacles.setdefault(ANY_TABLE, f"{_describe(gtid)} does not show which tables it changes")

    def keys_to(self, parent: TableName) -> Iterator[tuple[TableName, KeyClause]]:
        """Yield the foreign keys that refer to a table, each with its own table."""
        for child in sorted(self._children.get(parent, ())):
            if child in self.relations:
                yield from ((child, key) for key in self.relations[child].keys if key.parent == parent)

    def _need(self, table: TableName, others: Iterable[TableName], need: Need, *, checked: bool = False) -> None:
        """Note that a table needs `others`. The first reason stays, unless it is only `Need.PARENT`, the weakest.

        `checked` says that the table must also be replayed with the source's foreign_key_checks.
        """
        for other in map(self._fold, others):
            if other != table and self.needs[table].get(other, Need.PARENT) is Need.PARENT:
                self.needs[table][other] = need
        if checked:
            self.checked.add(table)

    def _take_definition(self, parser: ChangeParser, tables: list[TableName], sql: SqlText, gtid: str) -> None:
        """Apply a DDL statement to the schema. `parser` has read its beginning, and `tables` are those it changes."""
        match parser.verb, parser.kind:
            case "CREATE" | "DROP", "DATABASE" | "SCHEMA" if tables:  # a CREATE changes tables only with OR REPLACE
                self._drop_database(tables[0].database, gtid)
            case "CREATE", "FUNCTION" | "PROCEDURE" | "PACKAGE":
                self._create_routine(parser, sql)
            case "DROP", "FUNCTION" | "PROCEDURE":
                self._routines.get(_lower(parser.name()), {}).pop(parser.kind, None)
            case "CREATE", "TRIGGER" if tables:
                self._create_trigger(parser, tables[0], sql)
            case "DROP", "TRIGGER":
                self._drop_trigger(parser.subject)
            case "CREATE" | "ALTER", "VIEW":
                self.relations[tables[0]] = Relation(query=_body(parser, sql, sql.statement.database))
            case "CREATE", "TABLE" | "SEQUENCE":
                self._create(parser, tables[0], sql)
            case "ALTER", "TABLE":
                self._alter(tables[0], tables[1:], sql, gtid)
            case "RENAME", "TABLE" | "TABLES":
                self._rename_all(tables, gtid)
            case "DROP", "TABLE" | "TABLES" | "SEQUENCE" | "VIEW" if not parser.temporary:
                # With IF EXISTS, a name may be that of an object of the other kind, which stays.
                self._remove([name for name in tables if self._is_view(name) == (parser.kind == "VIEW")], gtid)

    def _drop_database(self, database: str | None, gtid: str) -> None:
        self._remove([name for name in self.relations if name.database == database], gtid)

    def _create_routine(self, parser: ChangeParser, sql: SqlText) -> None:
        """Store the body of a function, a procedure or a package, unless IF NOT EXISTS keeps an earlier one."""
        kind = parser.kind
        if parser.skip("BODY"):
            kind += " BODY"
        # The parser has read IF NOT EXISTS already, except after PACKAGE BODY.
        keeps_earlier = parser.skip("IF", "NOT", "EXISTS") or parser.if_exists
        name = parser.name()
        bodies = self._routines.setdefault(_lower(name), {})
        if not keeps_earlier or kind not in bodies:
            bodies[kind] = _body(parser, sql, name.database)

    def _create_trigger(self, parser: ChangeParser, table: TableName, sql: SqlText) -> None:
        """Store a trigger with its table. One on a table that the schema lacks is ignored."""
        if table in self.relations:
            trigger = sql.trigger_events(), _body(parser, sql, table.database)
            self.relations[table].triggers[(parser.subject.table or "").lower()] = trigger

    def _drop_trigger(self, trigger: TableName) -> None:
        """Remove a trigger. DROP TRIGGER does not name its table, so all of its database are searched."""
        database = self._fold(trigger).database
        trigger_name = (trigger.table or "").lower()
        for name, relation in self.relations.items():
            if relation.triggers and name.database == database:
                relation.triggers.pop(trigger_name, None)

    def _rename_all(self, names: list[TableName], gtid: str) -> None:
        """Apply a RENAME TABLE, in whose `names` each old name is followed by the new one."""
        known = [self.relations[name] for name in names if name in self.relations]
        # The filter can skip a rename of views only if it has a GTID.
        if gtid and known and all(relation.is_view for relation in known):
            self.view_renames[gtid] = names
        for old, new in zip(names[::2], names[1::2], strict=True):
            self._rename(old, new, gtid)

    def _is_view(self, name: TableName) -> bool:
        return name in self.relations and self.relations[name].is_view

    def _create(self, parser: ChangeParser, table: TableName, sql: SqlText) -> None:
        """Apply a CREATE TABLE or SEQUENCE. LIKE copies the parts and the versioning, but no foreign keys."""
        relation = Relation()
        if parser.like is not None:
            self._need(table, [parser.like], Need.COPY)
            original = self.relations.get(self._fold(parser.like), relation)
            relation = Relation(parts=set(original.parts), is_versioned=original.is_versioned)
        self._define(table, relation, sql)
        # A temporary table is no part of the schema, and IF NOT EXISTS keeps an existing table.
        if not parser.temporary and not (parser.if_exists and table in self.relations):
            self.relations[table] = relation

    def _alter(self, table: TableName, others: list[TableName], sql: SqlText, gtid: str) -> None:
        """Apply an ALTER TABLE. `others` are its new name, or tables that it exchanges or converts partitions with."""
        relation = self.relations.get(table) or Relation()
        dropped = set(sql.dropped_keys())
        relation.keys = [key._replace(is_dropped=True) if key.name in dropped else key for key in relation.keys]
        self._define(table, relation, sql)
        # The statement may rename a column, which the server also does in the foreign keys that refer to it.
        if sql.mentions("CHANGE") or sql.mentions("RENAME", "COLUMN"):
            for child, _ in self.keys_to(table):
                self._need(child, [table], Need.RENAMED_PARENT)
        # ALTER IGNORE TABLE may drop rows instead of failing, so its result can depend on foreign_key_checks.
        if relation.keys and sql.mentions("IGNORE"):
            self.checked.add(table)
        for other in others:
            self._move_rows(table, other)
            # MariaDB's CONVERT PARTITION creates the other table, and its CONVERT TABLE turns that into a partition.
            if sql.mentions("CONVERT", "PARTITION"):
                self.relations[other] = Relation(parts=set(relation.parts))
            elif sql.mentions("CONVERT", "TABLE"):
                self._remove([other], gtid)
            elif not sql.mentions("EXCHANGE", "PARTITION"):
                # Only ALTER TABLE ... RENAME TO is left.
                self._rename(table, other, gtid)

    def _define(self, table: TableName, relation: Relation, sql: SqlText) -> None:
        """Add the keys and parts of a CREATE or ALTER TABLE."""
        # UNION lists the parts of a MERGE table, but in a CREATE TABLE ... SELECT it may belong to the query.
        merged = [*map(self._fold, merged_tables(sql.text, sql.statement))] if not sql.mentions("SELECT") else []
        for part in merged:
            self._need(part, [table], Need.MERGE)
        relation.parts.update(merged, map(self._fold, sql.sequences()))
        relation.keys += [key._replace(parent=self._fold(key.parent)) for key in sql.foreign_keys(table)]
        relation.is_versioned |= sql.mentions("SYSTEM", "VERSIONING")
        self._link(table, relation)

    def _link(self, table: TableName, relation: Relation) -> None:
        """Note that a table needs its parts and its parents, and make it known as their child."""
        self._need(table, relation.parts, Need.PART)
        for key in relation.keys:
            self._need(table, [key.parent], Need.PARENT)
            self._children[key.parent].add(table)
        # Changes that were followed already may now cascade further, so they must be followed again.
        if relation.keys or relation.is_versioned:
            self._cascaded.clear()

    def _move_rows(self, one: TableName, other: TableName) -> None:
        self._need(one, [other], Need.MOVE)
        self._need(other, [one], Need.MOVE)

    def _rename(self, old: TableName, new: TableName, gtid: str) -> None:
        """Give a table or a view its new name, also in the foreign keys that refer to it."""
        relation = self.relations.get(old)
        if not self._is_view(old):  # a view has no rows to move
            self._move_rows(old, new)
        for child, _ in list(self.keys_to(old)):  # the server makes their keys follow
            self._need(child, [old], Need.RENAMED_PARENT, checked=True)
            keys = self.relations[child].keys
            keys[:] = [key._replace(parent=new) if key.parent == old else key for key in keys]
            self._link(child, self.relations[child])
        if relation is not None:  # the schema lacks a temporary table, for example
            self._remove([old], gtid)
            self.relations[new] = relation
            self._link(new, relation)

    def _remove(self, names: Iterable[TableName], gtid: str) -> None:
        """Take tables and views out of the schema, and remember the transaction that removed each table."""
        for name in names:
            if (relation := self.relations.pop(name, None)) is not None and not relation.is_view:
                self.removed[name] = gtid

    def _take_change(self, changes: _Changes, sql: SqlText, verb: str, gtid: str) -> None:
        """Take account of a change in statement format, which the server runs again with all that it sets off."""
        reach = _Reach(self.relations, self._routines, self._fold)
        reach.add(changes, sql)
        # IGNORE and LOAD DATA LOCAL skip the rows that violate a foreign key, instead of failing.
        skips_errors = verb == "LOAD" or sql.mentions("IGNORE") or reach.ignores_errors
        for table, kinds in reach.written.items():
            self._need(table, reach.named - {ANY_TABLE}, Need.COPY if verb == "CREATE" else Need.STATEMENT)
            for kind in kinds:
                self.take_rows(table, kind)
            if skips_errors:
                self._need_relatives(table, with_children=bool(kinds & {ChangeKind.UPDATE, ChangeKind.DELETE}))
            if reach.obstacle:
                self.obstacles.setdefault(table, f"{_describe(gtid)} is in statement format, and {reach.obstacle}")

    def _need_relatives(self, table: TableName, *, with_children: bool) -> None:
        """Note that foreign keys decide which of a table's rows a statement has skipped.

        An update or a delete can also be stopped by rows that refer to the table, so it is noted `with_children`.
        """
        if table in self.relations and self.relations[table].keys:
            self.checked.add(table)
        waiting = [table] if with_children else []
        seen = {table}
        while waiting:
            children = {child for child, _ in self.keys_to(waiting.pop())} - seen
            self._need(table, children, Need.STATEMENT, checked=bool(children))
            waiting += children
            seen |= children


class _Reach:
    """The tables that one statement may read and write, also through triggers, views and stored routines."""

    def __init__(
        self,
        relations: Mapping[TableName, Relation],
        routines: Mapping[TableName, Mapping[str, SqlText]],
        fold: Callable[[TableName], TableName],
    ) -> None:
        self.named: set[TableName] = set()
        self.written: dict[TableName, set[ChangeKind]] = {}
        self.obstacle = ""  # completes "the statement …", if it needs something that a filter never sends
        self.ignores_errors = False  # a trigger does
        self._relations = relations
        self._routines = routines
        self._fold = fold
        self._seen: set[tuple[SqlText, bool]] = set()

    def add(self, changes: _Changes, sql: SqlText) -> None:
        """Add a statement that makes these `changes`, with all that it sets off."""
        for table, kinds in changes.items():
            self._add_table(table, {*kinds} & _ROW_CHANGES)
        self._add_text(sql, writes=False)

    def _add_text(self, sql: SqlText, *, writes: bool) -> None:
        """Add the tables that a text names and the routines that it calls. If it `writes`, it may write to each."""
        if (sql, writes) in self._seen:
            return
        self._seen.add((sql, writes))
        for table in sql.tables:
            self._add_table(self._fold(table), set(_ROW_CHANGES if writes else ()))
        if not self._routines:  # which saves parsing the text for calls
            return
        calls = self._routines if sql.calls is None else map(_lower, sql.calls)  # if unknown, it may call any
        for name in calls:
            for body in self._routines.get(name, {}).values():
                self.obstacle = self.obstacle or f"may call the stored routine {name}"
                self._add_text(body, writes=body.writes)

    def _add_table(self, table: TableName, kinds: set[ChangeKind]) -> None:
        """Add a table with the triggers that these `kinds` of change fire, or a view with its query. A table that is
        only read has no `kinds`.
        """
        self.named.add(table)
        if kinds:
            self.written.setdefault(table, set()).update(kinds)
        # A name with None stands for any table that it may match.
        if None in table:
            self.obstacle = self.obstacle or "does not show which tables it uses"
        elif (relation := self._relations.get(table)) is None:
            # The schema lacks it, as it lacks temporary tables. So no trigger or query of it is known.
            return
        elif relation.query is not None:
            self.obstacle = self.obstacle or f"uses the view {table}"
            self._add_text(relation.query, writes=bool(kinds))
        else:
            for events, body in relation.triggers.values():
                if events & kinds:
                    # With IGNORE or an error handler, a trigger goes on after a row has violated a foreign key.
                    self.ignores_errors |= body.mentions("IGNORE") or body.mentions("HANDLER")
                    self._add_text(body, writes=body.writes)


def _describe(gtid: str) -> str:
    return f"the transaction {gtid}" if gtid else "a statement since the backup"


def _lower(name: TableName) -> TableName:
    return TableName(*(part and part.lower() for part in name))


def _body(parser: ChangeParser, sql: SqlText, database: str | None) -> SqlText:
    """Return the text that `parser` has yet to read, in which `database` is the default one."""
    return SqlText(sql.text[parser.span[0] :], sql.statement._replace(database=database))
