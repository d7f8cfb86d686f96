"""Splits a statement into tokens, following "Language Structure" in the MySQL manual.

Invalid UTF-8 bytes become surrogates, so string literals keep their exact bytes. Comments are dropped, except
executable ones: ``/*!50701 ... */`` is code for MySQL from that version on, and ``/*M!100100 ... */`` only for MariaDB.
MariaDB skips ``/*!50700 ... */`` and above, which mark MySQL-only features ("Comment Syntax" in its manual). Time and
memory are linear in the statement's length. The session limits that length; this module limits the number of tokens.
"""

from __future__ import annotations

import functools
import re
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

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


def quoted_pattern(quote: str, *, escapes: bool, lead_bytes: str = "") -> str:
    """Return a regular expression for text in `quote`s. `lead_bytes`: the range that starts a two-byte character."""
    backslash, escape = (r"\\", r"|\\.") if escapes else ("", "")
    pair = rf"|[{lead_bytes}][\x40-\xfe]?" if lead_bytes else ""
    # Possessive quantifiers (++, *+) make an unterminated quote fail without backtracking.
    return f"{quote}(?:[^{quote}{backslash}{lead_bytes}]++{escape}{pair}|{quote}{quote})*+{quote}"


@functools.cache
def _token_pattern(backslash_escapes: bool, ansi_quotes: bool) -> re.Pattern[str]:
    string = quoted_pattern("'", escapes=backslash_escapes)
    identifier = quoted_pattern("`", escapes=False)
    if ansi_quotes:
        identifier += "|" + quoted_pattern('"', escapes=False)
    else:
        string += "|" + quoted_pattern('"', escapes=backslash_escapes)
    return re.compile(
        rf"""
          (?P<string>  {string} )
        | (?P<user>    @ (?: {string} | {identifier} | [\w.$]+ ) )
        | (?P<quoted>  {identifier} )
        | {_UNQUOTED}
        """,
        re.VERBOSE | re.DOTALL,
    )


_UNQUOTED: Final = r"""
      (?P<space>   \s+ | \#[^\n]* | --(?=[\s\x00-\x1f]|$)[^\n]* )
    | (?P<comment> /\*(?P<maria>M?)(?P<code>!?) )
    | (?P<close>   \*/ )
    | (?P<hex>     0x[0-9a-fA-F]+ (?![\w$]) | [xX]'[0-9a-fA-F]*' )
    | (?P<number>  \d{1,80}\.\d{0,80}(?![\w$.]) | \.\d{1,80}(?![\w$.]) | \d{1,80}(?![\w$]) )
    | (?P<word>    [\w$]+ )
    | (?P<operator> :=|<=>|<=|>=|<>|!=|@@|\|\||&&|[-+*/%=<>(),;.!?:&|^~{}\[\]@\\] )
"""
_VERSION: Final = re.compile(r"\d{5,6}")
_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES: Final = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a", "%": "\\%", "_": "\\_"}


def syntax_error(text: str, at: int, grammar: Grammar) -> MySQLError:
    """Return ER_PARSE_ERROR in the real servers' wording, quoting the text from `at` on."""
    near = text[at : at + 80].encode("utf-8", "surrogateescape").decode("utf-8", "replace")
    line = text.count("\n", 0, at) + 1
    return error(
        ErrorCode.PARSE,
        "You have an error in your SQL syntax; check the manual that corresponds to your "
        f"{grammar.product} server version for the right syntax to use near '{near}' at line {line}",
    )


def unquote(raw: str, *, escapes: bool) -> str:
    """Return the value of a quoted string or identifier, resolving doubled quotes and, if asked, escapes."""
    quote = raw[0]
    inner = raw[1:-1].replace(quote * 2, quote)
    if not escapes or "\\" not in inner:
        return inner
    return _ESCAPE.sub(lambda match: _ESCAPES.get(match[1], match[1]), inner)


def tokenize(text: str, grammar: Grammar) -> list[Token]:
    """Return the tokens of `text`, ending with an END token. Raises error 1064 for invalid input."""
    tokens: list[Token] = []
    at = 0
    inside_code = False
    pattern = _token_pattern(grammar.backslash_escapes, grammar.ansi_quotes)
    while at < len(text):
        match = pattern.match(text, at)
        if match is None:
            raise syntax_error(text, at, grammar)
        if len(tokens) >= limits.TOKENS:
            refusal = syntax_error(text, at, grammar)
            raise TooManyTokensError(refusal.code, refusal.sqlstate, refusal.message)
        start, at = at, match.end()
        group = match.lastgroup
        if group == "space":
            continue
        if match["comment"] is not None:
            at, entered = _comment(text, match, grammar)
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
        tokens.append(_token(str(group), match[0], start, at, grammar.backslash_escapes))
    if inside_code:
        raise syntax_error(text, len(text), grammar)
    tokens.append(Token(TokenKind.END, "", len(text), len(text)))
    return tokens


def _comment(text: str, match: re.Match[str], grammar: Grammar) -> tuple[int, bool]:
    """Return the offset at which to continue after a comment opens, and whether its content is code."""
    at = match.end()
    if match["code"]:
        number = _VERSION.match(text, at)
        if grammar.executes(bool(match["maria"]), int(number[0]) if number else 0):
            return (number.end() if number else at), True
    end = text.find("*/", match.start() + 2)
    if end < 0:
        raise syntax_error(text, match.start(), grammar)
    return end + 2, False


def _token(group: str, raw: str, start: int, end: int, escapes: bool) -> Token:
    match group:
        case "string":
            return Token(TokenKind.STRING, unquote(raw, escapes=escapes), start, end)
        case "quoted":
            return Token(TokenKind.QUOTED, unquote(raw, escapes=False), start, end)
        case "user":
            name = raw[1:]
            if name[0] in "'\"`":
                name = unquote(name, escapes=escapes and name[0] != "`")
            return Token(TokenKind.USER_VARIABLE, name, start, end)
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
