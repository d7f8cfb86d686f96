"""Tell the kind of a statement from its first words."""

from typing import Final, NamedTuple

from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

TABLES: Final = ("TABLE", "TABLES", "VIEW", "SEQUENCE")
_OBJECTS: Final = (
    *TABLES, "DATABASE", "SCHEMA", "INDEX", "TRIGGER", "USER", "ROLE", "PROCEDURE", "FUNCTION", "PACKAGE", "EVENT",
    "SERVER", "TABLESPACE", "LOGFILE", "INSTANCE", "RESOURCE", "REFERENCE", "LIBRARY",
)  # fmt: skip
DEFINING: Final = ("CREATE", "ALTER", "DROP", "RENAME")


class StatementKind(NamedTuple):
    """The kind of a statement. Words are in upper case, and '' if the text does not tell them."""

    verb: str = ""
    object: str = ""  # of one of the `DEFINING` verbs, such as TABLE or USER
    replaces: bool = False  # it has OR REPLACE
    is_temporary: bool = False


def statement_kind(text: str, sql_mode: int = 0, *, truncated: bool = False) -> StatementKind:
    """Return the kind of any text, which need not be valid. `truncated`: it may be only the start of a statement."""
    try:
        tokens = Tokens(text, None, sql_mode, truncated=truncated)
        kind = read_kind(tokens)
    except NotUnderstoodError:
        return StatementKind()
    return kind if kind.verb.isalpha() else StatementKind()


def read_kind(tokens: Tokens) -> StatementKind:
    """Move past a statement's verb and the kind of its object. Raises `NotUnderstoodError`.

    The verb is the one after any comments, WITH clause, and MariaDB's SET STATEMENT … FOR.
    """
    verb = tokens.advance()
    while verb == "SET" and tokens.skip("STATEMENT"):
        if tokens.find("FOR", "VALUE") != "FOR":  # NEXT VALUE FOR changes a sequence, whose name may be a verb
            raise NotUnderstoodError
        verb = tokens.advance()
    if verb == "WITH":
        verb = tokens.find("UPDATE", "DELETE", "SELECT")
    if verb not in DEFINING:
        return StatementKind(verb)
    replaces = tokens.skip("OR", "REPLACE")
    is_temporary = tokens.skip("TEMPORARY")
    while (word := tokens.find("DEFINER", *_OBJECTS)) == "DEFINER":
        if tokens.skip("="):
            tokens.advance()  # the user, who may be called event
    return StatementKind(verb, word, replaces, is_temporary)
