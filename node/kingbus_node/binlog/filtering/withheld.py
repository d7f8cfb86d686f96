"""The objects that a filter has withheld, as far as the log shows, and the views and triggers that need them.

A replica stops at a statement that needs an object which it lacks. So a view or a trigger is withheld too if it needs a
hidden table, or a function, an account, a view or a trigger that was withheld. An object whose definition is not in the
log counts as present, because a replica may have been loaded with it.
"""

from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from kingbus_node.binlog.changed_tables import ChangeParser, Statement
from kingbus_node.binlog.filtering.references import called_functions, named_tables, tokens_of
from kingbus_node.binlog.filtering.tables import AllowedTables
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

type Account = tuple[str, str]  # the user and the host
type Earlier = Callable[[], Withheld]
"""Returns what was withheld before the statement that is being judged. It may have to read much of the log."""


@dataclass(frozen=True, slots=True)
class _View:
    sent: bool
    reads: frozenset[TableName]
    definer: Account | None  # None with SQL SECURITY INVOKER


class Withheld:
    """The objects that one filter has withheld, from the statements given to `note`, in the log's order."""

    def __init__(self, allowed: AllowedTables) -> None:
        self._allowed = allowed
        self._views: dict[TableName, _View] = {}
        self._triggers: set[TableName] = set()
        self._functions: set[TableName] = set()  # in lower case; a loadable function has no database
        self._accounts: set[Account] = set()

    def lacks_view(self, name: TableName) -> bool:
        view = self._views.get(self._allowed.fold(name))
        return view is not None and not view.sent

    def blocks_view(self, text: str, statement: Statement) -> bool:
        """Return whether the definition of a view needs something that was withheld."""
        for name in called_functions(text, statement):
            if not self._functions.isdisjoint((self._caseless(name), self._caseless(name._replace(database=None)))):
                return True
        # The server opens each view below it, with that view's definer.
        waiting = set(map(self._allowed.fold, named_tables(text, statement)))
        seen = set()
        while waiting:
            seen.add(name := waiting.pop())
            if (view := self._views.get(name)) is not None:
                if not view.sent or view.definer in self._accounts:
                    return True
                waiting |= view.reads - seen
        return False

    def blocks_trigger(self, other: TableName | None) -> bool:
        """Return whether the `other_trigger` of a trigger was withheld."""
        return other is not None and self._caseless(other) in self._triggers

    def renames_lacking(self, tables: Sequence[TableName]) -> list[bool]:
        """Return whether each pair of an old and a new name in `tables` renames a view that was withheld."""
        moved: dict[TableName, bool] = {}
        lacking = []
        for old, new in _pairs(list(map(self._allowed.fold, tables))):
            lacking.append(moved.get(old, self.lacks_view(old)))
            moved[old], moved[new] = False, lacking[-1]
        return lacking

    def note(self, statement: Statement) -> None:
        """Take account of the next statement. One that is not understood is left out."""
        text = statement.text
        with suppress(NotUnderstoodError, RecursionError):
            parser = ChangeParser(text, statement)
            tables = [change.table for change in parser.changes()]
            match parser.verb, parser.kind:
                case "CREATE" | "ALTER", "VIEW":
                    self._note_view(tables[0], text, statement)
                case "CREATE", "TRIGGER" if tables:
                    self._note_trigger(parser, tables[0], text, statement)
                case "DROP", "TRIGGER":
                    self._triggers.discard(self._caseless(parser.subject))
                case ("DROP", "VIEW") | ("CREATE", "TABLE") if not parser.temporary and not _may_be_no_op(parser):
                    for table in tables:
                        self._views.pop(self._allowed.fold(table), None)
                case "RENAME" | "ALTER", "TABLE" | "TABLES":
                    self._note_renames(tables)
                case "DROP" | "CREATE", "DATABASE" | "SCHEMA" if tables:
                    self._forget_database(tables[0])
                case "CREATE" | "DROP", "FUNCTION":
                    self._note_function(parser)
                case "CREATE" | "DROP" | "RENAME", "USER" | "ROLE":
                    self._note_accounts(parser)

    def _note_view(self, name: TableName, text: str, statement: Statement) -> None:
        allowed = self._allowed
        if allowed.allows(name):
            sent = may_send(name, text, statement, allowed) and not self.blocks_view(text, statement)
            reads = frozenset(map(allowed.fold, named_tables(text, statement) if sent else ()))
            self._views[allowed.fold(name)] = _View(sent, reads, _definer(tokens_of(text, statement)))

    def _note_trigger(self, parser: ChangeParser, table: TableName, text: str, statement: Statement) -> None:
        name = self._caseless(parser.subject)
        allowed = may_send_trigger(table, text, statement, self._allowed)
        if allowed and not self.blocks_trigger(other_trigger(parser, table)):
            self._triggers.discard(name)
        elif self._allowed.allows(table):
            self._triggers.add(name)

    def _note_renames(self, tables: Sequence[TableName]) -> None:
        for old, new in _pairs(list(map(self._allowed.fold, tables))):
            if (view := self._views.pop(old, None)) is not None:
                self._views[new] = view

    def _forget_database(self, whole: TableName) -> None:
        database = self._allowed.fold(whole).database
        self._views = {name: view for name, view in self._views.items() if name.database != database}
        self._triggers = {name for name in self._triggers if name.database != database}
        self._functions = {name for name in self._functions if name.database != database}

    def _note_function(self, parser: ChangeParser) -> None:
        stored = self._caseless(parser.name())
        loadable = stored._replace(database=None)
        if parser.verb == "DROP":
            self._functions -= {stored, loadable}
        else:
            self._functions.add(loadable if parser.token == "RETURNS" else stored)

    def _note_accounts(self, parser: ChangeParser) -> None:
        while True:
            account = read_account(parser)
            if parser.verb == "CREATE":
                self._accounts.add(account)
            else:
                self._accounts.discard(account)
            if parser.verb == "RENAME" and parser.skip("TO"):
                self._accounts.add(read_account(parser))
            if not parser.find(","):
                return

    def _caseless(self, name: TableName) -> TableName:
        """Return the name of a function or a trigger, in which letter case does not matter."""
        return self._allowed.fold(name)._replace(table=(name.table or "").lower())


