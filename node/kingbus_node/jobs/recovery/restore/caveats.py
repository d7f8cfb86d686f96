"""Names what a restore cannot make equal to the source, and cannot compare either."""

from collections.abc import Collection, Iterator

from kingbus_node.dbserver.dba.databases import SYSTEM_SCHEMAS_SQL
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.queries import Queries
from kingbus_node.store.source_variables import SourceVariables
from kingbus_node.util.listing import list_some


def refuse_binlog_filters(source: SourceVariables | None, accepted: Collection[str]) -> None:
    """Raise OperationError if the source keeps some databases out of its binlog, unless that is `accepted`."""
    if source is not None and source.binlog_filters and "binlog_filters" not in accepted:
        raise OperationError(
            f"the source has {source.binlog_filters}, so the binlogs lack some changes since the backup",
            Reason.DIFFERS,
            advice="To leave the filtered databases as they are in the backup, add --accept-difference binlog_filters",
        )


def binlog_filter_warnings(source: SourceVariables | None) -> Iterator[str]:
    """Yield a warning if the source keeps some databases out of its binlog, as with binlog_ignore_db.

    `source` is None if the archive has not recorded the source's settings.
    """
    if source is not None and source.binlog_filters:
        yield (
            f"Warning: the source has {source.binlog_filters}. The changes that this keeps out of its binlog cannot be "
            "replayed, so those databases are as in the backup, and not as at the target."
        )


def refuse_rounded_floats(server: Queries) -> None:
    """Raise OperationError if a server that has loaded another tool's dump has a FLOAT column without a scale."""
    rows = server.query(
        "SELECT CONCAT_WS('.', TABLE_SCHEMA, TABLE_NAME, COLUMN_NAME) FROM information_schema.COLUMNS "
        f"WHERE DATA_TYPE = 'float' AND NUMERIC_SCALE IS NULL AND TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS_SQL}) ORDER BY 1"
    )
    if rows:
        raise OperationError(
            f"the server is at the target, but {list_some([str(name) for (name,) in rows])} may differ from the source",
            Reason.DIFFERS,
            cause="mysqldump and mariadb-dump round FLOAT values to six digits",
            advice="To finish the restore with these values, run this again with --accept-differences",
        )
