"""Finds the CREATE, ALTER and DROP statements in a restore's log."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.binlog.checksum import has_valid_crc
from kingbus_node.binlog.constants import CHECKSUM_LENGTH, GTID_EVENTS, HEADER_LENGTH, EventType
from kingbus_node.binlog.event import Query, gtid_text
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import EVENT_AT, gather
from kingbus_node.binlog.statements import QUERY_HEADER
from kingbus_node.serve.dump.blockview import BlockView
from kingbus_node.store.reader import LogReader

_BLOCK: Final = 4 << 20
_HEAD: Final = 16384  # bytes of a statement: enough for all but a stored program's body
_QUERY: Final = np.dtype(
    {
        "names": ["size", "schema", "status"],
        "formats": ["<u4", "u1", "<u2"],
        "offsets": [9, HEADER_LENGTH + 8, HEADER_LENGTH + 11],
    }
)
_TOKEN: Final = re.compile(
    r"""\s+ | /\*M?!\d* | \*/ | /\*.*?\*/ | (?:\#|--\s)[^\n]*
    | (?P<token> `(?:[^`]|``)*` | '(?:[^'\\]|\\.|'')*' | "(?:[^"\\]|\\.|"")*" | [\w$\x80-\U0010ffff]+ | . )""",
    re.VERBOSE | re.DOTALL,
)


class SchemaChange(NamedTuple):
    """A statement, as far as its first `_HEAD` bytes. `schema` is its default schema."""

    gtid: str
    schema: str
    text: str
    end: FilePosition = FilePosition("", 0)

    def tokens(self) -> Iterator[str]:
        """Yield the words, quoted texts and punctuation. Versioned comments count as code, as in a dump."""
        return (match["token"] for match in _TOKEN.finditer(self.text) if match["token"])


def schema_changes(reader: LogReader, first: int, tick: Callable[[], None] = lambda: None) -> Iterator[SchemaChange]:
    """Yield the statements from entry `first` on. `tick` is called for each block. Raises StoreError."""
    last_gtid = b""  # the last GTID event of the earlier blocks
    with contextlib.closing(reader.cursor(first)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None:
            tick()
            view = BlockView.of(block)
            gtids = np.flatnonzero(np.isin(view.types, GTID_EVENTS))
            for row, schema, text in _statements(view):
                change = SchemaChange("", schema, text)
                if next(change.tokens(), "").upper() in ("CREATE", "ALTER", "DROP"):
                    earlier = int(np.searchsorted(gtids, row))
                    event = view.event(int(gtids[earlier - 1])) if earlier else last_gtid
                    end = FilePosition(reader.file(block.file_id).name, view.end_position(row))
                    yield change._replace(gtid=event_gtid(event), end=end)
            if len(gtids):
                last_gtid = view.event(int(gtids[-1]))


def event_gtid(event: bytes) -> str:
    """Return the GTID of a GTID event, whose file's header need not be known."""
    return (event and gtid_text(event, has_valid_crc(event))) or ""


def _statements(view: BlockView) -> Iterator[tuple[int, str, str]]:
    """Yield the row, schema and text of each statement that is longer than BEGIN and COMMIT."""
    rows = np.flatnonzero((view.types == EventType.QUERY) | (view.types == EventType.QUERY_COMPRESSED))
    if not len(rows):
        return
    fields = gather(view.block.data, view.starts[rows] + EVENT_AT, _QUERY)
    starts = HEADER_LENGTH + QUERY_HEADER + 1 + fields["status"].astype(np.int64) + fields["schema"]
    long = fields["size"] - starts > len("COMMIT") + CHECKSUM_LENGTH
    for row, start, length in zip(
        rows[long].tolist(), starts[long].tolist(), fields["schema"][long].tolist(), strict=True
    ):
        event = view.event(row)
        checksum = view.is_whole(row) and has_valid_crc(event)
        if event[4] == EventType.QUERY:
            text = event[start : min(start + _HEAD, len(event) - CHECKSUM_LENGTH * checksum)]
        elif view.is_whole(row):
            text = Query.parse(event, checksum).statement[:_HEAD]
        else:
            continue
        yield row, _decode(event[start - 1 - length : start - 1]), _decode(text)


def _decode(data: bytes) -> str:
    """Decode UTF-8. Any other byte is taken for latin1, the other usual character set of a client."""
    return re.sub("[\udc80-\udcff]", lambda byte: chr(ord(byte[0]) & 0xFF), data.decode(errors="surrogateescape"))
