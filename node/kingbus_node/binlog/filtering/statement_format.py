"""Decide whether a filtered user gets a change that is logged as a statement, and not as rows.

Its text does not show what triggers, views, stored functions and MERGE tables read or change in turn. So it stops the
dump, unless the filter has `trust_statements`, or something else shows that all its effects are on one side:

1. MySQL lists the databases that it has used, and the filter treats all their tables alike.
2. The filter hides only the database ``mysql``, or the statement changes only that, where no table can have a trigger.
3. It changes the table in which pt-table-checksum keeps its results.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.errors import UnfilterableError
from kingbus_node.binlog.filtering.references import named_tables, tokens_of
from kingbus_node.binlog.filtering.tables import AllowedTables
from kingbus_node.binlog.table_names import TableName

_CHECKSUMS: Final = TableName("percona", "checksums")


def judge_change(changed: Sequence[TableName], text: str, statement: Statement, allowed: AllowedTables) -> bool:
    """Return whether to send a statement that changes rows of the tables `changed`. Raises `UnfilterableError`."""
    if list(changed) == [_CHECKSUMS]:  # a hidden table's checksums and chunk boundaries are its content
        about = [*changed, *named_tables(text, statement), *_checksummed_tables(text, statement)]
        return all(map(allowed.allows, about))
    send = any(map(allowed.allows, changed))
    if send and not all(map(allowed.allows, (*changed, *named_tables(text, statement)))):
        raise UnfilterableError("has a change in statement format that uses both allowed and hidden tables")
    is_certain = _is_all_allowed(statement, allowed) if send else _is_all_hidden(changed, statement, allowed)
    if not is_certain and not allowed.trusts_statements:
        raise UnfilterableError(
            "is in statement format, which can hide changes. Use binlog_format=ROW or tables.trust_statements"
        )
    return send


def _is_all_allowed(statement: Statement, allowed: AllowedTables) -> bool:
    if not allowed.views_and_triggers:  # the reader would have to run the triggers
        return False
    return all(map(allowed.allows_all_of, statement.databases)) if statement.databases else allowed.hides_no_user_table


def _is_all_hidden(changed: Sequence[TableName], statement: Statement, allowed: AllowedTables) -> bool:
    if all(allowed.is_system(table.database) for table in changed):
        return True
    return bool(statement.databases) and not any(map(allowed.allows_part_of, statement.databases))


def _checksummed_tables(text: str, statement: Statement) -> Iterator[TableName]:
    """Yield the table of each ``db = '…' AND tbl = '…'``, with which the tool selects rows of its results."""
    tokens = tokens_of(text, statement)
    while tokens.find("DB"):
        if tokens.skip("=") and tokens.token.startswith("'"):
            database = tokens.identifier_or_string()
            if tokens.skip("AND") and tokens.skip("TBL") and tokens.skip("=") and tokens.token.startswith("'"):
                yield TableName(database, tokens.identifier_or_string())
