"""Read from the spare server what a TRUNCATE or a DROP takes from a table besides its rows."""

import hashlib
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from typing import Final

from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.create_table import CreateTable
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dba.sql_dump.definitions import ExactDefinitions
from kingbus_node.dbserver.dba.sql_dump.programs import Program, Trigger, read_trigger
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.dba.sql_dump.tables import read_table as read_dumped_table
from kingbus_node.dbserver.dialect import quote, quote_name, quote_table
from kingbus_node.dbserver.facts.tables import TableDefinition, read_table
from kingbus_node.dbserver.gaps import Gap
from kingbus_node.jobs.recovery.inversion.removals import Removal
from kingbus_node.jobs.recovery.undo.original import OriginalTransaction
from kingbus_node.util.sql_syntax import unquote

STAGING_SUFFIX: Final = re.compile(r"_\d{14}_del\b")

_KEPT_CHARACTERS: Final = 44  # of a table's name, so that its staging table's has at most 64


def staging_name(transaction: str, table: TableName) -> TableName:
    """Return the name under which a dropped table is filled. Later releases must recognise it.

    Table filters, also those of earlier releases, take a name of this form for a shadow table of `table`.
    """
    digest = hashlib.sha256("\0".join((transaction, *map(str, table))).encode()).digest()
    return table._replace(table=f"_{str(table.table)[:_KEPT_CHARACTERS]}_{int.from_bytes(digest[:5]):014}_del")


def counter_of(table: CreateTable) -> int:
    """Return the next value of a table's AUTO_INCREMENT column."""
    # SHOW CREATE TABLE leaves the option out while the next value is 1.
    return int("".join(table.option("auto_increment")) or 1)


@dataclass(frozen=True, slots=True, eq=False)
class LostTable:
    """A table as it was just before `original` dropped it, or took rows from it."""

    original: OriginalTransaction
    removal: Removal
    name: TableName
    definition: TableDefinition
    create: CreateTable
    create_database: str
    triggers: Sequence[Trigger]  # in the order in which they run, and for the `staging` table

    @property
    def staging(self) -> TableName:
        return staging_name(self.original.name, self.name)

    def create_staging(self, staged: Mapping[TableName, TableName]) -> str:
        """Return its CREATE TABLE, with the names that it and its parents have in `staged`."""
        text = self.create.text
        words = self.create.words
        own_name = 2  # after CREATE TABLE
        parent_names = [at + 1 for at, word in enumerate(words) if word == "references"]
        for at in reversed([own_name, *parent_names]):  # from the end, so that the other offsets stay valid
            first = words[at]
            # SHOW CREATE TABLE names the database only for a parent in another one.
            if words[at + 1] == ".":
                last = words[at + 2]
                table = TableName(unquote(first), unquote(last))
            else:
                last = first
                table = TableName(self.name.database, unquote(first))
            text = text[: first.start] + quote_table(staged.get(table, table)) + text[last.end :]
        return text


def _refuse_gap(gap: Gap) -> None:
    raise OperationError(gap.text, Reason.PRIVILEGES)


def read_lost_tables(spare: DbaSession, original: OriginalTransaction, names: Iterable[TableName]) -> list[LostTable]:
    """Describe those of the tables that exist, before the removal `original`. Raises OperationError and ServerError."""

    def connect() -> DumpSession:
        return DumpSession(spare.login.connect(spare.address))

    lost = []
    removal = original.transaction.removal
    assert removal is not None
    with closing(connect()) as session:
        exact = ExactDefinitions(session, connect, _refuse_gap)
        for name in names:
            # A statement such as DROP TABLE IF EXISTS can name a table that did not exist.
            if (definition := read_table(spare, name)) is None:
                continue
            database, table = map(str, name)
            create = CreateTable(exact.statement(read_dumped_table(session, database, table)), {})
            create_database = session.texts(f"SHOW CREATE DATABASE {quote_name(database)}")[0][1]
            listed = session.texts(
                f"SELECT TRIGGER_NAME FROM information_schema.TRIGGERS WHERE EVENT_OBJECT_SCHEMA = {quote(database)} "
                f"AND EVENT_OBJECT_TABLE = {quote(table)} ORDER BY ACTION_ORDER, TRIGGER_NAME"
            )
            staging = str(staging_name(original.name, name).table)
            triggers = [read_trigger(session, Program(database, "TRIGGER", one, ""), staging) for (one,) in listed]
            lost.append(LostTable(original, removal, name, definition, create, create_database, triggers))
    return lost
