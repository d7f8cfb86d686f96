"""The SQL with which a server sums up rows.

Each value becomes a short ASCII text, each row the CRC32 of these texts, and a range of rows the sum of those, in which
neither their order nor repeated rows get lost. CRC32 is the only hash that every server has and that costs less than
reading the row. A change to the rows goes unnoticed with a chance of about one in four billion.
"""

from collections.abc import Iterable
from typing import Final

from kingbus_node.dbserver.columns import TableColumn

INTEGER_TYPES: Final = frozenset({"tinyint", "smallint", "mediumint", "int", "bigint"})
TEMPORAL_TYPES: Final = frozenset({"date", "time", "datetime", "timestamp"})


def sum_of_rows(columns: Iterable[TableColumn], *, exact_json: bool, are_current: bool = False) -> str:
    """Return the select list for the number of rows and the sum of their checksums, for a neutral session.

    Without `exact_json`, 1.0 equals 1 in JSON. With `are_current`, a word stands for the end of each row's period,
    because the time that marks a current row depends on the release.
    """
    checksum = row_checksum(columns, exact_json=exact_json, are_current=are_current)
    return f"COUNT(*) AS n, SUM({checksum}) AS total"


def row_checksum(columns: Iterable[TableColumn], *, exact_json: bool, are_current: bool = False) -> str:
    """Return the expression for one row's checksum. The arguments are those of `sum_of_rows`."""
    # A virtual column stores nothing, and may depend on the session or the time. Its formula is in the definition.
    # No value's text is empty or has a comma, so NULL, which CONCAT_WS skips, differs from all and keeps its place.
    texts = [
        "'current'" if are_current and column.formula == "ROW END" else _text(column, exact_json=exact_json)
        for column in columns
        if not column.is_virtual
    ]
    values = ", ',', ".join(texts) or "''"
    # CRC32 is linear, so one sum of them often stays the same when two rows swap values. The second CRC32 reads the
    # first as decimal digits, which is not linear.
    return f"CRC32(CRC32(CONCAT_WS('', {values})))"


def _text(column: TableColumn, *, exact_json: bool) -> str:
    name = column.quoted_name
    if column.type in INTEGER_TYPES or column.type in TEMPORAL_TYPES or column.type == "decimal":
        return name
    if column.type in ("float", "double"):
        return _exact_double(f"{name} * 1e0")  # FLOAT prints six digits, and an addition loses the sign of zero
    if column.type in ("bit", "year"):
        return f"{name} + 0"
    if column.type in ("enum", "set"):
        # The number tells an invalid value from a member ''. The bytes show members that a definition prints as '?'.
        return f"CAST({name} AS UNSIGNED), ':', CRC32({name})"
    if column.type == "json" and not exact_json:
        return f"CRC32(REPLACE(REPLACE(REPLACE(CONCAT({name}, ','), '.0,', ','), '.0]', ']'), '.0}}', '}}'))"
    return f"CRC32({name})"  # of the stored bytes: nothing is converted, and no result exceeds max_allowed_packet


def _exact_double(value: str) -> str:
    """Return the SQL for a text that has every bit of a double, and is the same on all versions.

    MySQL 8 rounds the text to 22 characters. A value that may need more is printed without its sign, and if it is
    small, after a multiplication by a power of two, which is exact.
    """
    size = f"ABS({value})"
    scale = repr(2.0**537)
    scaled = (
        f"CASE WHEN {size} > 1 THEN CONCAT('a', {size}) WHEN {size} > 1e-150 THEN CONCAT('b', {size} * {scale}) "
        f"ELSE CONCAT('c', {size} * {scale} * {scale}) END"
    )
    return f"IF({size} BETWEEN 1e-3 AND 1e99 OR {value} = 0, CONCAT({value}), CONCAT(SIGN({value}), {scaled}))"
