"""Finds out whether a command of any size has words that concern the node, outside its strings and comments.

Where a string ends depends on the session: on NO_BACKSLASH_ESCAPES, on ANSI_QUOTES, and on the character set, since the
second byte of a character may be that of a backslash or a backtick. Status flags report only the first. Asking the
source for the others would reset the session's warnings and ROW_COUNT(), so `possible_syntaxes` lists what may apply.

Each command passes here, so this has a scanner of its own: `sql.lexer` takes 7 times as long for a short query, and 70
times for a list of 300 numbers.
"""

import functools
import itertools
import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from kingbus_node.serve.sql.variable_tables import SERVED_FILES
from kingbus_node.util.sql_syntax import quoted_pattern

NODE_VARIABLES: Final = frozenset(
    (
        "server_id",
        "server_uuid",
        "hostname",
        "port",
        "gtid_purged",
        "kingbus_clusters",
        "kingbus_role",
        "rpl_semi_sync_master_enabled",
        "rpl_semi_sync_source_enabled",
        *(variable.name for variable in SERVED_FILES),
    )
)
"""System variables that describe the node as a binlog server, also in a pass-through session."""
TIMEOUTS: Final = ("net_read_timeout", "net_write_timeout", "wait_timeout")
"""Session variables that the node applies to the client's connection."""

_LEAD_BYTES: Final = {
    **dict.fromkeys(("big5", "gbk", "gb18030"), r"\x81-\xfe"),
    **dict.fromkeys(("sjis", "cp932"), r"\x81-\x9f\xe0-\xfc"),
}
"""The bytes that start a pair, in the character sets whose second bytes can be ASCII punctuation."""
_SCOPES: Final = "global|session|local"
_NODE_WORD: Final = rf"""
      @@ (?! (?:(?:{_SCOPES})\.)? (?!(?:{"|".join((*sorted(NODE_VARIABLES), *TIMEOUTS))}|{_SCOPES})\b) \w )
    | (?<![a-z_$.]) (?: (?:show|kill|purge)\b
                      | (?:reset|prepare|execute)\b \s*+ [^,)=]  # but no column of that name
                      | binlog_gtid_pos \s*+ [(/\#-] )
    | [`"]? (?:{"|".join(TIMEOUTS)}) [`"]? \s*+ [:=/\#-]
"""
_NODE_WORD_PARTS: Final = tuple(b"@@ show kill purge reset prepare execute binlog_gtid_pos _timeout".split())
"""Each `_NODE_WORD` has one of these. Looking for them is much faster, and settles most commands."""
_PAIR_OR_PUNCTUATION: Final = re.compile(rb"[\x81-\xfe][\\`]")
_SETS_SYNTAX: Final = (re.compile(rb"set(?:\s++(?:names|char)|_client\s*+:?=)"), re.compile(rb"sql_mode\s*+:?="))
_UNUSUAL_SYNTAX: Final = re.compile(
    rf"(?i)\b(?:{'|'.join(_LEAD_BYTES)}|no_backslash_escapes|ansi|ansi_quotes)\b".encode()
)
_TO_ASCII: Final = bytes(range(128)) + b"_" * 128
_NO_BREAK_SPACE: Final = re.compile(rb"(?<![\x80-\xff])\xa0")  # white space in latin1


@dataclass(frozen=True, slots=True)
class Syntax:
    """The settings that decide where a session's strings end. `lead_bytes` is a range for a regular expression."""

    backslash_escapes: bool = True
    ansi_quotes: bool = False
    lead_bytes: str = ""

    @classmethod
    def of(cls, charset: str, sql_mode: str) -> Syntax:
        """Return the syntax of a session with this character_set_client and sql_mode."""
        modes = sql_mode.split(",")
        return cls("NO_BACKSLASH_ESCAPES" not in modes, "ANSI_QUOTES" in modes, _LEAD_BYTES.get(charset, ""))

    def to_ascii(self, command: bytes) -> str:
        """Return `command` for the lexer: each byte of a character that is not ASCII becomes an underscore."""
        if self.lead_bytes:
            command = re.sub(rf"[{self.lead_bytes}][\x40-\xfe]".encode(), b"__", command)
        return _NO_BREAK_SPACE.sub(b" ", command).translate(_TO_ASCII).decode()


