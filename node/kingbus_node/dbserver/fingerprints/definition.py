"""Takes SHOW CREATE TABLE apart: into the columns and the key by which rows are read, and the digests of its parts.

This statement is what a dump loads, it shows more than information_schema, and it needs no privilege beyond SELECT.
Its text cannot be compared as a whole: it has counters and storage options, and changes when it is run and shown again.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from kingbus_node.dbserver.fingerprints.model import Part, digests
from kingbus_node.dbserver.fingerprints.sql_text import (
    group_end,
    printed_tokens,
    split_list,
    unquote_name,
    without_display_width,
)

_BINARY_TYPES: Final = frozenset({"binary", "varbinary", "tinyblob", "blob", "mediumblob", "longblob"})
_TEXT_TYPES: Final = frozenset({"char", "varchar", "tinytext", "text", "mediumtext", "longtext", "enum", "set"})
_OPTIONS: Final = ("comment", "connection", "union", "insert_method")
"""The table options that are compared. The others say how rows are stored, or are counters."""
_STORAGE_OPTIONS: Final = ("key_block_size", "tablespace", "directory", "engine")  # of an index or a partition


@dataclass(frozen=True, slots=True)
class Column:
    name: str
    type: str  # such as "varchar"
    collation: str = ""  # of text
    members: tuple[str, ...] = ()  # of an ENUM, as literals
    is_nullable: bool = False
    is_virtual: bool = False
    period_edge: str = ""  # "start" or "end", for the columns of system versioning

    @property
    def charset(self) -> str:
        return self.collation.partition("_")[0]


class IndexPart(NamedTuple):
    column: Column
    is_descending: bool


@dataclass(frozen=True, slots=True)
class UniqueKey:
    """A unique index in which every row has a place. `parts` ends before the first prefix or expression."""

    name: str
    parts: tuple[IndexPart, ...]
    length: int  # the number of all its parts


@dataclass(frozen=True, slots=True)
class Definition:
    engine: str  # in lower case
    columns: tuple[Column, ...]
    key: UniqueKey | None
    is_versioned: bool
    digests: Mapping[Part, str]


def parse_definition(statement: str, default_collations: Mapping[str, str]) -> Definition:
    """Parse the statement as a neutral session gets it. `default_collations` has those of the character sets."""
    words = printed_tokens(statement)
    start = words.index("(")
    end = group_end(words, start)
    items, tail = split_list(words[start + 1 : end - 1]), words[end:]
    split = tail.index("partition") if "partition" in tail else len(tail)
    options, partitioning = tail[:split], tail[split:]
    engine = "".join(_option(options, "engine"))
    charset = "".join(_option(options, "charset"))
    collation = "".join(_option(options, "collate")) or default_collations.get(charset, charset)
    is_versioned = "versioning" in options

    parts: dict[Part, list[object]] = {part: [] for part in Part}
    parts[Part.ENGINE].append(engine)
    parts[Part.COLLATIONS].append(collation)
    parts[Part.OPTIONS] += [[name, value] for name in _OPTIONS if (value := _option(options, name))]
    if is_versioned:
        parts[Part.OPTIONS].append("versioning")
    # MySQL 5.7 prints the names in this clause as they were typed.
    parts[Part.PARTITIONING] += [
        unquote_name(word).lower() if word[0] == "`" else word for word in _without_storage(partitioning)
    ]
    columns = [_parse_column(item, collation, default_collations, parts) for item in items if item[0][0] == "`"]
    # A server may list indexes and constraints in the order of their creation.
    others = sorted(_without_storage(item) for item in items if item[0][0] != "`")
    for item in others:
        if "foreign" in item[:3]:
            parts[Part.FOREIGN_KEYS].append(_without_default_actions(item))
        elif "check" in item[:3]:
            parts[Part.CHECKS].append(item)
        else:
            parts[Part.INDEXES].append(item)
    return Definition(engine, tuple(columns), _choose_key(others, columns), is_versioned, digests(parts))


def _option(options: Sequence[str], name: str) -> Sequence[str]:
    """Return the value in ``name = value``, which may be a list in parentheses."""
    for index in range(len(options) - 2):
        if options[index] == name and options[index + 1] == "=":
            return options[index + 2 : group_end(options, index + 2) if options[index + 2] == "(" else index + 3]
    return ()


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


def _parse_column(
    item: Sequence[str], table_collation: str, default_collations: Mapping[str, str], parts: dict[Part, list[object]]
) -> Column:
    """Return a column, and add what defines it to the `parts`."""
    name, kind = unquote_name(item[0]), item[1]
    end = group_end(item, 2) if "(" in item[2:3] else 2
    attributes: list[str] = []
    index = end
    while index < len(item):
        if item[index] == "(":
            start, index = index, group_end(item, index)
            parts[Part.CHECKS if item[start - 1] == "check" else Part.EXPRESSIONS].append([name, *item[start:index]])
            attributes.append("()")
        else:
            attributes.append(item[index])
            index += 1

    charset, collation = _take(attributes, "character", 2), _take(attributes, "collate", 1)
    if kind in _TEXT_TYPES:
        collation = collation or (default_collations.get(charset, charset) if charset else table_collation)
        parts[Part.COLLATIONS].append([name, collation])
    is_binary = kind in _BINARY_TYPES or collation == "binary"
    _take(attributes, "check", 1)
    if (default := _take_default(attributes)) not in ("", "null"):
        is_plain = not is_binary and _is_plain(default)
        parts[Part.DEFAULTS if is_plain else Part.EXPRESSIONS].append([name, default])
    column = Column(
        name,
        kind,
        collation,
        members=tuple(item[3 : end - 1 : 2]) if kind == "enum" else (),
        is_nullable="not" not in attributes,
        is_virtual="virtual" in attributes,
        period_edge=attributes[attributes.index("row") + 1] if "row" in attributes else "",
    )
    data_type = item[1:end]
    if kind in ("enum", "set") and (is_binary or not all(map(_is_plain, data_type))):
        parts[Part.EXPRESSIONS].append([name, *data_type])
        data_type = [kind, str(len(data_type))]
    attributes.sort()  # versions print INVISIBLE and AUTO_INCREMENT in either order
    parts[Part.COLUMNS].append([name, column.charset, *without_display_width([*data_type, *attributes])])
    return column


def _is_plain(literal: str) -> bool:
    """Return False for bytes, and for characters beyond utf8mb3: one version prints them in hex, another as '?'."""
    return not literal.startswith(("0x", "x'")) and "?" not in literal


def _take(attributes: list[str], keyword: str, count: int) -> str:
    """Remove a keyword and the `count` tokens after it, and return the last of them."""
    if keyword not in attributes:
        return ""
    index = attributes.index(keyword)
    taken = attributes[index : index + count + 1]
    del attributes[index : index + count + 1]
    return taken[-1]


def _take_default(attributes: list[str]) -> str:
    """Remove the DEFAULT clause, and return its value. MariaDB's may have several tokens, as in -1.5 or uuid()."""
    if "default" not in attributes:
        return ""
    start = attributes.index("default")
    end = start + 2
    while end < len(attributes) and attributes[end] not in ("on", "comment", "invisible", "without", "auto_increment"):
        end += 1
    value = "".join(attributes[start + 1 : end])
    del attributes[start:end]
    return value


def _choose_key(indexes: Sequence[Sequence[str]], columns: Sequence[Column]) -> UniqueKey | None:
    """Return the primary key, or else the first unique index that can take its place."""
    by_name = {column.name.lower(): column for column in columns}
    for index in indexes:  # sorted, so PRIMARY comes before UNIQUE
        if index[0] not in ("primary", "unique") or not {"hash", "invisible", "ignored"}.isdisjoint(index):
            continue
        start = index.index("(")
        listed = split_list(index[start + 1 : group_end(index, start) - 1])
        parts: list[IndexPart] = []
        for name, *rest in listed:
            column = by_name.get(unquote_name(name).lower())
            if column is None or column.is_nullable or column.is_virtual or rest not in ([], ["desc"]):
                break
            parts.append(IndexPart(column, is_descending=bool(rest)))
        if parts:
            return UniqueKey("PRIMARY" if index[0] == "primary" else unquote_name(index[2]), tuple(parts), len(listed))
    return None
