"""Tells which tables a logged statement may fill with values that each server makes up by itself.

DDL is logged as text in every binlog format, so each server computes the new rows again. It numbers them in the order
in which it has stored them, and draws its own UUIDs. The lists here name what gives the same rows everywhere, and
everything else counts. A statement that changes rows counts if it calls a function that no replay repeats. The server
logs such a statement as text only with binlog_format = STATEMENT.
"""

import re
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from typing import Final, NamedTuple

from kingbus_node.binlog.changed_tables import Statement, changed_tables
from kingbus_node.binlog.statement_kind import TABLES, read_kind
from kingbus_node.binlog.table_names import ANY_TABLE, TableName
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

SAFE_VERBS: Final = frozenset({
    "", "CREATE", "DROP", "TRUNCATE", "ANALYZE", "OPTIMIZE", "FLUSH", "GRANT", "REVOKE", "SET", "INSTALL", "UNINSTALL",
    "BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "XA",
    "INSERT", "REPLACE", "UPDATE", "DELETE", "LOAD", "SELECT", "DO",
})  # fmt: skip
UNREPEATABLE: Final = ("SYSDATE", "UUID", "UUID_SHORT", "RANDOM_BYTES", "FOUND_ROWS", "ROW_COUNT", "LOAD_FILE")
MAY_BE_UNREPEATABLE: Final = re.compile(rf"\b(?:{'|'.join(UNREPEATABLE)})\s*\(", re.IGNORECASE)
"""A quick test, which also matches inside a string."""
_CHANGE_ROWS: Final = ("INSERT", "REPLACE", "UPDATE", "DELETE")
_SAFE_CLAUSES: Final = frozenset({
    "DROP", "FORCE", "ENABLE", "DISABLE", "ALGORITHM", "LOCK", "WITH", "WITHOUT", "PARTITION",
    "REMOVE", "UPGRADE", "SECONDARY_LOAD", "SECONDARY_UNLOAD",
    # Table options, whose equals sign is optional
    "AUTO_INCREMENT", "AUTOEXTEND_SIZE", "AVG_ROW_LENGTH", "CHARACTER", "CHARSET", "CHECKSUM", "COLLATE", "COMMENT",
    "COMPRESSION", "DEFAULT", "DELAY_KEY_WRITE", "ENCRYPTION", "ENGINE", "KEY_BLOCK_SIZE", "MAX_ROWS", "MIN_ROWS",
    "PACK_KEYS", "PAGE_CHECKSUM", "ROW_FORMAT", "STATS_AUTO_RECALC", "STATS_PERSISTENT", "STATS_SAMPLE_PAGES",
    "TABLESPACE", "TRANSACTIONAL",
})  # fmt: skip
_SAFE_PARTITION_VERBS: Final = frozenset(
    {"DROP", "TRUNCATE", "COALESCE", "REORGANIZE", "REBUILD", "OPTIMIZE", "ANALYZE", "CHECK"}
)
_NOT_COLUMNS: Final = frozenset(
    {"INDEX", "KEY", "UNIQUE", "PRIMARY", "FOREIGN", "CONSTRAINT", "CHECK", "FULLTEXT", "SPATIAL", "PARTITION"}
)
_STATEMENT_TIME: Final = frozenset({
    "CURRENT_TIMESTAMP", "CURRENT_DATE", "CURRENT_TIME", "LOCALTIME", "LOCALTIMESTAMP", "UTC_TIMESTAMP", "UTC_DATE",
    "UTC_TIME",
})  # fmt: skip
"""These give the time at which the statement began on the source, which the event carries. SYSDATE does not."""
_SAFE_WORDS: Final = _STATEMENT_TIME | {
    "NULL", "TRUE", "FALSE", "B", "X", "N", "DATE", "TIME", "TIMESTAMP", "AS", "CHAR", "JSON", "SIGNED", "UNSIGNED",
    "INTERVAL", "SECOND", "MINUTE", "HOUR", "DAY", "WEEK", "MONTH", "YEAR",
}  # fmt: skip
_SAFE_FUNCTIONS: Final = _STATEMENT_TIME | {
    "NOW", "CURDATE", "CURTIME", "UNIX_TIMESTAMP", "DATE", "YEAR", "DATE_ADD", "DATE_SUB", "JSON_ARRAY", "JSON_OBJECT",
    "CAST", "COALESCE", "IFNULL", "IF", "CONCAT", "LOWER", "UPPER", "REPEAT", "HEX", "UNHEX", "ABS", "FLOOR", "ROUND",
    "POINT", "ST_GEOMFROMTEXT",
}  # fmt: skip
_OPERATORS: Final = frozenset("()+-*/%,<=>")


