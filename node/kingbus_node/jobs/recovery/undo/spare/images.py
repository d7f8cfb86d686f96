"""Read the rows of the differences from the spare server's binlog."""

from collections.abc import Generator, Iterator

import numpy as np

from kingbus_node.binlog.constants import FIRST_POSITION, EventType, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.invert import MappedTable, RowRun, read_run
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.scan import CONTINUATION, OFFSET_MASK, PACKET_HEADER, join_ranges, packet_lengths
from kingbus_node.binlog.table_map import DEFINITION_AT, TableMap
from kingbus_node.binlog.table_names import TableName
from kingbus_node.binlog.walk import walk_events
from kingbus_node.dbserver.client.short_dump import short_dump
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle
from kingbus_node.jobs.recovery.undo.mistake import MAX_EVENT_BYTES
from kingbus_node.jobs.recovery.undo.spare.record import SCHEMA

_WRITE_TIMEOUT = 86_400  # seconds for which the server waits while a large difference is sorted


class LoggedRows:
    """Reads the rows that the comparisons have inserted, from the start of a binlog file on. Call `close` once."""

    def __init__(self, spare: DbaSession, file: str) -> None:
        self._flavor = spare.dialect.flavor
        self._chunks = _read_binlog(spare, file)
        self._events = walk_events(self._chunks, {EventType.TABLE_MAP, *ROW_EVENTS})

    def close(self) -> None:
        self._chunks.close()

    def take(self, name: TableName, count: int) -> Iterator[RowRun]:
        """Yield the next rows, as inserts into the table `name`. Raises BinlogError, CannotUndoError, ServerError."""
        table = None
        while count > 0 and (event := next(self._events, None)):
            data = event.reader.read_up_to(MAX_EVENT_BYTES)
            if not event.reader.at_end():
                raise CannotUndoError(f"{name} has a row of more than {MAX_EVENT_BYTES >> 20} MiB", Obstacle.TOO_LARGE)
            if event.type == EventType.TABLE_MAP:
                table = _renamed(data[DEFINITION_AT:], name, self._flavor)
            elif table is not None:  # a row event, which always follows its table map
                run = read_run(table, data, self._flavor)
                count -= run.rows
                yield run
        if count:  # the binlog does not have the number of rows that the spare's record gives
            raise BinlogError(f"expected the changed rows of {name}, found {'fewer' if count > 0 else 'more'}")


def _renamed(definition: bytes, name: TableName, flavor: Flavor) -> MappedTable:
    """Return the table map of a comparison's work table, under the name of the table that was compared."""
    logged = MappedTable(definition, TableMap.parse(definition, flavor))
    if logged.map.name.database != SCHEMA:  # another client has written to the spare server during the comparison
        raise BinlogError(f"expected the changed rows of {name}, found a write to {logged.map.name}")
    return logged.renamed(name)


def _read_binlog(spare: DbaSession, file: str) -> Generator[bytes]:
    """Yield the server's events from the start of a binlog file on, in chunks without the packets' framing."""
    connection = spare.login.connect(spare.address)
    connection.query(f"SET SESSION net_write_timeout = {_WRITE_TIMEOUT}")
    with short_dump(connection, FilePosition(file, FIRST_POSITION), tick=spare.tick) as dump:
        for buffer, packets in dump.blocks():
            payloads = (packets & np.uint32(OFFSET_MASK)).astype(np.int64) + PACKET_HEADER
            has_status = packets < CONTINUATION
            yield join_ranges(buffer, payloads + has_status, payloads + packet_lengths(buffer, packets))
