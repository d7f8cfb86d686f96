"""Collation ids, and the names in a login, which are in the client's character set."""

import contextlib
import functools
from typing import Any, Final

from pymysql.charset import charset_by_id, charset_by_name

UTF8MB4_GENERAL_CI: Final = 45
_CODECS: Final = {"ujis": "euc_jp", "eucjpms": "euc_jp"}  # where PyMySQL's name is none of Python's


@functools.lru_cache(maxsize=4)
def greeting_collation(name: str) -> int:
    """Return the id of a collation for the one byte of a greeting; that of its character set if it needs more."""
    for number in range(1, 256):
        with contextlib.suppress(KeyError):
            known: Any = charset_by_id(number)  # its type stub lacks the attributes
            if known.collation == name.replace("utf8_", "utf8mb3_"):
                return number
    default: Any = charset_by_name(name.partition("_")[0])
    return UTF8MB4_GENERAL_CI if default is None else int(default.id)


def decode_name(name: bytes, collation: int) -> str:
    """Return the name of a user or database that a client sent under the collation with this id."""
    with contextlib.suppress(KeyError):
        known: Any = charset_by_id(collation)
        # Many clients announce latin1 because nobody chose a character set, and send what the terminal gave them.
        for codec in (
            ("utf-8", known.encoding) if known.name == "latin1" else (_CODECS.get(known.name, known.encoding),)
        ):
            with contextlib.suppress(LookupError, UnicodeDecodeError):
                return name.decode(codec)
    return name.decode("utf-8", "replace")