class Alteration(NamedTuple):
    """A statement's effect on the list of tables whose rows may differ between servers."""

    made_up: Sequence[TableName] = ()  # may get other rows on each server. `ANY_TABLE` if the text does not tell
    moves: Sequence[tuple[TableName, TableName]] = ()  # then the rows of the first go to the second, in this order

    def affected(self, differs: Callable[[TableName], bool]) -> list[TableName]:
        """Return the tables that get rows which may differ. `differs`: whether a table had such rows before."""
        tables = list(self.made_up)
        for old, new in self.moves:
            if differs(old) or any(is_same_table(old, table) for table in tables):
                tables.append(new)
        return list(dict.fromkeys(tables))


NOT_UNDERSTOOD: Final = Alteration((ANY_TABLE,))


def is_same_table(one: TableName, other: TableName) -> bool:
    """Return whether two names may mean one table, as they do on a server with lower_case_table_names."""
    return str(one).lower() == str(other).lower()


def read_alteration(statement: Statement) -> Alteration:
    """Classify any statement of a binlog."""
    try:
        tokens = Tokens(statement.text, statement.database, statement.sql_mode, truncated=statement.truncated)
        return _read(tokens, statement)
    except NotUnderstoodError:
        return NOT_UNDERSTOOD


def _read(tokens: Tokens, statement: Statement) -> Alteration:
    kind = read_kind(tokens)
    sql_mode = statement.sql_mode
    match kind.verb:
        case verb if verb in _CHANGE_ROWS and MAY_BE_UNREPEATABLE.search(statement.text) and _is_unrepeatable(tokens):
            return Alteration([change.table for change in changed_tables(statement)])
        case "ALTER" if kind.object == "TABLE":
            # Of the rows that a new unique key makes duplicates, ALTER IGNORE keeps the one that is stored first.
            ignores = Tokens(tokens.text_so_far, None, sql_mode, truncated=False).has("IGNORE")
            return _read_alter_table(tokens, ignores=ignores)
        case "RENAME" if kind.object in TABLES:
            return Alteration(moves=list(_read_renames(tokens)))
        case "ALTER" | "RENAME" if kind.object:
            return Alteration()
        case "REPAIR":  # each server keeps the rows that it can still read
            return Alteration(tokens.names() if tokens.find(*TABLES) != "VIEW" else ())
        case verb if verb in SAFE_VERBS:
            return Alteration()
    raise NotUnderstoodError


def _is_unrepeatable(tokens: Tokens) -> bool:
    while word := tokens.token:
        tokens.advance()
        if word in UNREPEATABLE and tokens.token == "(":
            return True
    return False


def _read_renames(tokens: Tokens) -> Iterator[tuple[TableName, TableName]]:
    tokens.skip("IF", "EXISTS")
    while tokens.token:
        old = tokens.name()
        tokens.find("TO")
        yield old, tokens.name()
        tokens.find(",")


def _read_alter_table(tokens: Tokens, *, ignores: bool) -> Alteration:
    tokens.skip("IF", "EXISTS")
    table = tokens.name()
    tokens.skip("NOWAIT")
    if tokens.skip("WAIT"):
        tokens.advance()
    clauses: list[list[str]] = []
    moves: list[tuple[TableName, TableName]] = []
    while tokens.token not in ("", ";"):
        if tokens.skip("RENAME"):
            if tokens.token not in ("COLUMN", "INDEX", "KEY"):
                tokens.skip("TO", "AS", "=")
                moves.append((table, tokens.name()))
        elif tokens.skip("EXCHANGE", "CONVERT"):  # a partition and a table, or else the character set
            if tokens.find("TABLE", ",", consume=False) == "TABLE":
                tokens.advance()
                other = tokens.name()
                moves += (table, other), (other, table)
        else:
            clauses.append(_read_clause(tokens))
        tokens.find(",")
    adds = any(clause[:1] == ["ADD"] for clause in clauses)
    is_safe = not ignores and all(_is_safe_clause(clause, adds=adds) for clause in clauses)
    return Alteration(() if is_safe else [table], moves)


