"""The outline of a MariaDB transaction: those parts of it that are the same in the binlog of every server that has it.

A replica does not copy events. It logs the transaction again, with its own table ids, checksums and row images, perhaps
as rows instead of statements, and with some DDL respelled. It keeps the times, the tables, and the text of statements.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import groupby, islice
from typing import Final

from kingbus_node.binlog.changed_tables import STATEMENT_EVENTS, Statement, changed_tables
from kingbus_node.binlog.constants import HEADER_LENGTH, EventType
from kingbus_node.binlog.mariadb import MariadbGtid
from kingbus_node.binlog.table_map import DEFINITION_AT, mapped_name
from kingbus_node.binlog.table_names import ChangeKind
from kingbus_node.binlog.walk import Chunks, walk_events

_TEXT: Final = 4096  # the bytes of a statement that count
_ASCII_START: Final = re.compile(rb"[\x01-\x7f]*")
"""SHOW BINLOG EVENTS does not say in which character set a statement is, so only this much of it is compared."""
_CONTROL: Final = (b"COMMIT", b"ROLLBACK", b"SAVEPOINT", b"XA ")  # a replica may write these itself, at its own time
_MAX_EVENTS: Final = 32  # that count, of one transaction
_EVENTS: Final = (*STATEMENT_EVENTS, EventType.ANNOTATE_ROWS, EventType.TABLE_MAP)


@dataclass(slots=True)
class Outline:
    """The start of a transaction. A set is empty if the binlog, or the way in which it was read, does not tell."""

    gtid: MariadbGtid
    times: set[int] = field(default_factory=set)  # at which its statements began
    tables: set[str] = field(default_factory=set)
    texts: set[bytes] = field(default_factory=set)  # of the statements that change rows

    def add_table(self, name: str) -> None:
        """Add ``database.table``."""
        self.tables.add(name.lower())

    def add_text(self, text: bytes) -> None:
        start = _ASCII_START.match(text[:_TEXT])
        self.texts.update([start[0].strip()] if start else [])

    def add_statement(self, statement: Statement) -> None:
        for table, kinds in changed_tables(statement):
            if table.table is None:
                continue
            if ChangeKind.DDL in kinds:
                self.add_table(f"{table.database}.{table.table}")
            else:
                self.add_text(statement.data)

    def agrees_with(self, other: Outline) -> bool | None:
        """Return whether the two are one transaction; None if they have nothing to compare.

        One server may log more of a transaction than another, such as a statement that has changed no row. So two sets
        differ only if they have nothing in common.
        """
        pairs = ((self.times, other.times), (self.tables, other.tables), (self.texts, other.texts))
        overlaps = [not ours.isdisjoint(theirs) for ours, theirs in pairs if ours and theirs]
        return all(overlaps) if overlaps else None


def read_outlines(chunks: Chunks) -> Iterator[Outline]:
    """Yield the outline of each transaction in a MariaDB binlog. Raises BinlogError."""
    for transaction, events in groupby(walk_events(chunks, _EVENTS), lambda event: event.transaction):
        outline = Outline(MariadbGtid.parse(transaction.gtid))
        for event in islice(events, _MAX_EVENTS):
            if event.type == EventType.TABLE_MAP:
                name = mapped_name(b"".join(event.reader.rest())[DEFINITION_AT:])
                outline.add_table(f"{name.database}.{name.table}")
            elif event.type == EventType.ANNOTATE_ROWS:
                outline.add_text(event.reader.read_up_to(HEADER_LENGTH + _TEXT)[HEADER_LENGTH:])
            elif (statement := Statement.read(event.reader)).data.startswith(_CONTROL):
                continue
            else:
                outline.add_statement(statement)
            outline.times.add(event.timestamp)
        yield outline
