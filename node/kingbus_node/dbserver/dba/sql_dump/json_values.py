"""Spells a value of MySQL's JSON type, which has more in it than its text says.

Parsing the text would turn a DECIMAL into a DOUBLE and a date into a string, and would change the last bits of some
DOUBLEs. A document with such values is written as calls of JSON_OBJECT and JSON_ARRAY instead.
"""

import base64
import json
import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Final

from kingbus_node.dbserver.dba.sql_dump.literals import quote_bytes
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession

MAX_REBUILT: Final = 8 << 20
"""The length of text up to which a document is rebuilt. That takes up to twenty times as much memory."""

_SAMPLE_ROWS, _SAMPLE_BYTES = 200, 4096
_FRAGILE_NUMBER: Final = re.compile(
    rb"(?:^|[ \[])-?\d+(?:\.\d+0|\.\d+(?<=[\d.]{16})|(?:\.\d+)?e-?\d+|(?<=\d{19}))(?![^],}])"
)
"""A number with a trailing zero, an exponent, or more digits than MySQL's parser is sure to get right."""
_ONLY_STRINGS: Final = "strings at "
_QUOTED_TYPES: Final = re.compile(
    r"(?P<DATE>\d+-\d+-\d+)|(?P<DATETIME>[\d-]+ [\d:.]+)|(?P<TIME>-?\d+:[\d:.]+)|(?P<BLOB>base64:.*)", re.DOTALL
)
_VARBINARY: Final = "base64:type15:"  # SQL has no literal for the other binary types
_CASTS: Final = {"DATE": b"DATE", "TIME": b"TIME(6)", "DATETIME": b"DATETIME(6)"}


@dataclass(slots=True)
class _Node:
    """A value in a document. `kind` is its JSON_TYPE, or a guess at it."""

    kind: str
    text: str = ""
    children: list[_Node] = field(default_factory=list)
    keys: list[str] = field(default_factory=list)


def types_query(session: DumpSession, table: str, column: str) -> str:
    """Return an expression that is NULL for most documents whose text says all. Otherwise it lists the types of all
    values, or on MySQL 5.7 the places of the true strings. Raises ServerError.

    Listing the types takes microseconds for each value. So it is done for a document whose stored size changes by
    parsing, and for all if any of the first ones has types that neither text nor size show, as unsigned integers do.
    """
    text = f"CAST({column} AS CHAR)"
    size = f"JSON_STORAGE_SIZE({column})"
    if not session.dialect.has_json_table:
        parsed = f"CAST({text} AS JSON)"
        changes = f"{column} <> {parsed} OR CAST(CAST({parsed} AS CHAR) AS BINARY) <> CAST({text} AS BINARY)"
        strings = f"JSON_SEARCH({_all_values(column)}, 'all', '%')"
        return f"IF({changes}, CONCAT_WS('', '{_ONLY_STRINGS}', {strings}), NULL)"
    resized = f"{size} <> JSON_STORAGE_SIZE({text})"
    hides_types = session.query(
        f"SELECT 1 FROM (SELECT {column} FROM {table} LIMIT {_SAMPLE_ROWS}) sample WHERE IF({size} > {_SAMPLE_BYTES} "
        f"OR {resized}, FALSE, {_types(column)} <> {_types(f'CAST({text} AS JSON)')}) LIMIT 1"
    )
    return f"IF({size} <= {MAX_REBUILT} AND {'TRUE' if hides_types else resized}, {_types(column)}, NULL)"


def _types(document: str) -> str:
    return (
        "(SELECT GROUP_CONCAT(IFNULL(JSON_TYPE(kingbus_v), 'NULL') ORDER BY kingbus_n) FROM JSON_TABLE("
        f"{_all_values(document)}, '$[*]' "
        "COLUMNS (kingbus_n FOR ORDINALITY, kingbus_v JSON PATH '$')) kingbus_values)"
    )


