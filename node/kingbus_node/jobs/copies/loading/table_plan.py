"""Decides from a table's CREATE TABLE, as SHOW CREATE TABLE prints it, how its rows may be inserted."""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final, Self

from kingbus_node.jobs.copies.loading.pieces import NAME

_STRING: Final = rb"'(?:[^'\\]|''|\\.)*'"
_QUOTED: Final = re.compile(rb"%b|`[^`]*`|\"[^\"]*\"" % _STRING, re.DOTALL)
_INNODB: Final = re.compile(rb"\n\)[^\n]* ENGINE=InnoDB\b")
_DEPENDS_ON_ORDER: Final = re.compile(
    rb"\n  (?:FULLTEXT|SPATIAL|VECTOR) | WITH SYSTEM VERSIONING| USING HASH| WITHOUT OVERLAPS| SEQUENCE=1"
)
"""Document ids and history partitions follow the order of the inserts, and the others lock ranges or the table."""
_COMMENT: Final = re.compile(rb" COMMENT[ =]%b" % _STRING, re.DOTALL)
_KEY: Final = re.compile(rb"\n  (KEY (%b) \((%b)?[^\n]*?),?(?=\n)" % (NAME, NAME))
_FOREIGN_KEY: Final = re.compile(rb" FOREIGN KEY \((%b)" % NAME)


@dataclass(frozen=True, slots=True)
class TablePlan:
    """`is_innodb`: otherwise its rows stay in the dump's own session. `any_order`: the order in which they are inserted
    makes no difference. `late_keys`: the names and definitions of the indexes that may be built after them.
    """

    is_innodb: bool
    any_order: bool
    has_foreign_keys: bool
    late_keys: tuple[tuple[bytes, bytes], ...]

    @classmethod
    def of(cls, statement: bytes) -> Self:
        keywords = _QUOTED.sub(b"q", statement)
        is_ordinary = _DEPENDS_ON_ORDER.search(keywords) is None
        return cls(
            is_innodb=_INNODB.search(keywords) is not None,
            any_order=is_ordinary and b"\n  PRIMARY KEY (" in keywords,  # without one, rows are numbered as they come
            has_foreign_keys=b" REFERENCES " in keywords,
            late_keys=_late_keys(statement) if is_ordinary and _survives_alter(statement, keywords) else (),
        )


def _survives_alter(statement: bytes, keywords: bytes) -> bool:
    """Return whether ALTER TABLE surely leaves the rest of a definition as it is. It prints expressions and parses them
    again, which can change text outside ASCII. And an index on an expression is also a hidden column.
    """
    code = _COMMENT.sub(b"", statement)
    names = (quoted for quoted in _QUOTED.findall(code) if not quoted.startswith(b"'"))
    is_plain = code.isascii() and b"\\" not in code and not any(b"\n" in name for name in names)
    return is_plain and not re.search(rb" GENERATED ALWAYS |KEY (?:q )?\([^\n]*(?<=[(,])\(", keywords)


def _late_keys(statement: bytes) -> tuple[tuple[bytes, bytes], ...]:
    """Return the last indexes that are not unique, and serve no foreign key. Added again, they have the same order."""
    needed = {column.lower() for column in _FOREIGN_KEY.findall(statement)}
    keys: list[tuple[bytes, bytes]] = []
    for definition, name, first_column in _KEY.findall(statement):
        if first_column.lower() in needed or not definition.isascii():
            keys.clear()
        else:
            keys.append((name, definition))
    return tuple(keys)