def may_send(table: TableName, text: str, statement: Statement, allowed: AllowedTables) -> bool:
    """Return whether the filter itself allows the view `table`."""
    return (
        allowed.views_and_triggers and allowed.allows(table) and all(map(allowed.allows, named_tables(text, statement)))
    )


def may_send_trigger(table: TableName, text: str, statement: Statement, allowed: AllowedTables) -> bool:
    """Return whether the filter itself allows a trigger on `table`. Its body's default database is the table's."""
    if allowed.all_triggers:
        return allowed.allows(table)
    return may_send(table, text, statement._replace(database=table.database), allowed)


def other_trigger(parser: ChangeParser, table: TableName) -> TableName | None:
    """Return the trigger that a new one follows or precedes. `parser` has read the statement's `changes`."""
    parser.skip("FOR", "EACH", "ROW")
    return TableName(table.database, parser.identifier_or_string()) if parser.skip("FOLLOWS", "PRECEDES") else None


def _may_be_no_op(parser: ChangeParser) -> bool:
    return parser.verb == "CREATE" and parser.if_exists


def _pairs(tables: Sequence[TableName]) -> Iterator[tuple[TableName, TableName]]:
    return zip(tables[::2], tables[1::2], strict=False)


def _definer(tokens: Tokens) -> Account | None:
    """Read the start of a view's definition, and return the account under which the view runs, if it has one."""
    if tokens.find("DEFINER", "VIEW") != "DEFINER" or not tokens.skip("="):
        return None
    account = read_account(tokens)
    return None if tokens.find("INVOKER", "VIEW") == "INVOKER" else account


def read_account(tokens: Tokens) -> Account:
    user = tokens.identifier_or_string()
    host = "%"
    if tokens.token.startswith("@"):
        host = tokens.advance()[1:] or tokens.identifier_or_string()
    return user, host.lower()
