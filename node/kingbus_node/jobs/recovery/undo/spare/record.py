"""The record of the differences that a spare server has.

It is written last, so it exists only after a complete comparison. It is dropped before the server is loaded again.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dba.databases import has_table
from kingbus_node.dbserver.dba.sql_dump.programs import Trigger
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files
from kingbus_node.dbserver.facts.tables import TableDefinition
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.copies.inventory import UNDO_SCHEMA
from kingbus_node.jobs.recovery.undo.lost_tables import LostTable
from kingbus_node.jobs.recovery.undo.mistake import OriginalTransaction
from kingbus_node.jobs.recovery.undo.spare.series import Series
from kingbus_node.util.typed_json import decode, encode

SCHEMA: Final = UNDO_SCHEMA
_TABLE: Final = f"{SCHEMA}.record"
FORGET_RECORD: Final = f"DROP TABLE IF EXISTS {_TABLE}"


class Difference(NamedTuple):
    """The rows of a table that a transaction has changed. Columns are named by their positions."""

    transaction: str
    table: TableName
    columns: Sequence[TableColumn]
    old_rows: int
    new_rows: int
    key: Sequence[int]  # none if the table has no key
    other_keys: Sequence[Sequence[int]]  # the unique ones


class StoredTable(NamedTuple):
    """A `LostTable` in the form in which the spare server stores it as JSON."""

    transaction: str
    name: TableName
    definition: TableDefinition
    create: str
    create_database: str
    triggers: Sequence[Trigger]

    @classmethod
    def of(cls, lost: LostTable) -> Self:
        return cls(
            lost.original.name, lost.name, lost.definition, lost.create.text, lost.create_database, lost.triggers
        )

    def lost_by(self, original: OriginalTransaction) -> LostTable:
        """Return the `LostTable`, given the transaction that has dropped or emptied it."""
        removal = original.transaction.removal
        create = CreateTable(self.create, {})
        assert removal is not None
        return LostTable(original, removal, self.name, self.definition, create, self.create_database, self.triggers)


@dataclass(frozen=True, slots=True)
class SpareRecord:
    """The differences that a spare server has. The field names are stored there as JSON.

    From the start of `file` on, the server's binlog has the old and then the new rows of each difference.
    """

    archive: str
    events: Sequence[str]  # each GTID event in hex, since names can recur: alone, and with each incomplete table
    patterns: Sequence[str]  # the options that have selected tables; empty if all were compared
    file: str
    differences: Sequence[Difference]
    lost: Sequence[StoredTable]
    notes: Sequence[str]  # of the restore
    # With a series, the differences are those of all its transactions together. Earlier releases do not know that, and
    # `events` is empty so that they load the spare again.
    series: Series | None = None

    @classmethod
    def read(cls, server: Queries) -> Self | None:
        """Return the server's record, if it has one that is still of use. Raises ServerError."""
        text = server.value(f"SELECT json FROM {_TABLE}") if has_table(server, _TABLE) else ""
        # The server has no record, or one that this release cannot read.
        with suppress(ValueError, TypeError):
            record: Self = decode(cls, json.loads(text))
            # The record is of no use once the binlog file with its rows has been purged.
            return record if any(name == record.file for name, _ in read_binlog_files(server)) else None
        return None

    def statements(self) -> list[str]:
        """Return the statements that store this record on the spare server."""
        return [
            f"CREATE TABLE {_TABLE} (id INT PRIMARY KEY, json LONGTEXT NOT NULL) ENGINE = InnoDB",
            f"INSERT INTO {_TABLE} VALUES (1, {quote(json.dumps(encode(self)))})",
        ]
