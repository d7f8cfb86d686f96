"""Finds how a statement's text links tables to one another. Functions raise `NotUnderstoodError`."""

from collections.abc import Iterator
from contextlib import suppress
from functools import cached_property
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.filtering.references import called_functions, named_tables, tokens_of
from kingbus_node.binlog.table_names import ANY_TABLE, ChangeKind, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

_WRITES: Final = frozenset(("INSERT", "REPLACE", "UPDATE", "DELETE"))
_SEQUENCE_FUNCTIONS: Final = ("NEXTVAL", "LASTVAL", "SETVAL")


class KeyClause(NamedTuple):
    """The definition of a foreign key."""

    name: str  # in lower case; '' if the server chooses it
    parent: TableName
    cascades: frozenset[ChangeKind]  # the changes to the parent that change the child's rows too
    is_dropped: bool = False  # its cascades still count, because the log can have an ALTER that was rolled back


class SqlText:
    """A statement, or the body of a view or a stored program. It is parsed only as far as it is asked about."""

    def __init__(self, text: str, statement: Statement) -> None:
        """`statement` has the default database and the other settings of `text`."""
        self.text = text
        self.statement = statement._replace(data=b"")

    def tokens(self) -> Tokens:
        return tokens_of(self.text, self.statement)

    def mentions(self, *words: str) -> bool:
        """Return whether it has these keywords in a row. Text that was cut off may have any."""
        return self.statement.truncated or self.shows(*words)

    def shows(self, *words: str) -> bool:
        """Return whether these keywords are in a row in the text that was read, which may be only its start."""
        if words[0] not in self.text.upper():  # much faster than reading all the tokens
            return False
        with suppress(NotUnderstoodError):  # at the place where the text was cut off
            tokens = self.tokens()
            while tokens.has(words[0]):
                if all(tokens.skip(word) for word in words):
                    return True
        return False

    @cached_property
    def writes(self) -> bool:
        """Whether it may change rows."""
        return any(map(self.mentions, _WRITES))

    @cached_property
    def tables(self) -> frozenset[TableName]:
        """The tables and views that it names; `ANY_TABLE` if that cannot be told."""
        try:
            return frozenset(named_tables(self.text, self.statement))
        except NotUnderstoodError:
            return frozenset([ANY_TABLE])

    @cached_property
    def calls(self) -> frozenset[TableName] | None:
        """The routines and packages that it may call; None if that cannot be told."""
        try:
            names = set(called_functions(self.text, self.statement))
            tokens = self.tokens()
            while tokens.has("CALL"):
                tokens.advance()
                if tokens.at_name:
                    names.add(tokens.name())
        except NotUnderstoodError:
            return None
        # In a.b, the first name may be that of a MariaDB package in the default database.
        return frozenset({*names, *(TableName(self.statement.database, name.database) for name in names)})

    def foreign_keys(self, table: TableName) -> Iterator[KeyClause]:
        """Yield the keys that a CREATE or ALTER TABLE defines."""
        if not self.mentions("REFERENCES"):
            return
        tokens = self.tokens()
        name = ""
        while word := tokens.advance():
            if word == "CONSTRAINT":
                name = tokens.identifier().lower() if tokens.at_name and tokens.token != "FOREIGN" else ""
                if tokens.token != "FOREIGN":  # the name is that of another kind of constraint
                    name = ""
            elif word == "REFERENCES":
                yield KeyClause(name, tokens.name(table.database), frozenset(_cascading_changes(tokens)))
                name = ""

    def dropped_keys(self) -> Iterator[str]:
        """Yield the names, in lower case, of the foreign keys and other constraints that an ALTER TABLE drops."""
        tokens = self.tokens()
        while tokens.find("DROP"):
            if tokens.skip("FOREIGN", "CONSTRAINT"):
                tokens.skip("KEY", "IF", "EXISTS")
                yield tokens.identifier().lower()

    def sequences(self) -> Iterator[TableName]:
        """Yield the MariaDB sequences that a CREATE or ALTER TABLE uses, as in NEXTVAL(s) or NEXT VALUE FOR s."""
        if not any(map(self.mentions, (*_SEQUENCE_FUNCTIONS, "VALUE"))):
            return
        tokens = self.tokens()
        while word := tokens.advance():
            if (word in _SEQUENCE_FUNCTIONS and tokens.skip("(")) or (word == "VALUE" and tokens.skip("FOR")):
                yield tokens.name()

    def trigger_events(self) -> frozenset[ChangeKind]:
        """Return the changes that fire the trigger of a CREATE TRIGGER."""
        tokens = self.tokens()
        kinds = set()
        tokens.find("BEFORE", "AFTER")
        while word := tokens.find("INSERT", "UPDATE", "DELETE", "ON"):
            if word == "ON":
                break
            kinds.add(ChangeKind(word.lower()))
        return frozenset(kinds)


def _cascading_changes(tokens: Tokens) -> Iterator[ChangeKind]:
    """Read what follows the parent's name in a foreign key, and yield the changes that affect the child's rows.

    That text is ``[(columns)] [MATCH type] [ON DELETE action] [ON UPDATE action]``. CASCADE, SET NULL and SET DEFAULT
    count as such changes, whereas RESTRICT and NO ACTION do not.
    """
    if tokens.token == "(":
        tokens.skip_one()
    if tokens.skip("MATCH"):
        tokens.advance()
    while tokens.skip("ON"):
        event = tokens.advance()
        action = tokens.advance()
        if action in ("SET", "NO"):
            tokens.advance()
        if action in ("SET", "CASCADE"):
            yield ChangeKind(event.lower())