def _all_values(document: str) -> str:
    return f"JSON_EXTRACT({document}, '$', '$**.*', '$**[*]')"


def rebuild(text: bytes, types: bytes | None) -> bytes | None:
    """Return an expression for a document; None if its text will do. `types` is the result of `types_query`."""
    if types is None and not _FRAGILE_NUMBER.search(text):
        return None
    try:
        root = _node(json.loads(text, parse_int=_number, parse_float=_number, object_pairs_hook=_object))
    except ValueError:  # bytes that are not UTF-8, for which there is no literal
        return None
    if types is not None:
        _assign_types(list(_in_order_of_types(root)), types.decode(errors="replace"))
    if root.kind in ("OBJECT", "ARRAY"):
        return _spell(root)
    return b"JSON_EXTRACT(JSON_ARRAY(%b),'$[0]')" % _spell(root)


def _assign_types(nodes: list[_Node], types: str) -> None:
    if not types.startswith(_ONLY_STRINGS):
        for node, kind in zip(nodes, types.split(","), strict=True):
            node.kind = kind
        return
    strings = set(map(int, re.findall(r'"\$\[(\d+)\]"', types)))
    for place, node in enumerate(nodes):
        if node.kind == "STRING" and place not in strings and (found := _QUOTED_TYPES.fullmatch(node.text)):
            node.kind = found.lastgroup or node.kind


def _number(text: str) -> _Node:
    if "e" in text or text == "-0":
        return _Node("DOUBLE", text)
    if "." not in text:
        return _Node("INTEGER" if -(2**63) <= int(text) < 2**64 else "DECIMAL", text)
    is_shortest = not text.endswith("0") and Decimal(text) == Decimal(repr(float(text)))
    return _Node("DOUBLE" if is_shortest or text == "-0.0" else "DECIMAL", text)


def _object(pairs: list[tuple[str, object]]) -> _Node:
    return _Node("OBJECT", children=[_node(value) for _, value in pairs], keys=[key for key, _ in pairs])


def _node(value: object) -> _Node:
    if isinstance(value, _Node):
        return value
    if isinstance(value, list):
        return _Node("ARRAY", children=[_node(item) for item in value])
    if isinstance(value, str):
        return _Node("STRING", value)
    return _Node("NULL" if value is None else "BOOLEAN", json.dumps(value))


def _in_order_of_types(root: _Node) -> Iterator[_Node]:
    """Yield the values that the paths ``$``, ``$**.*`` and ``$**[*]`` select, in the server's order."""

    def descend(node: _Node) -> Iterator[_Node]:
        yield node
        for child in node.children:
            yield from descend(child)

    yield root
    for kind in ("OBJECT", "ARRAY"):
        for node in descend(root):
            if node.kind == kind:
                yield from node.children


def _spell(node: _Node) -> bytes:
    kind = node.kind
    text = node.text.encode()
    if kind == "OBJECT":
        members = zip(node.keys, node.children, strict=True)
        return b"JSON_OBJECT(%b)" % b",".join(b"%b,%b" % (quote_bytes(k.encode()), _spell(v)) for k, v in members)
    if kind == "ARRAY":
        return b"JSON_ARRAY(%b)" % b",".join(map(_spell, node.children))
    if kind == "DOUBLE":
        return text if b"e" in text else text + b"e0"
    if kind == "DECIMAL":
        return text if b"." in text else b"CAST(%b AS DECIMAL(%d))" % (text, len(text.lstrip(b"-")))
    if kind == "UNSIGNED INTEGER":
        return b"CAST(%b AS UNSIGNED)" % text
    if kind in ("INTEGER", "BOOLEAN", "NULL"):
        return text
    if kind in _CASTS:
        return b"CAST('%b' AS %b)" % (text, _CASTS[kind])
    if kind == "BLOB" and node.text.startswith(_VARBINARY):
        return b"_binary X'%b'" % base64.b64decode(text[len(_VARBINARY) :]).hex().encode()
    return quote_bytes(text)
