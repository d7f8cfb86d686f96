"""Decides from a table's CREATE TABLE, as SHOW CREATE TABLE prints it, how its rows may be inserted."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import Final, Self

from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dba.sql_dump.session import to_bytes

_DEPENDS_ON_ORDER: Final = frozenset({"fulltext", "spatial", "vector", "hash", "overlaps"})
"""The words of such indexes. Document ids follow the order of the inserts, and the others lock ranges or the table."""


@dataclass(frozen=True, slots=True)
class TablePlan:
    """The freedom that a load has with one table's rows.

    :ivar is_innodb: if not, its rows stay in the dump's own session
    :ivar any_order: the order in which the rows are inserted makes no difference
    :ivar late_keys: the names and definitions of the indexes that may be built after the rows
    :ivar ascii_setting: a statement after which an INSERT in ASCII stores the same with less work, if there is one
    """

    is_innodb: bool
    any_order: bool
    has_foreign_keys: bool
    late_keys: tuple[tuple[bytes, bytes], ...]
    ascii_setting: bytes

    @classmethod
    def of(cls, statement: bytes) -> Self:
        table = CreateTable(statement.decode(errors="surrogateescape"), {})
        has_special_index = not all(map(_DEPENDS_ON_ORDER.isdisjoint, table.constraints))
        # The history partitions of a versioned table follow the order of the inserts too.
        is_ordinary = not (table.is_versioned or table.is_sequence or has_special_index)
        has_primary_key = any(item[0] == "primary" for item in table.constraints)
        return cls(
            is_innodb=table.engine == "innodb",
            any_order=is_ordinary and has_primary_key,  # without one, rows are numbered as they come
            has_foreign_keys="references" in table.words,
            late_keys=_late_keys(table) if is_ordinary and _survives_alter(table) else (),
            ascii_setting=_ascii_setting(table) if is_ordinary else b"",
        )


def _ascii_setting(table: CreateTable) -> bytes:
    """Return the statement for `TablePlan.ascii_setting`, or b"".

    A server parses a character set of single bytes faster, and need not convert it for columns that have it too.
    An expression may depend on the session's character set, so a table with one is left alone.
    """
    has_expressions = "check" in table.words or any(clause.expressions for clause in table.clauses)
    if has_expressions or table.partitioning or not _survives_alter(table):
        return b""
    is_latin1 = all(column.charset in ("latin1", "binary") and column.type != "json" for column in table.columns)
    return b"SET character_set_client = latin1" + (b", character_set_connection = latin1" if is_latin1 else b"")


def _survives_alter(table: CreateTable) -> bool:
    """Return whether ALTER TABLE surely leaves the rest of a definition as it is. It prints expressions and parses them
    again, which can change text outside ASCII. And an index on an expression is also a hidden column.
    """
    words = [word for word in table.words if word != "="]
    # The text of a COMMENT is no expression, and may have any characters.
    code = (word for before, word in pairwise(words) if before != "comment" or word[0] != "'")
    is_plain = all(word.isascii() and "\\" not in word and "\n" not in word for word in code)
    keys = (item for item in table.constraints if "key" in item)
    has_expressions = any(pair in (("(", "("), (",", "(")) for key in keys for pair in pairwise(key))
    return is_plain and not has_expressions and "generated" not in words


def _late_keys(table: CreateTable) -> tuple[tuple[bytes, bytes], ...]:
    """Return the last indexes that are not unique, and serve no foreign key. Added again, they have the same order."""
    needed = {_first_column(item) for item in table.constraints if "foreign" in item}
    keys: list[tuple[bytes, bytes]] = []
    for item in table.constraints:
        if item[0] == "key" and len(item) > 1:
            # Its line may end with that of an executable comment, which is no word.
            definition = table.text[item[0].start :].partition("\n")[0].removesuffix(",")
            # This index must stay. So must the earlier ones, which would otherwise be added after it.
            if _first_column(item) in needed or not definition.isascii():
                keys.clear()
            else:
                keys.append((to_bytes(table.text[item[1].start : item[1].end]), to_bytes(definition)))
    return tuple(keys)


def _first_column(key: Sequence[str]) -> str:
    return next((word.lower() for before, word in pairwise(key) if before == "("), "")
