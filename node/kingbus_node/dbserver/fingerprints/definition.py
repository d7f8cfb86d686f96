"""Compute the digests of a table's parts from its SHOW CREATE TABLE.

This statement is what a dump loads, it shows more than information_schema, and it needs no privilege beyond SELECT.
Its text cannot be compared as a whole: it has counters and storage options, and changes when it is run and shown again.
"""

from collections.abc import Sequence
from typing import Final

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.create_table import TEXT_TYPES, ColumnClause, CreateTable
from kingbus_node.dbserver.fingerprints.model import Part, digests
from kingbus_node.dbserver.fingerprints.spelling import common_bytes, common_expression
from kingbus_node.dbserver.sql_words import without_display_width
from kingbus_node.util.sql_syntax import unquote

_BINARY_TYPES: Final = frozenset({"binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"})
_OPTIONS: Final = ("comment", "connection", "union", "insert_method")
"""The table options that are compared. The others say how rows are stored, or are counters."""
_STORAGE_OPTIONS: Final = ("key_block_size", "tablespace", "directory", "engine")  # of an index or a partition


def table_digests(table: CreateTable, *, is_evened: bool = False) -> dict[Part, str]:
    """`is_evened` is as in `spelling.Spelling`."""
    spell = common_expression if is_evened else list
    parts: dict[Part, list[object]] = {part: [] for part in Part}
    parts[Part.ENGINE].append(table.engine)
    parts[Part.COLLATIONS].append(table.collation)
    parts[Part.OPTIONS] += [[name, value] for name in _OPTIONS if (value := table.option(name))]
    if table.is_versioned:
        parts[Part.OPTIONS].append("versioning")
    # MySQL 5.7 prints the names in this clause as they were typed.
    parts[Part.PARTITIONING] += [
        unquote(word).lower() if word[0] == "`" else word for word in _without_storage(table.partitioning)
    ]
    for clause in table.clauses:
        _add_column(clause, parts, is_evened=is_evened)
    # A server may list indexes and constraints in the order of their creation.
    for item in sorted(map(_without_storage, table.constraints)):
        if "foreign" in item[:3]:
            parts[Part.FOREIGN_KEYS].append(_without_default_actions(item))
        elif "check" in item[:3]:
            parts[Part.CHECKS].append(spell(item))
        else:
            parts[Part.INDEXES].append(item)
    return digests(parts)


def is_binary(column: TableColumn) -> bool:
    return column.type in _BINARY_TYPES or column.collation == "binary"


def _without_storage(words: Sequence[str]) -> list[str]:
    kept: list[str] = []
    for word in words:
        kept.append(word)
        if len(kept) >= 3 and kept[-2] == "=" and kept[-3] in _STORAGE_OPTIONS:
            del kept[-4 if kept[-3] == "directory" else -3 :]  # DATA DIRECTORY, INDEX DIRECTORY
    return kept


def _without_default_actions(foreign_key: Sequence[str]) -> list[str]:
    """Drop RESTRICT and NO ACTION. They mean the same, and each version hides another of them."""
    kept: list[str] = []
    for word in foreign_key:
        kept.append(word)
        if word in ("restrict", "action"):
            del kept[-3 if word == "restrict" else -4 :]
    return kept


def _add_column(clause: ColumnClause, parts: dict[Part, list[object]], *, is_evened: bool) -> None:
    spell = common_expression if is_evened else list
    name = clause.column.name
    kind = clause.column.type
    collation = clause.column.collation
    for keyword, expression in clause.expressions:
        parts[Part.CHECKS if keyword == "check" else Part.EXPRESSIONS].append([name, *spell(expression)])
    if kind in TEXT_TYPES:
        parts[Part.COLLATIONS].append([name, collation])
    has_bytes = is_binary(clause.column)
    if (default := "".join(clause.default)) not in ("", "null"):
        is_plain = not has_bytes and _is_plain(default)
        if has_bytes and is_evened:
            default = common_bytes(default)
        parts[Part.DEFAULTS if is_plain else Part.EXPRESSIONS].append([name, default])
    data_type: Sequence[str] = clause.data_type
    if kind in ("enum", "set") and (has_bytes or not all(map(_is_plain, data_type))):
        members = map(common_bytes, data_type) if has_bytes and is_evened else data_type
        parts[Part.EXPRESSIONS].append([name, *members])
        data_type = [kind, str(len(data_type))]
    attributes = sorted(clause.attributes)  # versions print INVISIBLE and AUTO_INCREMENT in either order
    parts[Part.COLUMNS].append([name, collation.partition("_")[0], *without_display_width([*data_type, *attributes])])


def _is_plain(literal: str) -> bool:
    """Return False for bytes, and for characters beyond utf8mb3: one version prints them in hex, another as '?'."""
    return not literal.startswith(("0x", "x'")) and "?" not in literal
