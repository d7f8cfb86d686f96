"""A table as SHOW CREATE TABLE and SHOW COLUMNS describe it."""

from dataclasses import dataclass, replace

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.create_table import WITHOUT_OWN_ROWS, CreateTable, escape_key_names
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.dialect import quote_name


@dataclass(frozen=True, slots=True)
class Table:
    database: str
    name: str
    definition: CreateTable
    columns: tuple[TableColumn, ...]  # none if its rows are stored elsewhere

    def __str__(self) -> str:
        return f"{self.database}.{self.name}"

    @property
    def full_name(self) -> str:
        return f"{quote_name(self.database)}.{quote_name(self.name)}"


def read_table(session: DumpSession, database: str, name: str) -> Table:
    """Describe a table or a sequence. Raises ServerError."""
    full_name = f"{quote_name(database)}.{quote_name(name)}"
    shown = session.texts(f"SHOW CREATE TABLE {full_name}")[0][1]
    definition = CreateTable(escape_key_names(shown), {})
    if definition.engine in WITHOUT_OWN_ROWS:
        return Table(database, name, definition, ())
    # Only the server knows all the types that have a character set. Its list also proves that no column was overlooked.
    parsed = {column.name: column for column in definition.columns}
    columns = tuple(
        replace(parsed[field], collation=collation, is_nullable=nullable == "YES")
        for field, _, collation, nullable, *_ in session.texts(f"SHOW FULL COLUMNS FROM {full_name}")
    )
    return Table(database, name, definition, columns)
