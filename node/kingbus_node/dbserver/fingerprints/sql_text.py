"""SQL as tokens, without the spellings in which equal servers differ."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Final

_SKIPPED: Final = r"\s+ | /\*M?!\d* | \*/"  # what /*! */ has inside is code
_COMMENT: Final = r"/\*(?!\+).*?\*/ | (?:--(?=\s|$)|\#)[^\n]*"
_ESCAPED: Final = r""" [bx]?'(?:[^'\\]++|\\.|'')*+' | "(?:[^"\\]++|\\.|"")*+" """
_UNESCAPED: Final = r""" [bx]?'(?:[^']++|'')*+' | "(?:[^"]++|"")*+" """


def _pattern(skipped: str, string: str) -> re.Pattern[str]:
    return re.compile(rf"{skipped} | ( `(?:[^`]++|``)*+` | {string} | [\w$]+ | . )", re.DOTALL | re.VERBOSE)


_PRINTED: Final = _pattern(_SKIPPED, _ESCAPED)
_TYPED: Final = _pattern(f"{_SKIPPED} | {_COMMENT}", _ESCAPED)
_TYPED_WITHOUT_ESCAPES: Final = _pattern(f"{_SKIPPED} | {_COMMENT}", _UNESCAPED)
_UTF8: Final = re.compile(r"^utf8(?=_|$)")
_INTEGERS: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "year"})
_RENAMED: Final = {"geomcollection": "geometrycollection"}


def typed_tokens(sql: str, sql_mode: str) -> list[str]:
    """Return the tokens of SQL that a server keeps as it was typed. Comments are dropped, as client programs do."""
    pattern = _TYPED_WITHOUT_ESCAPES if "NO_BACKSLASH_ESCAPES" in sql_mode else _TYPED
    return [token for token in pattern.findall(sql) if token]


def printed_tokens(sql: str) -> list[str]:
    """Return the tokens of SQL that a server has printed. Words are in lower case, and names keep their backticks.

    A string loses its introducer, such as _latin1, which tells only how the statement was last sent or parsed.
    """
    found: list[str] = []
    for token in filter(None, _PRINTED.findall(sql)):
        if token[-1] == "'" and found and found[-1].startswith("_") and found[-1] != "_binary":
            found.pop()
        found.append(token if token[-1] in "`'\"" else canonical_word(token))
    return found


def canonical_word(word: str) -> str:
    """Return a keyword, or the name of a character set or a collation, as all versions would agree on."""
    word = word.lower()
    return _UTF8.sub("utf8mb3", word) if word.startswith("utf8") else _RENAMED.get(word, word)


def without_display_width(data_type: Sequence[str]) -> list[str]:
    """Return the tokens of a type without an integer's width, which MySQL 8 keeps only where it pads with zeros."""
    if data_type and data_type[0] in _INTEGERS and "(" in data_type[1:2] and "zerofill" not in data_type:
        return [data_type[0], *data_type[4:]]
    return list(data_type)


def group_end(words: Sequence[str], start: int) -> int:
    """Return the index after the parenthesis that closes the one at `start`."""
    depth = 0
    for index in range(start, len(words)):
        if words[index] == "(":
            depth += 1
        elif words[index] == ")":
            depth -= 1
            if depth == 0:
                return index + 1
    return len(words)


def split_list(words: Iterable[str]) -> list[list[str]]:
    """Split tokens at the commas that are outside parentheses."""
    items: list[list[str]] = [[]]
    depth = 0
    for word in words:
        if word == "," and depth == 0:
            items.append([])
            continue
        if word == "(":
            depth += 1
        elif word == ")":
            depth -= 1
        items[-1].append(word)
    return items


def unquote_name(token: str) -> str:
    return token[1:-1].replace("``", "`") if token.startswith("`") else token
