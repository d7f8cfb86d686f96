"""Decides whether the node or the source answers a pass-through statement, and puts the node's own values into it."""

from __future__ import annotations

import itertools
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.serve.memory import parse_lock
from kingbus_node.serve.sql.lexer import Dialect, Token, TokenKind, tokenize
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

NODE_VARIABLES: Final = frozenset(
    (
        "server_id",
        "server_uuid",
        "hostname",
        "port",
        "gtid_purged",
        "kingbus_clusters",
        "rpl_semi_sync_master_enabled",
        "rpl_semi_sync_source_enabled",
    )
)
"""System variables that describe the node as a binlog server, also in a pass-through session."""
_NODE_SETTINGS: Final = frozenset(("net_read_timeout", "net_write_timeout", "wait_timeout", "time_zone"))
"""Session variables that the node acts on, besides the user variables with which replicas configure a dump."""
_DUMP_PREFIXES: Final = ("master_", "source_", "slave_", "replica_", "mariadb_slave_", "rpl_semi_sync_", "kingbus_")

_MAX_EDITS: Final = 256
_NEEDS_PARSING: Final = re.compile(rb"(?i)@|\b(?:show|kill|purge|reset|set|connection_id|binlog_gtid_pos)\b")
_NODE_WORDS: Final = ("KILL", "PURGE")
_STORED_PROGRAMS: Final = ("PROCEDURE", "FUNCTION", "TRIGGER", "EVENT", "PACKAGE")
# For text that is not tokenized: dynamic SQL, and commands that the lexer cannot read.
_STARTS_FOR_NODE: Final = re.compile(
    r"(?is)(?:\s|/\*M?!\d*|/\*.*?\*/)*+(?:kill|purge|(?:reset|show)\s++(?:master|binary|binlog))\b"
)
_CONTINUES_FOR_NODE: Final = re.compile(
    r"(?i);\s*+(?:kill\s++(?:\d|connection|query)|(?:purge|reset)\s++(?:binary|master))"
)
_NESTED: Final = "a KILL or binlog statement"
_AFTER_SELECT_LIST: Final = ("FROM", "INTO", "WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "UNION", "FOR", "LOCK")
_EXPECT_OPERAND: Final = ("IS", "NOT", "LIKE", "REGEXP", "RLIKE", "AND", "OR", "XOR", "DIV", "MOD", "COLLATE", "ESCAPE")


class Kind(Enum):
    """How a statement is answered."""

    SOURCE = auto()  # relayed
    NODE = auto()  # by the node alone
    WARNINGS = auto()  # by the side that ran the previous statement
    POSITION = auto()  # SHOW BINARY LOG STATUS: the source's result, with the file name translated
    # The source's result, with the rows that describe the node replaced:
    VARIABLES = auto()
    STATUS = auto()
    GRANTS = auto()


_SHOW: Final[dict[str, Kind]] = {
    **dict.fromkeys(("BINARY LOG STATUS", "MASTER STATUS", "BINLOG STATUS"), Kind.POSITION),
    **dict.fromkeys(("BINARY LOGS", "MASTER LOGS", "BINLOG EVENTS", "PROCESSLIST", "FULL PROCESSLIST"), Kind.NODE),
    **dict.fromkeys(("REPLICAS", "REPLICA", "SLAVE", "ALL SLAVES", "ALL REPLICAS"), Kind.NODE),
    **dict.fromkeys(("WARNINGS", "ERRORS", "COUNT"), Kind.WARNINGS),
    "VARIABLES": Kind.VARIABLES,
    "STATUS": Kind.STATUS,
}


@dataclass(frozen=True, slots=True)
class Plan:
    """The routing of one command: who answers it, and with which text."""

    kind: Kind
    statement: bytes  # the text for the source, or for the node if the kind is NODE
    node_settings: tuple[str, ...] = ()
    """Variables that the statement may SET and that the node needs too, written as in a SELECT."""


Evaluate = Callable[[str], str | None]
"""Returns SQL for the node's value of an expression, or None to leave the expression to the source."""


def plan(statement: bytes, dialect: Dialect, evaluate: Evaluate, *, backslash_escapes: bool = True) -> Plan:
    """Decide whether the node or the source answers a command's text, which may be several statements.

    Raises `MySQLError` if a statement that needs the node is sent together with others.
    """
    if not _NEEDS_PARSING.search(statement):
        return Plan(Kind.SOURCE, statement)
    text = statement.decode("utf-8", "surrogateescape")
    try:
        with parse_lock(len(statement)):
            tokens = (
                tokenize(text if backslash_escapes else text.replace("\\", "_"), dialect)
                if len(statement) <= limits.STATEMENT
                else None
            )
    except MySQLError:
        tokens = None
    if tokens is None:  # too long, or in a syntax that only the source knows
        if _STARTS_FOR_NODE.match(text[:4096]) or _CONTINUES_FOR_NODE.search(text):
            raise _not_alone_error(_NESTED)
        return Plan(Kind.SOURCE, statement)
    parts = [_without_set_statement(part) for part in _split(tokens)]
    edits: list[tuple[int, int, str]] = []
    settings: list[str] = []
    stored = False  # the semicolons in a stored program's body do not end statements of this session
    for part in parts:
        stored = stored or (part[0].is_word("CREATE", "ALTER") and any(t.is_word(*_STORED_PROGRAMS) for t in part))
        kind = _kind(part)
        if stored and not _kills_or_purges(part):
            kind = Kind.SOURCE
        if kind is not Kind.SOURCE and len(parts) == 1:
            return Plan(kind, statement)
        if kind not in (Kind.SOURCE, Kind.WARNINGS):
            raise _not_alone_error(text[part[0].start : part[-1].start][:64].strip())
        _refuse_nested(part)
        if part[0].is_word("SELECT", "SET") and not stored:
            for edit in _edits(text, part, evaluate):
                edits.append(edit)
                if len(edits) > _MAX_EDITS or sum(len(new) for _, _, new in edits) > limits.EDITED_RESULT:
                    raise error(ErrorCode.OUT_OF_RESOURCES, "The statement reads too many of the node's own values")
            settings += _node_settings(part)
    for start, end, replacement in sorted(edits, reverse=True):
        text = text[:start] + replacement + text[end:]
    return Plan(Kind.SOURCE, text.encode("utf-8", "surrogateescape"), tuple(dict.fromkeys(settings)))


def _not_alone_error(what: str) -> MySQLError:
    return error(ErrorCode.NOT_SUPPORTED_YET, f"Kingbus answers {what} itself. Send it as a statement of its own")


def _split(tokens: Sequence[Token]) -> Iterator[list[Token]]:
    """Yield the tokens of each statement, the last of which is its semicolon or END."""
    part: list[Token] = []
    for token in tokens:
        part.append(token)
        if token.kind is TokenKind.END or token.is_operator(";"):
            if len(part) > 1:
                yield part
            part = []


def _kills_or_purges(tokens: Sequence[Token]) -> bool:
    """Return whether a statement kills a session or deletes binlogs, which it must not do at the source."""
    resets_binlog = tokens[0].is_word("RESET") and any(token.is_word("MASTER", "BINARY") for token in tokens)
    return resets_binlog or tokens[0].is_word(*_NODE_WORDS)


def _kind(tokens: Sequence[Token]) -> Kind:
    if _kills_or_purges(tokens):
        return Kind.NODE
    return _show_kind(tokens[1:]) if tokens[0].is_word("SHOW") else Kind.SOURCE


def _without_set_statement(tokens: list[Token]) -> list[Token]:
    """Skip MariaDB's prefix ``SET STATEMENT … FOR``."""
    if tokens[0].is_word("SET") and tokens[1].is_word("STATEMENT"):
        return next((tokens[at + 1 :] for at, token in enumerate(tokens) if token.is_word("FOR")), tokens)
    return tokens


def _show_kind(tokens: Sequence[Token]) -> Kind:
    words = [token.value.upper() for token in tokens if token.kind not in (TokenKind.OPERATOR, TokenKind.END)]
    if words in (["GRANTS"], ["GRANTS", "FOR", "CURRENT_USER"]):
        return Kind.GRANTS
    if words and words[0] in ("GLOBAL", "SESSION", "LOCAL"):
        del words[0]
    return next((_SHOW[start] for count in (3, 2, 1) if (start := " ".join(words[:count])) in _SHOW), Kind.SOURCE)


def _refuse_nested(tokens: Sequence[Token]) -> None:
    """Raise `MySQLError` if a statement for the node is hidden in dynamic SQL, or KILL or PURGE is nested anywhere."""
    dynamic = tokens[0].is_word("PREPARE", "EXECUTE")
    for before, token in itertools.pairwise(tokens):
        quoted = dynamic and token.kind is TokenKind.STRING and _STARTS_FOR_NODE.match(token.value[:4096])
        if quoted or (token.is_word(*_NODE_WORDS) and not before.is_operator(".")):
            raise _not_alone_error(_NESTED)


def _node_settings(tokens: Sequence[Token]) -> tuple[str, ...]:
    if not tokens[0].is_word("SET"):
        return ()
    names: dict[str, None] = {}
    for token, after in itertools.pairwise(tokens):
        name = token.value.lower()
        if not after.is_operator("=", ":="):
            continue
        if token.kind is TokenKind.USER_VARIABLE:
            if name.startswith(_DUMP_PREFIXES) and name.isascii() and name.isidentifier():
                names[f"@{name}"] = None
        elif name in _NODE_SETTINGS:
            names[f"@@SESSION.{name}"] = None
    return tuple(names)


def _edits(text: str, tokens: Sequence[Token], evaluate: Evaluate) -> Iterator[tuple[int, int, str]]:
    """Yield (start, end, new text) edits that substitute the node's values, with aliases that keep the column names."""
    replaced = []
    for first, last in _node_expressions(tokens):
        start, end = tokens[first].start, tokens[last].end
        if (value := evaluate(text[start:end])) is not None:
            replaced.append(first)
            yield start, end, f"({value})"
    for first, last in _select_items(tokens) if replaced else ():
        if any(first <= at <= last for at in replaced) and not _has_alias(tokens[first : last + 1]):
            label = text[tokens[first].start : tokens[last].end][: limits.COLUMN_NAME].replace("`", "``")
            yield tokens[last].end, tokens[last].end, f" AS `{label}`"


def _node_expressions(tokens: Sequence[Token]) -> Iterator[tuple[int, int]]:
    """Yield the first and last token index of each expression that the node must evaluate, such as @@server_id."""
    # A query on a table, such as the process list, compares CONNECTION_ID() with the source's ids.
    reads_table = any(a.is_word("FROM") and not b.is_word("DUAL") for a, b in itertools.pairwise(tokens))
    is_set = tokens[0].is_word("SET")
    for at, token in enumerate(tokens[:-2]):
        if token.is_operator("@@"):
            last = min(at + 3 if tokens[at + 2].is_operator(".") else at + 1, len(tokens) - 2)
            assigned = is_set and tokens[last + 1].is_operator("=", ":=")
            if tokens[last].value.lower() in NODE_VARIABLES and not assigned:
                yield at, last
        elif tokens[at + 1].is_operator("(") and not reads_table:
            if token.is_word("CONNECTION_ID") and tokens[at + 2].is_operator(")"):
                yield at, at + 2
            elif token.is_word("BINLOG_GTID_POS") and _are_file_and_position(tokens[at + 2 : at + 6]):
                yield at, at + 5


def _are_file_and_position(tokens: Sequence[Token]) -> bool:
    """Return whether `tokens` are the arguments of BINLOG_GTID_POS as two literals, and the closing parenthesis."""
    kinds = [token.kind for token in tokens]
    literals = kinds[::2] in ([TokenKind.STRING, TokenKind.NUMBER], [TokenKind.STRING, TokenKind.STRING])
    return literals and tokens[-1].is_operator(")")


def _select_items(tokens: Sequence[Token]) -> Iterator[tuple[int, int]]:
    """Yield the first and last token of each item of a SELECT list."""
    if not tokens[0].is_word("SELECT"):
        return
    first, depth = 2 if tokens[1].is_word("DISTINCT", "ALL") else 1, 0
    for at, token in enumerate(tokens):
        depth += token.is_operator("(") - token.is_operator(")")
        ends = token.kind is TokenKind.END or token.is_operator(";") or token.is_word(*_AFTER_SELECT_LIST)
        if not depth and (ends or token.is_operator(",")):
            yield first, at - 1
            first = at + 1
            if ends:
                return


def _has_alias(item: Sequence[Token]) -> bool:
    """Return whether a SELECT item ends with an alias. If unsure, return True: a second alias is a syntax error."""
    if len(item) < 2 or item[-1].kind not in (TokenKind.WORD, TokenKind.QUOTED, TokenKind.STRING):
        return False
    before = item[-2]
    return before.is_operator(")") if before.kind is TokenKind.OPERATOR else not before.is_word(*_EXPECT_OPERAND)
