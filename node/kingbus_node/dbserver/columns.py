"""A table's column, as SHOW CREATE TABLE or information_schema describes it."""

from dataclasses import dataclass, replace
from typing import Final

from kingbus_node.binlog.collations import COLLATION_OF
from kingbus_node.binlog.table_map import Column
from kingbus_node.binlog.values import STRINGS
from kingbus_node.dbserver.dialect import quote_name
from kingbus_node.dbserver.sql_words import printed_tokens


@dataclass(frozen=True, slots=True)
class TableColumn:
    name: str
    type: str  # DATA_TYPE, such as "int"
    declaration: str = ""  # COLUMN_TYPE, such as "decimal(9,2) unsigned" or "enum('a','b')"
    collation: str = ""  # '' if it has none
    formula: str = ""  # of a generated column; ROW START or ROW END for those of system versioning
    is_nullable: bool = False
    is_virtual: bool = False
    is_invisible: bool = False
    is_stamped: bool = False  # by ON UPDATE CURRENT_TIMESTAMP

    @property
    def quoted_name(self) -> str:
        return quote_name(self.name)

    @property
    def charset(self) -> str:
        return self.collation.partition("_")[0] or "binary"

    @property
    def unsigned(self) -> bool:
        return " unsigned" in self.declaration

    @property
    def members(self) -> tuple[str, ...]:
        """The members of an ENUM, as literals."""
        return tuple(printed_tokens(self.declaration)[2:-1:2]) if self.type == "enum" else ()

    @property
    def is_period(self) -> bool:
        """Whether it says when a row of a system-versioned table was current."""
        return self.formula in ("ROW START", "ROW END")

    def complete(self, logged: Column) -> Column:
        """Return this column as a table map has it, with the sign and the character set that the map may lack."""
        if not logged.has_sign:
            logged = replace(logged, unsigned=self.unsigned, has_sign=True)
        if logged.type in STRINGS and logged.collation is None:
            logged = replace(logged, collation=COLLATION_OF.get(self.charset))
        return logged


HIDDEN_PERIOD: Final = (
    TableColumn("row_start", "timestamp", formula="ROW START"),
    TableColumn("row_end", "timestamp", formula="ROW END"),
)
"""The columns of a system-versioned table that declares none for its period."""