def possible_syntaxes(command: bytes, *, backslash_escapes: bool) -> list[Syntax]:
    """Return the syntaxes that read `command` differently. The list is empty if it concerns the node in none."""
    lowered = command.lower()
    if not any(part in lowered for part in _NODE_WORD_PARTS):
        return []
    escapes = (True, False) if b"\\" in command and _sets_syntax(lowered) else (backslash_escapes,)
    syntaxes = distinct_syntaxes(command, escapes)
    return syntaxes if any(concerns_node(command, syntax) for syntax in syntaxes) else []


def distinct_syntaxes(command: bytes, escapes: Sequence[bool]) -> list[Syntax]:
    """Return a syntax for each way to read `command`, with each of these values for `backslash_escapes`."""
    quotes = (False, True) if b'\\"' in command else (False,)
    leads = ("", *dict.fromkeys(_LEAD_BYTES.values())) if _PAIR_OR_PUNCTUATION.search(command) else ("",)
    return list(itertools.starmap(Syntax, itertools.product(escapes, quotes, leads)))


def may_change_syntax(command: bytes, current: Syntax) -> bool:
    """Return whether one statement of `command` may change how the source reads the next."""
    return _sets_syntax(command.lower()) and (current != Syntax() or bool(_UNUSUAL_SYNTAX.search(command)))


def _sets_syntax(lowered: bytes) -> bool:
    matches = (pattern.search(lowered) for pattern in _SETS_SYNTAX)
    return any(found is not None and lowered.find(b";", found.end()) >= 0 for found in matches)


def concerns_node(command: bytes, syntax: Syntax) -> bool:
    """Return whether `command` may have a statement or a value that is the node's. If not, it needs no parsing."""
    skip = _skip_pattern(syntax)
    at = 0
    while skipped := skip.match(command, at):
        at = skipped.end()
    return at < len(command)


def quoted_patterns(syntax: Syntax) -> tuple[str, str, str]:
    """Return the patterns for a text in single quotes, in double quotes and in backticks."""
    lead = syntax.lead_bytes
    single = quoted_pattern("'", escapes=syntax.backslash_escapes, lead_bytes=lead)
    double = quoted_pattern('"', escapes=syntax.backslash_escapes and not syntax.ansi_quotes, lead_bytes=lead)
    backticks = quoted_pattern("`", escapes=False, lead_bytes=lead)
    return single, double, backticks


@functools.cache
def _skip_pattern(syntax: Syntax) -> re.Pattern[bytes]:
    """Return a pattern for text that is the source's alone. It takes a piece at a time, so that other threads run."""
    lead = syntax.lead_bytes
    pair = rf"[{lead}][\x40-\xfe]? |" if lead else ""
    single, double, backticks = quoted_patterns(syntax)
    # An executable comment may be code or not. That makes no difference unless it has quotes or comments in it.
    pattern = rf"""
        (?: [^a-z'"`\#/@\-{lead}]++ | {pair} {single}
          | \#[^\n]*+ | --(?=[\x00-\x20])[^\n]*+ | /\*(?!M?!).*?(?:\*/|\Z)
          | /\*M?! (?=[^'"`\#*-]*+\*/(?!\*)) | /(?!\*) | -
          | (?!{_NODE_WORD}) (?: [a-z]\w*+ | @@? | {double} | {backticks}
                               | ['"`].* )  # never closed, which the source will report
        ){{1,4096}}
    """
    return re.compile(pattern.encode(), re.VERBOSE | re.IGNORECASE | re.DOTALL)
