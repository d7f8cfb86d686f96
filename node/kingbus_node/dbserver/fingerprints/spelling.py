"""Removes what is known to differ when two releases show the same definition.

Only comparisons of two running servers use this, so a change here needs no new version of stored fingerprints.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.dbserver.queries import Queries
from kingbus_node.dbserver.sql_words import group_end
from kingbus_node.util.sql_syntax import unquote

_NOT_EXISTS: Final = ["not", "exists", "("]
_WIDENED: Final = ["using", "utf8mb4", ")"]


@dataclass(frozen=True, slots=True)
class Spelling:
    """How definitions are read for a comparison. The default is that of stored fingerprints."""

    is_evened: bool = False  # by `common_expression` and `common_bytes`
    lone_privileges: frozenset[str] = frozenset()  # that only one server knows, as in ``show_create_routine``

    @classmethod
    def between(cls, first: Queries, second: Queries) -> Self:
        """Raises ServerError."""
        # Two servers of one version also keep the spellings of those on which an object was created.
        if first.dialect.version == second.dialect.version:
            return cls(is_evened=True)
        return cls(is_evened=True, lone_privileges=_privileges(first) ^ _privileges(second))


AS_STORED: Final = Spelling()


def _privileges(server: Queries) -> frozenset[str]:
    return frozenset(str(name).lower().replace(" ", "_") for name, *_ in server.query("SHOW PRIVILEGES"))


def common_bytes(literal: str) -> str:
    """Return a binary string in hex digits, whichever way a server has printed it. Any other token stays as it is."""
    if literal.startswith(("0x", "x'")):
        return f"x'{literal[2:].rstrip("'")}'".lower()
    if not literal.startswith("'"):
        return literal
    text = unquote(literal, escapes=True)
    return f"x'{text.encode(errors='surrogateescape').hex()}'"


def common_expression(words: Sequence[str]) -> list[str]:
    """Return the tokens of a query or an expression as every release could have printed them."""
    kept: list[str] = []
    opened: list[int] = []  # the places of the open parentheses
    for word in words:
        if word == "(":
            opened.append(len(kept))
        kept.append(word)
        if word != ")" or not opened:
            continue
        start = opened.pop()
        if kept[start - 1] == "convert" and kept[-3:] == _WIDENED:  # MySQL 8 also shows an implicit conversion
            kept[start - 1 :] = kept[start + 1 : -3]
        elif kept[start + 1 : start + 4] == _NOT_EXISTS and group_end(kept, start + 3) == len(kept) - 1:
            kept[start:] = [*kept[start + 2 : -1], "is", "false"]  # as before MySQL 9
    return kept