def _read_clause(tokens: Tokens) -> list[str]:
    """Read the tokens up to the next comma. A list of partitions or of columns to sort by ends the statement."""
    clause: list[str] = []
    depth = 0
    while tokens.token not in ("", ";"):
        if tokens.token == "," and not depth and clause[1:2] != ["PARTITION"] and clause[:1] != ["ORDER"]:
            break
        depth += {"(": 1, ")": -1}.get(tokens.token, 0)
        clause.append(tokens.advance())
    return clause


def _is_safe_clause(clause: list[str], *, adds: bool) -> bool:
    """`adds`: the statement has an ADD clause, whose column a new default may fill."""
    match [word for word in clause if word != "COLUMN"]:
        case ["ADD", word, *_] if word in _NOT_COLUMNS:
            return True
        case [verb, "IF", "NOT", "EXISTS", *rest] | [verb, "IF", "EXISTS", *rest]:
            return _is_safe_clause([verb, *rest], adds=adds)
        case ["ADD", "(", *columns]:
            return all(column[0] in _NOT_COLUMNS or _is_safe_column(column[1:]) for column in _split(columns))
        case ["ADD" | "MODIFY", _, *definition] | ["CHANGE", _, _, *definition]:
            return _is_safe_column(definition)
        case ["ALTER", _, "SET", "DEFAULT", *default]:
            return not adds or _is_safe_default(default)
        case ["ALTER" | "ORDER", *_] | [_, "=", *_]:  # an engine can define table options of its own
            return True
        case [verb, "PARTITION", *_]:
            return verb in _SAFE_PARTITION_VERBS
        case [word, *_]:
            return word in _SAFE_CLAUSES
    return True


def _is_safe_column(definition: list[str]) -> bool:
    """`definition`: the type and the attributes. A server accepts no random expression for a generated column."""
    depth = 0
    for at, (previous, word) in enumerate(pairwise(["", *definition])):
        depth += {"(": 1, ")": -1}.get(word, 0)
        if depth or previous in ("AFTER", "REFERENCES"):
            continue
        if word in ("AUTO_INCREMENT", "SERIAL"):
            return False
        if word == "DEFAULT" and not _is_safe_default(definition[at + 1 :]):
            return False
        if (previous, word) == ("AS", "ROW") and definition[0] != "TIMESTAMP":  # versioning by transaction ids
            return False
    return True


def _is_safe_default(words: list[str]) -> bool:
    """`words` begin with a default: one value, one call, or an expression in parentheses."""
    depth = 0
    for word, following in pairwise([*words, ""]):
        if not _is_safe_token(word, following):
            return False
        depth += {"(": 1, ")": -1}.get(word, 0)
        if not depth and word not in ("+", "-") and following != "(":
            return True
    return False


def _is_safe_token(word: str, following: str) -> bool:
    """A bare word that is not listed may be a column, but also a function such as CURRENT_USER."""
    if word in _OPERATORS or word == ".":
        return True
    if following == "(":
        return word in _SAFE_FUNCTIONS
    if word[0] in '`"':  # a column or a string, unless it is the sequence in `s`.NEXTVAL
        return following != "."
    is_introducer = word[0] == "_" and following.startswith(("'", '"', "0", "X", "B"))
    return word[0] in "'0123456789" or is_introducer or word in _SAFE_WORDS


def _split(words: list[str]) -> Iterator[list[str]]:
    """Yield the items of a list. `words` follow its opening parenthesis."""
    depth = start = 0
    for at, word in enumerate(words):
        if not depth and word in (",", ")") and at > start:
            yield words[start:at]
            start = at + 1
        depth += {"(": 1, ")": -1}.get(word, 0)
