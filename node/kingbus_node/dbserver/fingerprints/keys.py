"""The key by which a table is cut into chunks: the SQL for its ranges, and their wording."""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import takewhile
from typing import Final

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.fingerprints.checksum import INTEGER_TYPES, TEMPORAL_TYPES
from kingbus_node.dbserver.fingerprints.model import Bound, KeyRange, digest
from kingbus_node.dbserver.sql_words import group_end, split_list
from kingbus_node.util.sql_syntax import unquote

_NUMBERS: Final = INTEGER_TYPES | {"decimal", "year", "bit", "enum"}
_QUOTED: Final = TEMPORAL_TYPES | {"uuid", "inet4", "inet6"}
_STRINGS: Final = frozenset({"char", "varchar", "binary", "varbinary"})
_CODECS: Final = {"utf8mb3": "utf-8", "utf8mb4": "utf-8", "ascii": "ascii", "latin1": "cp1252", "binary": "ascii"}
_REVERSED: Final = str.maketrans("<>", "><")


@dataclass(frozen=True, slots=True)
class KeyColumn:
    column: TableColumn
    is_descending: bool

    @property
    def selected(self) -> str:
        """The SQL for its value in a bound."""
        name = self.column.quoted_name
        if self.column.type in _STRINGS:
            return f"HEX({name})"
        return f"{name} + 0" if self.column.type in _NUMBERS else f"CONCAT({name})"

    def has_exact_literals(self) -> bool:
        return self.column.type in _NUMBERS | _QUOTED | _STRINGS and not self.column.is_period

    def condition(self, operator: str, value: str) -> str:
        """Compare the column with a value in the order of the index, so that ``>`` means later."""
        name = self.column.quoted_name
        operator = self.in_value_order(operator)
        if self.column.type == "enum" and operator != "=":
            # A server finds no range of an index for < or > on an ENUM.
            number = int(value)
            members = range(len(self.column.members) + 1)
            beyond = members[number + 1 :] if ">" in operator else members[:number]
            chosen = [*beyond, number] if "=" in operator else beyond
            return f"{name} IN ({', '.join(map(str, chosen))})" if chosen else "FALSE"
        if self.column.type in _STRINGS:
            return f"{name} {operator} _{self.column.charset} X'{value}'"
        return f"{name} {operator} {value if self.column.type in _NUMBERS else quote(value)}"

    def in_value_order(self, operator: str) -> str:
        return operator.translate(_REVERSED) if self.is_descending else operator

    def readable(self, value: str) -> str:
        """Return a value as a literal for a person."""
        if self.column.type == "enum":
            return ("''", *self.column.members)[int(value)]
        if self.column.type not in _STRINGS:
            return value if self.column.type in _NUMBERS else quote(value)
        codec = _CODECS.get(self.column.charset)
        text = bytes.fromhex(value).decode(codec, errors="surrogateescape") if codec else None
        return quote(text) if text is not None and text.isprintable() else f"X'{value}'"


@dataclass(frozen=True, slots=True)
class ChunkKey:
    """The leading columns of a unique index, as far as their values can be written as exact literals."""

    index: str
    columns: tuple[KeyColumn, ...]
    is_unique: bool

    @classmethod
    def of(cls, table: CreateTable) -> ChunkKey | None:
        """Take the primary key, or else the first unique index in which every row has a place."""
        if table.engine == "memory":  # its indexes are hashes by default
            return None
        usable = {one.name.lower(): one for one in table.columns if not one.is_nullable and not one.is_virtual}
        for index in sorted(table.constraints, key=tuple):  # so PRIMARY comes before UNIQUE
            if index[0] not in ("primary", "unique") or not {"hash", "invisible", "ignored"}.isdisjoint(index):
                continue
            start = index.index("(")
            listed = split_list(index[start + 1 : group_end(index, start) - 1])
            parts: list[KeyColumn] = []
            for name, *rest in listed:
                if (column := usable.get(unquote(name).lower())) is None or rest not in ([], ["desc"]):
                    break  # also at a prefix or an expression
                parts.append(KeyColumn(column, is_descending=bool(rest)))
            if parts:
                columns = tuple(takewhile(KeyColumn.has_exact_literals, parts))
                is_unique = len(columns) == len(listed) and not table.is_versioned
                index_name = "PRIMARY" if index[0] == "primary" else unquote(index[2])
                return cls(index_name, columns, is_unique) if columns else None
        return None

    @property
    def digest(self) -> str:
        """Equal for two keys if a bound of one means the same for the other."""
        columns = [(one.column, one.is_descending) for one in self.columns]
        return digest([[one.name, one.type, one.collation, one.members, order] for one, order in columns])

    @property
    def selected(self) -> str:
        return ", ".join(column.selected for column in self.columns)

    @property
    def order(self) -> str:
        return ", ".join(one.column.quoted_name + (" DESC" if one.is_descending else "") for one in self.columns)

    def condition(self, keys: KeyRange) -> str:
        """Return the condition for a range. It spells (a, b) > (1, 2) out, for which no server would use the index."""
        edges = [(">", ">", keys.after), ("<", "<=", keys.last)]
        return " AND ".join(self._edge(sign, last, bound) for sign, last, bound in edges if bound) or "TRUE"

    def _edge(self, operator: str, last_operator: str, bound: Bound) -> str:
        *leading, (column, value) = zip(self.columns, bound, strict=True)
        condition = column.condition(last_operator, value)
        for column, value in reversed(leading):
            condition = f"({column.condition(operator, value)} OR {column.condition('=', value)} AND {condition})"
        return condition

    def describe(self, keys: KeyRange) -> str:
        """Word a range that is not the whole table, such as ``id > 5 and id <= 9``."""
        if len({column.is_descending for column in self.columns}) > 1:  # no comparison of rows has this order
            edges = [("after", keys.after), ("up to", keys.last)]
            return " ".join([self._names, *(f"{word} {self._values(bound)}" for word, bound in edges if bound)])
        edges = [(">", keys.after), ("<=", keys.last)]
        ordered = self.columns[0].in_value_order
        return " and ".join(f"{self._names} {ordered(sign)} {self._values(bound)}" for sign, bound in edges if bound)

    def describe_row(self, key: Bound) -> str:
        return f"{self._names} = {self._values(key)}"

    @property
    def _names(self) -> str:
        return _row([one.column.name for one in self.columns])

    def _values(self, bound: Bound) -> str:
        return _row([column.readable(value) for column, value in zip(self.columns, bound, strict=True)])


def _row(items: Sequence[str]) -> str:
    return items[0] if len(items) == 1 else f"({', '.join(items)})"
