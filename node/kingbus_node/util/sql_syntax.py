"""Split SQL into tokens, following "Language Structure" in the MySQL manual.

The patterns here are for `FLAGS`. Their possessive quantifiers (++, *+) make an unclosed quote fail without
backtracking.
"""

import functools
import re
from typing import Final

FLAGS: Final = re.VERBOSE | re.DOTALL | re.ASCII
ANSI_QUOTES: Final = 1 << 2  # bits of sql_mode, as a binlog has it
NO_BACKSLASH_ESCAPES: Final = 1 << 20

LETTER: Final = r"[\w$\x80-\U0010ffff]"
"""A character of a keyword, or of a name without quotes."""
COMMENT: Final = r"\#[^\n]*+ | --(?=[\x00-\x20]|\Z)[^\n]*+ | /\*(?!M?!).*?\*/"
"""A comment that no server executes."""
NOT_CODE: Final = rf"{COMMENT} | /\*M?!\d*+ | \*/(?!\*)"
"""A comment, or either end of an executable one. In COUNT(*/* all */), nothing ends before the comment."""

_ESCAPE: Final = re.compile(r"\\(.)", re.DOTALL)
_ESCAPES: Final = {"0": "\0", "b": "\b", "n": "\n", "r": "\r", "t": "\t", "Z": "\x1a", "%": "\\%", "_": "\\_"}


def quoted_pattern(quote: str, *, escapes: bool, lead_bytes: str = "") -> str:
    """Return a regular expression for text in `quote`s. `lead_bytes`: the range that starts a two-byte character."""
    backslash, escape = (r"\\", r"|\\.") if escapes else ("", "")
    pair = rf"|[{lead_bytes}][\x40-\xfe]?" if lead_bytes else ""
    return f"{quote}(?:[^{quote}{backslash}{lead_bytes}]++{escape}{pair}|{quote}{quote})*+{quote}"


NAME: Final = quoted_pattern("`", escapes=False)
STRING: Final = quoted_pattern("'", escapes=True)
"""A name and a string, as a server prints them."""


@functools.cache
def token_pattern(*, escapes: bool, ansi_quotes: bool, own: str, skipped: str = NOT_CODE) -> re.Pattern[str]:
    """Return the pattern for the next token, after any white space and what `skipped` matches. It always matches.

    The token is the match's `lastgroup`: a "word", a "name" in backticks, text in "double" quotes, a "string", any
    other character as a "symbol", or the "end". `own` has named groups for further tokens, and is tried first.
    """
    return re.compile(
        rf"""
        (?: \s++ | {skipped} )*+
        (?: {own}
          | (?P<word> {LETTER}++ )
          | (?P<name> {NAME} )
          | (?P<double> {quoted_pattern('"', escapes=escapes and not ansi_quotes)} )
          | (?P<string> {quoted_pattern("'", escapes=escapes)} )
          | (?P<symbol> . )
          | (?P<end> \Z ) )
        """,
        FLAGS,
    )


def unquote(token: str, *, escapes: bool = False) -> str:
    """Return the value of a name or a string, resolving escapes if asked. Leave a word as it is."""
    if not token.startswith(("`", "'", '"')):
        return token
    inner = token[1:-1].replace(token[0] * 2, token[0])
    return _ESCAPE.sub(lambda match: _ESCAPES.get(match[1], match[1]), inner) if escapes else inner
