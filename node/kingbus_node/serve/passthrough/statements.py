"""Decides whether the node or the source answers a pass-through statement, and puts the node's own values into it."""

import itertools
import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from typing import Final

from kingbus_node.serve.memory import parse_lock
from kingbus_node.serve.passthrough.scan import (
    NODE_VARIABLES,
    TIMEOUTS,
    Syntax,
    concerns_node,
    may_change_syntax,
    possible_syntaxes,
)
from kingbus_node.serve.sql.lexer import Grammar, Token, TokenKind, TooManyTokensError, tokenize
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError, error

_MAX_EDITS: Final = 256
_MAX_DERIVED_NAME: Final = 64  # of a column of a derived table
_NODE_WORDS: Final = ("KILL", "PURGE")
_STORED_PROGRAMS: Final = ("PROCEDURE", "FUNCTION", "TRIGGER", "EVENT", "PACKAGE")
_READING: Final = ("SELECT", "WITH", "VALUES", "SET", "DO", "CALL")
"""The statements that get the node's values. What is written to a table or stored as a definition gets the source's."""
_WRITE: Final = re.compile(rb"(?i)\s*+(?:insert|replace|update|delete)\b")
_NESTED: Final = "a KILL or binlog statement"
# fmt: off
_BEFORE_SELECT_LIST: Final = (
    "ALL", "DISTINCT", "DISTINCTROW", "HIGH_PRIORITY", "STRAIGHT_JOIN", "SQL_SMALL_RESULT", "SQL_BIG_RESULT",
    "SQL_BUFFER_RESULT", "SQL_CACHE", "SQL_NO_CACHE", "SQL_CALC_FOUND_ROWS",
)
_AFTER_SELECT_LIST: Final = (
    "FROM", "INTO", "WHERE", "GROUP", "HAVING", "ORDER", "LIMIT", "UNION", "EXCEPT", "INTERSECT", "FOR", "LOCK",
)
_EXPECT_OPERAND: Final = (
    "IS", "NOT", "LIKE", "REGEXP", "RLIKE", "AND", "OR", "XOR", "DIV", "MOD", "COLLATE", "ESCAPE", "BINARY",
)
# fmt: on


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
    PROCESSES = auto()


_SHOW: Final[dict[str, Kind]] = {
    **dict.fromkeys(("BINARY LOG STATUS", "MASTER STATUS", "BINLOG STATUS"), Kind.POSITION),
    **dict.fromkeys(("BINARY LOGS", "MASTER LOGS", "BINLOG EVENTS"), Kind.NODE),
    **dict.fromkeys(("PROCESSLIST", "FULL PROCESSLIST"), Kind.PROCESSES),
    **dict.fromkeys(("REPLICAS", "REPLICA", "SLAVE", "ALL SLAVES", "ALL REPLICAS"), Kind.NODE),
    **dict.fromkeys(("WARNINGS", "ERRORS", "COUNT"), Kind.WARNINGS),
    "VARIABLES": Kind.VARIABLES,
    "STATUS": Kind.STATUS,
}


@dataclass(frozen=True, slots=True)
class StatementPlan:
    """The routing of one command: who answers it, and with which text."""

    kind: Kind
    statement: bytes  # the text for the source, or for the node if the kind is NODE
    timeouts: tuple[tuple[str, int | None], ...] = ()
    """The `TIMEOUTS` that the command may SET, each with its value, or None if only the source can compute it."""
    several: bool = False  # there are several statements, so some may take effect although the command fails


Evaluate = Callable[[str], str | None]
"""Returns SQL for the node's value of an expression, or None to leave the expression to the source."""


def plan(
    statement: bytes,
    grammar: Grammar,
    evaluate: Evaluate,
    *,
    backslash_escapes: bool = True,
    ask_syntax: Callable[[], Syntax] = Syntax,
) -> StatementPlan:
    """Decide whether the node or the source answers a command's text, which may be several statements.

    `ask_syntax` returns the session's syntax, and is called only if the decision depends on it. Raises `MySQLError` if
    a statement that may need the node cannot be parsed, or is sent together with others.
    """
    is_one_write = _WRITE.match(statement) is not None and b";" not in statement.rstrip(b"; \t\r\n")
    syntaxes = [] if is_one_write else possible_syntaxes(statement, backslash_escapes=backslash_escapes)
    if not syntaxes:
        return StatementPlan(Kind.SOURCE, statement)
    syntax = syntaxes[0]
    if len(syntaxes) > 1:
        syntax = ask_syntax()
        if may_change_syntax(statement, syntax):
            text = "Kingbus cannot parse statements after a change of character set or sql_mode. Send that SET alone"
            raise error(ErrorCode.NOT_SUPPORTED_YET, text)
        if not concerns_node(statement, syntax):
            return StatementPlan(Kind.SOURCE, statement)
    grammar = replace(grammar, backslash_escapes=syntax.backslash_escapes, ansi_quotes=syntax.ansi_quotes)
    return _plan_parsed(statement, *_tokenize(statement, syntax, grammar), grammar, evaluate)


