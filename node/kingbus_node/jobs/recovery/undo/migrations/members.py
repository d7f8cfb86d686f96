"""Follow the members of ENUM and SET columns through DDL. A statement that is not understood erases them. No I/O."""

from collections.abc import Callable
from contextlib import suppress

from kingbus_node.binlog.changed_tables import ChangeParser, Statement
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.jobs.recovery.undo.migrations.clauses import AlterParser
from kingbus_node.jobs.recovery.undo.migrations.types import read_type
from kingbus_node.util.sql_syntax import NO_BACKSLASH_ESCAPES

type Members = tuple[str, ...]


class MemberHistory:
    """The members that an unbroken series of statements has defined. Give `take` each statement, in order.

    `fold` returns the name of a database or a table as the server compares it.
    """

    def __init__(self, fold: Callable[[str], str]) -> None:
        self._fold = fold
        self._tables: dict[TableName, dict[str, Members]] = {}  # all that may exist; columns are in lower case
        self._complete: set[str | None] = set()  # the databases all of whose tables are in `_tables`
        self._temporary: set[TableName] = set()  # a statement with such a name may mean either table

    def of(self, table: TableName, column: str) -> Members | None:
        """Return the members of a column, whose name is in lower case, or None if the statements do not show them."""
        table = self._folded(table)
        return None if table in self._temporary else self._tables.get(table, {}).get(column)

    def take(self, statement: Statement) -> None:
        """Take account of a statement. DDL that is not understood erases the members of each table that it names."""
        parser = None
        try:
            parser = ChangeParser(statement.text, statement)
            self._take(parser, [self._folded(change.table) for change in parser.changes()], statement)
        except NotUnderstoodError, RecursionError:
            # The parser does not know the syntax, or the statement is nested too deeply for it. If it may be DDL, it
            # may have changed any table whose name is in its text, or have created one anywhere.
            if parser is None or parser.verb in ("CREATE", "ALTER", "RENAME", "DROP"):
                text = statement.text.lower()
                self._tables |= {name: {} for name in self._tables if str(name.table).lower() in text}
                self._complete.clear()

    def _take(self, parser: ChangeParser, names: list[TableName], statement: Statement) -> None:
        """Follow DDL that creates, alters, renames or drops the tables with these `names`, or a whole database."""
        tables = self._tables
        match parser.verb, parser.kind:
            case _ if parser.temporary:
                self._temporary.update(names)
            # Afterwards the database has no tables, unless CREATE has IF NOT EXISTS.
            case "CREATE" | "DROP", "DATABASE" | "SCHEMA" if parser.verb == "DROP" or not parser.if_exists:
                database = self._folded(parser.subject).database
                self._tables = {name: columns for name, columns in tables.items() if name.database != database}
                self._complete.add(database)
            case "CREATE", "TABLE":
                self._create(parser, names[0], statement)
            case "ALTER", "TABLE":
                old = tables.get(names[0], {})
                # The members stay unknown if the statement is not understood, as when it renames the table.
                tables.update({name: {} for name in names})
                with suppress(NotUnderstoodError):
                    tables[names[0]] = _altered(old, statement)
            case "RENAME", "TABLE" | "TABLES":
                # The names alternate between old and new.
                for source, target in zip(names[::2], names[1::2], strict=True):
                    tables[target] = tables.pop(source, {})
            case "DROP", "TABLE" | "TABLES":
                for name in names:
                    tables.pop(name, None)

    def _create(self, parser: ChangeParser, name: TableName, statement: Statement) -> None:
        """Follow a CREATE TABLE. MySQL logs one with IF NOT EXISTS although the table exists, so that may not count."""
        is_surely_new = name not in self._tables and name.database in self._complete
        # `if_exists` is also set by IF NOT EXISTS.
        if parser.if_exists and not is_surely_new:
            return
        # CREATE TABLE … LIKE copies the columns of the table `like`.
        if parser.like:
            self._tables[name] = dict(self._tables.get(self._folded(parser.like), {}))
        else:
            self._tables[name] = _read_create(statement)

    def _folded(self, name: TableName) -> TableName:
        return TableName(*(part and self._fold(part) for part in name))


def _read_create(statement: Statement) -> dict[str, Members]:
    """Return the members of each ENUM and SET column in a CREATE TABLE."""
    tokens = AlterParser(statement)
    found = {}
    separator = tokens.find("(")
    while separator in ("(", ","):
        with suppress(NotUnderstoodError):  # an index or a constraint
            name = tokens.identifier().lower()
            if tokens.token in ("ENUM", "SET"):
                found[name] = read_type(tokens, escapes=not statement.sql_mode & NO_BACKSLASH_ESCAPES).members
        separator = tokens.find(",", ")")
    return {name: members for name, members in found.items() if members}


def _altered(columns: dict[str, Members], statement: Statement) -> dict[str, Members]:
    """Return the members of a table's columns after an ALTER TABLE. Raises NotUnderstoodError."""
    clauses = AlterParser(statement).read().clauses
    named = {name for clause in clauses for name in (clause.old, clause.new)}
    result = {name: members for name, members in columns.items() if name not in named}
    for old, new, declaration, is_conditional in clauses:
        # A renamed column keeps its members. A dropped one has no `new` name, and is left out below.
        members = declaration.type.members if declaration else columns.get(old)
        # ADD COLUMN IF NOT EXISTS may have been skipped. So the members are known only if both outcomes agree.
        if is_conditional and members != columns.get(new):
            continue
        if new and members:
            result[new] = members
    return result
