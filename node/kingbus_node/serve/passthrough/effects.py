"""Tells what a statement leaves behind in its session. Whatever is not listed here may write, or keep state."""

import functools
import re
from enum import Enum, auto
from typing import Final

from kingbus_node.serve.passthrough.scan import Syntax, distinct_syntaxes, quoted_patterns
from kingbus_node.util.sql_syntax import COMMENT


class Effect(Enum):
    """The effect of a statement on its session."""

    NONE = auto()  # it reads variables or the binlog's position, but no table
    READ = auto()  # it reads tables, and locks no rows
    SETTING = auto()  # it gives session variables fixed values
    DERIVED_SETTING = auto()  # likewise, but the values depend on earlier settings
    DATABASE = auto()
    BEGIN = auto()  # it starts a transaction, or sets up the next one
    END = auto()
    LOCK = auto()
    UNLOCK = auto()
    UNKNOWN = auto()


_MAX_STATEMENT: Final = 64 << 10
_BEFORE_PARENTHESIS: Final = frozenset(
    b"""
    all and any as between by case distinct else exists from having in index join key like not on or over partition
    row select then union using when where
    avg bit_and bit_or bit_xor count group_concat max min sum
    abs ceil ceiling crc32 floor greatest least md5 mod power round sha1 sha2
    binary cast char convert datetime decimal coalesce if ifnull isnull nullif
    char_length concat concat_ws hex instr lcase left length locate lower lpad replace right substr substring
    substring_index trim ucase unhex upper
    convert_tz date date_format from_unixtime now time time_to_sec timediff timestampdiff unix_timestamp utc_timestamp
    binlog_gtid_pos current_user database gtid_subset gtid_subtract schema version
    """.split()
)
"""Keywords, and functions that neither change the session nor identify it."""
_CALL: Final = re.compile(rb"""((?:\. ?|(?<![\w$\x80-\xff]))[\w$\x80-\xff]++|[`"]) ?\(""")
_MORE_THAN_READING: Final = re.compile(
    rb";|:=|/\*|(?<![a-z_$])(?:into|lock|procedure|sql_calc_found_rows|nextval|pseudo_thread_id|for(?! current_user))\b"
)
"""A keyword may follow a number without a space."""
_READING: Final = re.compile(rb"[( ]*+select\b|show\b")
_NO_TABLE: Final = re.compile(
    rb"(?!.*\b(?:from|table)\b)(?:select\b|show (?:(?:global |session )?variables|warnings|errors"
    rb"|(?:master|binlog|binary log) status|(?:master|binary) logs)\b)"
)

_VARIABLES: Final = (
    "autocommit|character_set_(?:client|connection|results)|collation_connection|group_concat_max_len"
    "|(?:innodb_)?lock_wait_timeout|max_(?:execution|statement)_time|net_(?:read|write)_timeout|wait_timeout"
    "|information_schema_stats_expiry|sql_mode|sql_quote_show_create|sql_select_limit|time_zone"
    "|(?:transaction|tx)_(?:isolation|read_only)"
)
_SESSION: Final = r"(?:session |local |@@session\.|@@local\.|@@(?!transaction_|tx_))?"  # those two last one transaction
_FIXED: Final = rf"{_SESSION}(?:{_VARIABLES}) ?:?= ?(?:'|\w+)|names (?:'|\w+)(?: collate (?:'|\w+))?"
_DERIVED: Final = (
    r"@\w+ ?:?= ?(?:'|-?\d+|null|@@global\.binlog_checksum)"  # a string takes the session's collation
    rf"|{_SESSION}sql_mode ?= ?concat\(@@(?:session\.)?sql_mode ?, ?'\)"
)
_CHARACTERISTICS: Final = r"transaction (?:isolation level|read) [a-z, ]+"
_OTHERS: Final = {
    effect: re.compile(pattern.encode())
    for effect, pattern in {
        Effect.SETTING: rf"set (?:session {_CHARACTERISTICS}|(?:(?:{_FIXED})(?: ?, ?|$))+)",
        Effect.DERIVED_SETTING: rf"set (?:(?:{_FIXED}|{_DERIVED})(?: ?, ?|$))+",
        Effect.DATABASE: r"use ?(?:`|\b[\w$]+)",
        Effect.BEGIN: rf"begin(?: work)?|start transaction[a-z, ]*|set {_CHARACTERISTICS}",
        Effect.END: r"(?:commit|rollback)(?: work)?",
        Effect.LOCK: r"lock tables? [^;/]+|flush tables? [^;/]*with read lock",
        Effect.UNLOCK: r"unlock tables?",
    }.items()
}
_UNUSUAL: Final = re.compile(rb"(?i)[\\\x80-\xff]|serializable")
"""Text that another character set or sql_mode reads differently, and the isolation level at which reading locks."""
REPLAYED: Final = (Effect.SETTING, Effect.DERIVED_SETTING, Effect.DATABASE)
"""The effects that a new session gets by running the statement again."""


def effect_of(statement: bytes, *, backslash_escapes: bool = True) -> Effect:
    """Return the effect of a command's text, which is `Effect.UNKNOWN` for several statements."""
    if len(statement) > _MAX_STATEMENT:
        return Effect.UNKNOWN
    syntaxes = distinct_syntaxes(statement, (backslash_escapes,))
    effect, *others = {_effect_of_code(_code(statement, syntax)) for syntax in syntaxes}
    return Effect.UNKNOWN if others or (effect in REPLAYED and _UNUSUAL.search(statement)) else effect


def _effect_of_code(code: bytes) -> Effect:
    if _READING.match(code):
        if _MORE_THAN_READING.search(code) or not _BEFORE_PARENTHESIS.issuperset(_CALL.findall(code)):
            return Effect.UNKNOWN
        return Effect.NONE if _NO_TABLE.match(code) else Effect.READ
    return next((effect for effect, pattern in _OTHERS.items() if pattern.fullmatch(code)), Effect.UNKNOWN)


def _code(statement: bytes, syntax: Syntax) -> bytes:
    """Return a statement in lower case, with single spaces, no comments, and one quote for each quoted text."""
    code = _quoted_or_comment(syntax).sub(_placeholder, statement)
    return b" ".join(code.lower().split()).rstrip(b"; ")


def _placeholder(found: re.Match[bytes]) -> bytes:
    if found["pair"]:
        return b"\x80"
    return found["quoted"][:1] if found["quoted"] else b" "


@functools.cache
def _quoted_or_comment(syntax: Syntax) -> re.Pattern[bytes]:
    """Return a pattern for a two-byte character, a quoted text, or a comment that no server executes."""
    lead = syntax.lead_bytes
    pair = rf"[{lead}][\x40-\xfe]" if lead else "(?!)"
    single, double, backticks = quoted_patterns(syntax)
    unclosed = r"""(?:['"`]|/\*(?!M?!)).*"""  # which the source will report
    pattern = rf"(?P<pair>{pair}) | {COMMENT} | (?P<quoted>{single} | {double} | {backticks} | {unclosed})"
    return re.compile(pattern.encode(), re.VERBOSE | re.DOTALL)