def _tokenize(statement: bytes, syntax: Syntax, grammar: Grammar) -> tuple[str, list[Token]]:
    """Return the statement in ASCII, and its tokens, whose offsets count bytes. Raises `MySQLError`."""
    if len(statement) > limits.STATEMENT:
        raise _too_long_error()
    with parse_lock(len(statement)):
        plain = syntax.to_ascii(statement)
        try:
            return plain, tokenize(plain, grammar)
        except TooManyTokensError:
            raise _too_long_error() from None


def _plan_parsed(
    statement: bytes, plain: str, tokens: list[Token], grammar: Grammar, evaluate: Evaluate
) -> StatementPlan:
    text = statement.decode("ascii", "surrogateescape")
    parts = [_without_set_statement(part) for part in _split(tokens)]
    edits: list[tuple[int, int, str]] = []
    timeouts: dict[str, int | None] = {}
    stored = False  # the semicolons in a stored program's body do not end statements of this session
    for part in parts:
        stored = stored or (part[0].is_word("CREATE", "ALTER") and any(t.is_word(*_STORED_PROGRAMS) for t in part))
        kind = _kind(part)
        if stored and not _kills_or_purges(part):
            kind = Kind.SOURCE
        if kind is not Kind.SOURCE and len(parts) == 1:
            return StatementPlan(kind, statement)
        if kind not in (Kind.SOURCE, Kind.WARNINGS):
            raise _not_alone_error(plain[part[0].start : part[-1].start][:64].strip())
        _refuse_nested(part)
        if stored:
            continue
        _refuse_dynamic(part, grammar)
        if part[0].is_word(*_READING) or part[0].is_operator("("):
            for edit in _edits(text, plain, part, grammar, evaluate):
                edits.append(edit)
                if len(edits) > _MAX_EDITS or sum(len(new) for _, _, new in edits) > limits.EDITED_RESULT:
                    raise error(ErrorCode.OUT_OF_RESOURCES, "The statement reads too many of the node's own values")
            timeouts.update(_timeouts(part))
    for start, end, replacement in sorted(edits, reverse=True):
        text = text[:start] + replacement + text[end:]
    return StatementPlan(Kind.SOURCE, text.encode("utf-8", "surrogateescape"), tuple(timeouts.items()), len(parts) > 1)


def _too_long_error() -> MySQLError:
    return error(
        ErrorCode.NOT_SUPPORTED_YET,
        f"Kingbus may have to answer a part of this command itself, but parses at most {limits.STATEMENT >> 20} MiB "
        f"and {limits.TOKENS} tokens. Send that part as a statement of its own",
    )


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
    if words == ["GRANTS"] or words[:3] == ["GRANTS", "FOR", "CURRENT_USER"]:
        return Kind.GRANTS
    if words and words[0] in ("GLOBAL", "SESSION", "LOCAL"):
        del words[0]
    return next((_SHOW[start] for count in (3, 2, 1) if (start := " ".join(words[:count])) in _SHOW), Kind.SOURCE)


def _refuse_nested(tokens: Sequence[Token]) -> None:
    """Raise `MySQLError` if KILL or PURGE is nested in a statement."""
    for before, token in itertools.pairwise(tokens):
        if token.is_word(*_NODE_WORDS) and not before.is_operator("."):
            raise _not_alone_error(_NESTED)


def _refuse_dynamic(tokens: Sequence[Token], grammar: Grammar) -> None:
    """Raise `MySQLError` if the literal text of PREPARE or EXECUTE IMMEDIATE needs the node."""
    if not tokens[0].is_word("PREPARE", "EXECUTE"):
        return
    escapes = grammar.backslash_escapes
    syntax = Syntax(escapes, grammar.ansi_quotes)
    for token in itertools.takewhile(lambda token: not token.is_word("USING"), tokens):
        if token.kind is TokenKind.STRING:
            inner = token.value.encode("utf-8", "surrogateescape")
            planned = plan(inner, grammar, lambda _: "NULL", backslash_escapes=escapes, ask_syntax=lambda: syntax)
            if planned.kind not in (Kind.SOURCE, Kind.WARNINGS) or planned.statement != inner:
                raise _not_alone_error("the statement in this dynamic SQL")


def _timeouts(tokens: Sequence[Token]) -> Iterator[tuple[str, int | None]]:
    """Yield the `TIMEOUTS` that a SET may assign, with the value if it is plainly the session's, and a number."""
    if not tokens[0].is_word("SET"):
        return
    only_session = not any(token.is_word("GLOBAL", "PERSIST", "PERSIST_ONLY") for token in tokens)
    for first, last in _list_items(tokens, 1):
        item = tokens[first : last + 1]
        target = list(itertools.takewhile(lambda token: not token.is_operator("=", ":="), item))
        value = item[len(target) + 1 :]
        if target and target[-1].kind is not TokenKind.USER_VARIABLE and (name := target[-1].value.lower()) in TIMEOUTS:
            literal = only_session and len(value) == 1 and value[0].kind is TokenKind.NUMBER
            yield name, int(value[0].value) if literal and value[0].value.isdigit() else None


