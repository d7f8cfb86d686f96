"""SQL as words, without the spellings in which equal servers differ.

Stored fingerprints have digests of these words, so their rules stay as they are where they differ from a server's: a
hint is code, and only Unicode's letters and digits make up a word.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, Self

from kingbus_node.util.sql_syntax import quoted_pattern, token_pattern

_NOT_PRINTED: Final = r"(?u: \s | /\*M?!\d* | \*/ )"  # what /*! */ has inside is code
_NOT_TYPED: Final = rf"{_NOT_PRINTED} | /\*(?!\+).*?\*/ | (?u: --(?=\s|$) | \# ) [^\n]*"
_UTF8: Final = re.compile(r"^utf8(?=_|$)")
_INTEGERS: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint", "year"})
_RENAMED: Final = {"geomcollection": "geometrycollection"}


class Word(str):
    """A token that knows its place in the statement."""

    __slots__ = ("end", "start")
    start: int
    end: int

    @classmethod
    def at(cls, text: str, start: int, end: int) -> Self:
        word = cls(text)
        word.start = start
        word.end = end
        return word


def typed_tokens(sql: str, sql_mode: str) -> list[str]:
    """Return the tokens of SQL that a server keeps as it was typed. Comments are dropped, as client programs do."""
    return [token for token, _ in _scan(sql, _NOT_TYPED, escapes="NO_BACKSLASH_ESCAPES" not in sql_mode)]


def printed_tokens(sql: str) -> Sequence[Word]:
    """Return the tokens of SQL that a server has printed. Words are in lower case, and names keep their backticks.

    A string loses its introducer, such as _latin1, which tells only how the statement was last sent or parsed.
    """
    found: list[Word] = []
    for token, end in _scan(sql, _NOT_PRINTED, escapes=True):
        if token[-1] == "'" and found and found[-1].startswith("_") and found[-1] != "_binary":
            found.pop()
        found.append(Word.at(token if token[-1] in "`'\"" else canonical_word(token), end - len(token), end))
    return found


def _scan(sql: str, skipped: str, *, escapes: bool) -> Iterator[tuple[str, int]]:
    """Yield each token, and the offset after it."""
    own = rf"""(?P<own> [bx]{quoted_pattern("'", escapes=escapes)} | (?u:[\w$]+) | [^\x00-\x7f] )"""
    for match in token_pattern(escapes=escapes, ansi_quotes=False, own=own, skipped=skipped).finditer(sql):
        if token := match[match.lastgroup or 0]:
            yield token, match.end()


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


def split_list[W: str](words: Iterable[W]) -> list[list[W]]:
    """Split tokens at the commas that are outside parentheses."""
    items: list[list[W]] = [[]]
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
