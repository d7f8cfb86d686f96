"""Recognise the statements that a server logs although they change no row, no definition and no account. No I/O.

Log rotation and monitoring agents run them on replicas, where read_only allows most of them. Anything that is not
recognised counts as a change: REPAIR TABLE may drop rows, and MariaDB's ANALYZE UPDATE executes its statement.
"""

from __future__ import annotations

import re
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.statement_kind import read_kind
from kingbus_node.binlog.tokens import NotUnderstoodError, Tokens

_TEMPORARY: Final = re.compile(r"\ADROP /\*!40005 TEMPORARY \*/")  # as the server writes it
_EXECUTABLE_COMMENT: Final = re.compile(r"/\*M?!")  # only the server knows whether it has executed one
_PARTITION_MAINTENANCE: Final = ("ANALYZE", "OPTIMIZE", "CHECK", "REBUILD")
_QUERY_WORDS: Final = ("SELECT", "VALUES", "VALUE", "TABLE")  # a query may call a function that writes


def changes_no_data(statement: Statement) -> bool:
    """Return whether a statement changes at most caches, logs, statistics, the layout of rows, or temporary tables."""
    for reading in statement.readings:
        text = _TEMPORARY.sub("DROP TEMPORARY", reading)
        if statement.truncated or _EXECUTABLE_COMMENT.search(text):
            return False
        try:
            if not _is_maintenance(Tokens(text, statement.database, statement.sql_mode, truncated=False)):
                return False
        except NotUnderstoodError:
            return False
    return True


def _is_maintenance(tokens: Tokens) -> bool:
    kind = read_kind(tokens)
    match kind.verb:
        case "FLUSH":
            return True
        case "ANALYZE" | "OPTIMIZE":
            return tokens.token in ("TABLE", "TABLES")
        case "ALTER" if kind.object == "INSTANCE":
            return tokens.token == "ROTATE"
        case "ALTER" if kind.object == "TABLE":  # the grammar allows no other change beside these
            tokens.name()
            return tokens.advance() in _PARTITION_MAINTENANCE and tokens.token == "PARTITION"
        case "DROP":
            return kind.is_temporary
        case "CREATE":
            return kind.is_temporary and kind.object == "TABLE" and not _has_query(tokens)
    return False


def _has_query(tokens: Tokens) -> bool:
    return any(token in _QUERY_WORDS for token in iter(tokens.advance, ""))