def _edits(
    text: str, plain: str, tokens: Sequence[Token], grammar: Grammar, evaluate: Evaluate
) -> Iterator[tuple[int, int, str]]:
    """Yield (start, end, new text) edits that substitute the node's values, with aliases that keep the column names."""
    replaced = []
    for first, last in _node_expressions(tokens):
        start = tokens[first].start
        end = tokens[last].end
        if (value := evaluate(text[start:end])) is not None:
            replaced.append(first)
            yield start, end, f"({value})"
    for number, (first, last) in _select_items(tokens) if replaced else ():
        if any(first <= at <= last for at in replaced) and not _has_alias(tokens[first : last + 1]):
            start = tokens[first].start
            end = tokens[last].end
            if number == 0 or end - start <= _MAX_DERIVED_NAME:
                yield end, end, f" AS '{_label(text[start:end], plain[start:end], grammar)}'"


def _label(text: str, plain: str, grammar: Grammar) -> str:
    """Return the column name for an expression, to go between single quotes. `plain` is `text` in ASCII.

    Between backticks, MariaDB would garble characters whose second byte is that of a backtick.
    """
    doubled = "'\\" if grammar.backslash_escapes else "'"
    end = min(len(text), limits.COLUMN_NAME)
    while 0 < end < len(text) and (text[end - 1] != plain[end - 1] or text[end - 1].isspace()):
        end -= 1  # keep whole characters
    return "".join(byte * 2 if seen in doubled else byte for byte, seen in zip(text[:end], plain, strict=False))


def _node_expressions(tokens: Sequence[Token]) -> Iterator[tuple[int, int]]:
    """Yield the first and last token index of each expression that the node must evaluate, such as @@server_id."""
    is_set = tokens[0].is_word("SET")
    for at, token in enumerate(tokens[:-2]):
        if token.is_operator("@@"):
            last = min(at + 3 if tokens[at + 2].is_operator(".") else at + 1, len(tokens) - 2)
            assigned = is_set and tokens[last + 1].is_operator("=", ":=")
            if tokens[last].value.lower() in NODE_VARIABLES and not assigned:
                yield at, last
        elif token.is_word("BINLOG_GTID_POS") and tokens[at + 1].is_operator("("):
            arguments = tokens[at + 2 : at + 6]
            if _are_file_and_position(arguments):
                yield at, at + 5


def _are_file_and_position(tokens: Sequence[Token]) -> bool:
    """Return whether `tokens` are the arguments of BINLOG_GTID_POS as two literals, and the closing parenthesis."""
    kinds = [token.kind for token in tokens]
    literals = kinds[::2] in ([TokenKind.STRING, TokenKind.NUMBER], [TokenKind.STRING, TokenKind.STRING])
    return literals and tokens[-1].is_operator(")")


def _select_items(tokens: Sequence[Token]) -> Iterator[tuple[int, tuple[int, int]]]:
    """Yield the index of each SELECT, with the first and last token of each item of its list."""
    selects = (at for at, token in enumerate(tokens) if token.is_word("SELECT"))
    for at in itertools.islice(selects, _MAX_EDITS):
        first = at + 1
        while tokens[first].is_word(*_BEFORE_SELECT_LIST):
            first += 1
        for item in _list_items(tokens, first):
            yield at, item


def _list_items(tokens: Sequence[Token], first: int) -> Iterator[tuple[int, int]]:
    """Yield the first and last token of each item of the list of a SELECT or SET, which starts at `first`."""
    depth = 0
    for at in range(first, len(tokens)):
        token = tokens[at]
        depth += token.is_operator("(") - token.is_operator(")")
        keyword = token.is_word(*_AFTER_SELECT_LIST) and not tokens[at - 1].is_operator(".")
        ends = depth < 0 or at == len(tokens) - 1 or (keyword and not depth)
        if ends or (token.is_operator(",") and not depth):
            yield first, at - 1
            first = at + 1
            if ends:
                return


def _has_alias(item: Sequence[Token]) -> bool:
    """Return whether a SELECT item ends with an alias. If unsure, return True: a second alias is a syntax error."""
    if len(item) < 2 or item[-1].kind not in (TokenKind.WORD, TokenKind.QUOTED, TokenKind.STRING):
        return False
    if item[-1].is_word("END") and sum(token.is_word("CASE") - token.is_word("END") for token in item) == 0:
        return False
    before = item[-2]
    return before.is_operator(")") if before.kind is TokenKind.OPERATOR else not before.is_word(*_EXPECT_OPERAND)
