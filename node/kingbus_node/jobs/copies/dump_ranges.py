"""Cuts a table into ranges of its primary key, which several connections can read at once."""

from collections.abc import Iterator
from datetime import datetime
from itertools import chain, pairwise
from typing import Final

from kingbus_node.dbserver.columns import TableColumn
from kingbus_node.dbserver.dba.sql_dump.session import DumpSession
from kingbus_node.dbserver.dba.sql_dump.tables import Table
from kingbus_node.dbserver.fingerprints.checksum import INTEGER_TYPES
from kingbus_node.dbserver.fingerprints.keys import ChunkKey
from kingbus_node.dbserver.fingerprints.model import WHOLE_TABLE, Bound, KeyRange

_SAMPLE_ROWS: Final = 32
_RANGES_PER_SAMPLE: Final = 16
_FAR_FROM_OVERFLOW: Final = 1 << 62


def split_table(session: DumpSession, table: Table, row_length: str, size: int) -> Iterator[str]:
    """Yield conditions for ranges of about `size` bytes, in the key's order; or only '', for the whole table.

    `row_length` is the SQL for a row's bytes. A `size` of 0 means no limit. Raises ServerError.
    """
    definition = table.definition
    may_split = size and definition.engine == "innodb" and not definition.is_versioned
    key = ChunkKey.of(definition) if may_split else None
    # Without a primary key that suits ranges, one connection reads the whole table.
    if key is None or key.index != "PRIMARY":
        yield ""
        return
    for after, last in pairwise(chain([None], _bounds(session, table, key, row_length, size), [None])):
        keys = KeyRange(after, last)
        yield "" if keys == WHOLE_TABLE else key.condition(keys)


def _bounds(session: DumpSession, table: Table, key: ChunkKey, row_length: str, size: int) -> Iterator[Bound]:
    """Yield the last key of each range, except for the table's last range.

    A sample of rows tells how many of them make `size` bytes, and is renewed every few ranges. Each bound is found by
    skipping that many rows in the index, unless the key is a number with few gaps: then it is calculated.
    """

    def select(values: str, after: Bound | None, skipped: int = 0) -> list[tuple[str, ...]]:
        found = session.texts(
            f"SELECT {values} FROM {table.full_name} FORCE INDEX (PRIMARY) WHERE {key.condition(KeyRange(after))} "
            f"ORDER BY {key.order} LIMIT {skipped}, {_SAMPLE_ROWS}"
        )
        session.release_tables()
        return found

    columns = [one.column for one in key.columns]
    is_number = key.is_unique and len(columns) == 1 and columns[0].type in INTEGER_TYPES
    after: Bound | None = None
    # A short sample means that the table's end is near.
    while len(sample := select(row_length, after)) == _SAMPLE_ROWS:
        rows = max(1, size * _SAMPLE_ROWS // sum(int(length or 0) + 1 for (length,) in sample))
        step = 0  # between the bounds of a key with few gaps, which need not be searched for
        for _ in range(_RANGES_PER_SAMPLE):
            if after and step:
                after = (str(int(after[0]) + step),)
            else:
                bounds = select(key.selected, after, rows - 1)
                last = next((bound for bound in bounds if all(map(_is_plain, columns, bound, strict=False))), None)
                # The table ends here, or has no further key that is safe as a bound. The rest is one range.
                if last is None or last == after:
                    return
                # The distance between two bounds shows whether the key has gaps. The first range has only one bound.
                if after and is_number and int(after[0]) < int(last[0]) < _FAR_FROM_OVERFLOW:
                    span = int(last[0]) - int(after[0])
                    has_few_gaps = span <= 2 * rows
                    step = span if has_few_gaps else 0
                after = last
            yield after


def _is_plain(column: TableColumn, value: str) -> bool:
    """Return whether a server is sure to compare this value of a bound as its index orders it. A column may also hold
    invalid text or dates, at which a range could lose rows.
    """
    if column.type in ("char", "varchar"):
        text = bytes.fromhex(value)
        return text.isascii() and text.decode().isprintable()
    if column.type in ("date", "datetime", "timestamp"):
        try:
            datetime.fromisoformat(value)
        except ValueError:
            return False
        return True
    return column.type in (*INTEGER_TYPES, "decimal", "binary", "varbinary", "uuid")
