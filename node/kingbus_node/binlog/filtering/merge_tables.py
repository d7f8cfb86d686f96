"""Notice rows that may have reached an allowed table through a hidden MERGE table.

Such rows are logged under the MERGE table's name, and no event tells an engine. But the statement maps the MERGE table,
and right after it each of its parts, which have the same column types and get no rows. Other statements can look the
same, so the caller also checks that the transaction is that of a non-transactional engine.
"""

from kingbus_node.binlog.stream import Reader
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID


class MergeWatch:
    """Follows the table maps and row events of one transaction. Methods raise BinlogError."""

    def __init__(self) -> None:
        self.found = False
        self._maps: list[tuple[bytes, bool]] = []  # of the current statement, each with whether its table is allowed
        self._changed: set[bytes] = set()  # the ids of its tables with rows

    def add_map(self, event: bytes, *, allowed: bool) -> None:
        self._maps.append((event, allowed))

    def add_rows(self, event: bytes) -> None:
        self._changed.add(event[TABLE_ID])

    def end_statement(self) -> None:
        if len(self._maps) > 1:
            self.found |= self._has_allowed_part()
        self._maps.clear()
        self._changed.clear()

    def _has_allowed_part(self) -> bool:
        merged = None  # the column types of the hidden table whose parts may follow
        for event, allowed in self._maps:
            types = _column_types(event)
            has_rows = event[TABLE_ID] in self._changed
            if has_rows and not allowed:
                merged = types
            elif types != merged:
                merged = None
            elif allowed and not has_rows:
                return True
        return False


def _column_types(table_map: bytes) -> bytes:
    body = Reader([table_map[DEFINITION_AT:]])
    for _ in ("database", "table"):
        body.skip(body.integer(1) + 1)
    return body.lenenc_bytes()
