"""Names what a restore cannot make equal to the source, and cannot compare either."""

from collections.abc import Callable, Iterator
from contextlib import suppress

from kingbus_node.binlog.statement_kind import read_kind
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.tokens import NotUnderstoodError
from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.queries import Queries
from kingbus_node.jobs.recovery.restore.schema_changes import SchemaChange
from kingbus_node.store.source_variables import SourceVariables
from kingbus_node.util.listing import list_some
from kingbus_node.util.problems import Message
from kingbus_node.util.suggestions import mention


def binlog_filter_warnings(source: SourceVariables | None) -> Iterator[str]:
    """Yield a warning if the source keeps some databases out of its binlog, as with binlog_ignore_db.

    `source` is None if the archive has not recorded the source's settings.
    """
    if source is not None and source.binlog_filters:
        yield (
            f"Warning: the source has {source.binlog_filters}. The changes that this keeps out of its binlog cannot be "
            "replayed, so those databases are as in the backup, and not as at the target."
        )


def float_warnings(server: Queries) -> Iterator[str]:
    """Yield the warning for a server that has loaded a dump which Kingbus did not take."""
    rows = server.query(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME) FROM information_schema.COLUMNS "
        f"WHERE DATA_TYPE = 'float' AND TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) ORDER BY 1"
    )
    if rows:
        names = list_some([str(name) for (name,) in rows])
        yield f"Warning: mysqldump and mariadb-dump round FLOAT values to six digits, as in {names}."


def numbering_warnings(replayed: Iterator[SchemaChange], is_restored: Callable[[TableName], bool]) -> Iterator[Message]:
    """Yield a warning if the `replayed` statements add an AUTO_INCREMENT column to a restored table."""
    if tables := sorted({str(table) for table in map(numbered_table, replayed) if table and is_restored(table)}):
        yield Message(
            f"Warning: a replayed ALTER TABLE has added an AUTO_INCREMENT column to {list_some(tables)}. A server "
            "numbers rows in the order in which it stores them, so a table that had no primary key can have other "
            "numbers than on the source. A later backup has the source's, and ",
            mention("backup verify"),
            " compares the two.",
        )


def numbered_table(change: SchemaChange) -> TableName | None:
    """Return the table to which a statement adds an AUTO_INCREMENT column, if it does. The type SERIAL implies that."""
    tokens = change.tokens()
    # A statement whose table cannot be told from its text gives no warning.
    with suppress(NotUnderstoodError):
        kind = read_kind(tokens)
        if (kind.verb, kind.object) != ("ALTER", "TABLE"):
            return None
        tokens.skip("IF", "EXISTS")
        table = tokens.name()
        is_adding = False  # within an ADD clause
        depth = 0  # of parentheses; only a comma outside them ends a clause
        follows_name = False  # a column can be called serial, too
        while token := tokens.advance():
            depth += {"(": 1, ")": -1}.get(token, 0)
            if token == "ADD":
                is_adding = True
                tokens.skip("COLUMN")
                # Pass over the name of the new column, so that it is not taken for a keyword.
                if tokens.at_name:
                    tokens.advance()
            elif token == "," and not depth:
                is_adding = False
            elif is_adding and (token == "AUTO_INCREMENT" or (token == "SERIAL" and follows_name)):
                return table
            follows_name = token not in ("(", ",", "AFTER")
    return None
