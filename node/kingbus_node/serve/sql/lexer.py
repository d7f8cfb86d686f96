"""Turn a client's statement into the tokens that the node evaluates, and refuse text that a server would refuse.

Invalid UTF-8 bytes become surrogates, so string literals keep their exact bytes. Comments are dropped, except
executable ones: ``/*!50701 ... */`` is code for MySQL from that version on, and ``/*M!100100 ... */`` only for MariaDB.
MariaDB skips ``/*!50700 ... */`` and above, which mark MySQL-only features ("Comment Syntax" in its manual). Time and
memory are linear in the statement's length. The session limits that length; this module limits the number of tokens.
"""

import functools
import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from kingbus_node.util.sql_syntax import COMMENT, LETTER, NAME, quoted_pattern, token_pattern, unquote
from kingbus_node.wire import limits
from kingbus_node.wire.errors import ErrorCode, MySQLError, error


class TooManyTokensError(MySQLError):
    """The syntax error for a statement with more than `limits.TOKENS` tokens."""


class TokenKind(Enum):
    """The kind of a token."""

    WORD = auto()  # an identifier or keyword, not quoted
    QUOTED = auto()  # an identifier in backticks: never a keyword
    STRING = auto()
    NUMBER = auto()
    USER_VARIABLE = auto()  # @name, in any quotes; the value is the name
    OPERATOR = auto()
    END = auto()


@dataclass(frozen=True, slots=True)
class Token:
    """A token. `value` has no quotes or escapes; `start` and `end` are offsets in the statement."""

    kind: TokenKind
    value: str
    start: int
    end: int

    def is_word(self, *keywords: str) -> bool:
        """Return whether the token is one of `keywords`, which are in upper case."""
        return self.kind is TokenKind.WORD and self.value.upper() in keywords

    def is_operator(self, *operators: str) -> bool:
        return self.kind is TokenKind.OPERATOR and self.value in operators


@dataclass(frozen=True, slots=True)
class Grammar:
    """The rules by which the node reads a client's SQL: those of the source's flavor and version, and of sql_mode.

    `version` is written as in executable comments: 90704 for 9.7.4.
    """

    mariadb: bool
    version: int
    backslash_escapes: bool = True
    ansi_quotes: bool = False  # whether double quotes enclose an identifier

    @property
    def product(self) -> str:
        """The name that error texts use."""
        return "MariaDB" if self.mariadb else "MySQL"

    @classmethod
    def of(cls, version: str, *, mariadb: bool, backslash_escapes: bool = True) -> Grammar:
        """Return the grammar of a server with this version string."""
        numbers = [int(part) for part in re.findall(r"\d{1,4}", version)[:3]]
        major, minor, patch = [*numbers, 0, 0, 0][:3]
        return cls(mariadb, major * 10000 + minor * 100 + patch, backslash_escapes)

    def executes(self, maria_only: bool, version: int) -> bool:
        """Return whether this grammar executes the content of an executable comment."""
        if maria_only and not self.mariadb:
            return False
        if self.mariadb and not maria_only and 50700 <= version <= 99999:
            return False
        return version <= self.version


@functools.cache
def _token_pattern(escapes: bool, ansi_quotes: bool) -> re.Pattern[str]:
    single = quoted_pattern("'", escapes=escapes)
    double = quoted_pattern('"', escapes=escapes and not ansi_quotes)
    own = rf"""
          (?P<user>     @ (?: {single} | {double} | {NAME} | (?:{LETTER}|\.)++ ) )
        | (?P<comment>  /\*(?:M?!)? )  # executable, or never closed
        | (?P<close>    \*/ )
        | (?P<hex>      0x[0-9a-fA-F]+ (?!{LETTER}) | [xX]'[0-9a-fA-F]*' )
        | (?P<number>   (?: \d{{1,80}}\.\d{{0,80}} | \.\d{{1,80}} ) (?!{LETTER}|\.) | \d{{1,80}} (?!{LETTER}) )
        | (?P<operator> :=|<=>|<=|>=|<>|!=|@@|\|\||&&|[-+*/%=<>(),;.!?:&|^~{{}}\[\]@\\] )
    """
    return token_pattern(escapes=escapes, ansi_quotes=ansi_quotes, own=own, skipped=COMMENT)


_VERSION: Final = re.compile(r"\d{5,6}")


def syntax_error(text: str, at: int, grammar: Grammar) -> MySQLError:
    """Return ER_PARSE_ERROR in the real servers' wording, quoting the text from `at` on."""
    near = text[at : at + 80].encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    line = text.count("\n", 0, at) + 1
    return error(
        ErrorCode.PARSE,
        "You have an error in your SQL syntax; check the manual that corresponds to your "
        f"{grammar.product} server version for the right syntax to use near '{near}' at line {line}",
    )


def tokenize(text: str, grammar: Grammar) -> list[Token]:
    """Return the tokens of `text`, ending with an END token. Raises error 1064 for invalid input."""
    tokens: list[Token] = []
    at = 0
    inside_code = False
    pattern = _token_pattern(grammar.backslash_escapes, grammar.ansi_quotes)
    while (match := pattern.match(text, at)) and (group := str(match.lastgroup)) != "end":
        start, at = match.span(group)
        if group == "symbol":
            raise syntax_error(text, start, grammar)
        if len(tokens) >= limits.TOKENS:
            refusal = syntax_error(text, start, grammar)
            raise TooManyTokensError(refusal.code, refusal.sqlstate, refusal.message)
        if group == "comment":
            at, entered = _comment(text, start, at, grammar)
            inside_code = inside_code or entered
            continue
        if group == "close":
            if not inside_code:
                if not text.startswith("*", at):  # or else a comment starts, as in COUNT(*/* all */)
                    raise syntax_error(text, start, grammar)
                at = start + 1
                tokens.append(Token(TokenKind.OPERATOR, "*", start, at))
            inside_code = False
            continue
        tokens.append(_token(group, match[group], start, at, grammar))
    if inside_code:
        raise syntax_error(text, len(text), grammar)
    tokens.append(Token(TokenKind.END, "", len(text), len(text)))
    return tokens


def _comment(text: str, start: int, at: int, grammar: Grammar) -> tuple[int, bool]:
    """Return the offset at which to continue after a comment opens, and whether its content is code."""
    if text[at - 1] == "!":
        number = _VERSION.match(text, at)
        if grammar.executes(text[at - 2] == "M", int(number[0]) if number else 0):
            return (number.end() if number else at), True
    end = text.find("*/", start + 2)
    if end < 0:
        raise syntax_error(text, start, grammar)
    return end + 2, False


def _token(group: str, raw: str, start: int, end: int, grammar: Grammar) -> Token:
    escapes = grammar.backslash_escapes
    match group:
        case "name" | "double" if group == "name" or grammar.ansi_quotes:
            return Token(TokenKind.QUOTED, unquote(raw), start, end)
        case "string" | "double":
            return Token(TokenKind.STRING, unquote(raw, escapes=escapes), start, end)
        case "user":
            return Token(TokenKind.USER_VARIABLE, unquote(raw[1:], escapes=escapes and raw[1] != "`"), start, end)
        case "hex":
            digits = raw[2:] if raw.startswith("0x") else raw[2:-1]
            value = bytes.fromhex(digits if len(digits) % 2 == 0 else "0" + digits)
            return Token(TokenKind.STRING, value.decode("utf-8", "surrogateescape"), start, end)
        case "number":
            return Token(TokenKind.NUMBER, raw, start, end)
        case "word":
            return Token(TokenKind.WORD, raw, start, end)
        case _:
            return Token(TokenKind.OPERATOR, raw, start, end)
