"""Reads individual events for SHOW BINLOG EVENTS and MariaDB's BINLOG_GTID_POS.

Event names and descriptions match those of MySQL 9.7.4 and MariaDB 10.11.19.
"""

from bisect import bisect_right
from collections.abc import Iterator
from contextlib import closing
from typing import Final

import numpy as np

from kingbus_node.binlog.constants import FIRST_POSITION, EventFlag, EventType, MariadbGtidFlag
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.event import (
    EventHeader,
    FormatDescription,
    Gtid,
    MariadbGtidEvent,
    Query,
    Rotate,
    parse_annotation,
    parse_checkpoint,
    parse_gtid_list,
    parse_previous_gtids,
    parse_xid,
)
from kingbus_node.binlog.filtering.transactions import Rewriter
from kingbus_node.binlog.gtid import format_uuid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.binlog.rows import ROW_EVENTS
from kingbus_node.binlog.statements import status_variables
from kingbus_node.binlog.table_map import DEFINITION_AT, TABLE_ID, mapped_name
from kingbus_node.serve.sql.view import LogEvent
from kingbus_node.store.blockview import BlockView
from kingbus_node.store.catalogue import FileInfo
from kingbus_node.store.errors import NoEventError
from kingbus_node.store.reader import LogReader
from kingbus_node.store.stored_events import file_checksum

_BLOCK: Final = 256 * 1024
_MAX_DESCRIBED: Final = 64 * 1024
_NAMES: Final = {
    EventType.FORMAT_DESCRIPTION: "Format_desc",
    EventType.TRANSACTION_PAYLOAD: "Transaction_payload",
    EventType.GTID_TAGGED: "Gtid_tagged_log_event",
    EventType.MARIADB_GTID: "Gtid",
    EventType.GTID_LIST: "Gtid_list",
    EventType.WRITE_ROWS_V1: "Write_rows_v1",
    EventType.UPDATE_ROWS_V1: "Update_rows_v1",
    EventType.DELETE_ROWS_V1: "Delete_rows_v1",
    EventType.ROWS_QUERY: "Rows_query",
    EventType.XA_PREPARE: "XA_prepare",
}


_ROWS_FLAGS: Final = {0x01: "STMT_END_F", 0x10: "USE_SQL_FOREIGN_KEY_F"}
_DDL_XID: Final = 17  # Q_DDL_LOGGED_WITH_XID


def ddl_xid(variables: bytes) -> int | None:
    """Return the XID of a DDL statement from its QUERY event's status `variables`, or None if none is found."""
    xid = status_variables(variables, until=_DDL_XID).get(_DDL_XID)
    return None if xid is None else int.from_bytes(xid, "little")


def position_at(reader: LogReader, info: FileInfo, position: int) -> MariadbState:
    """Return the MariaDB GTID position at a binlog position. Raises the errors of `LogReader.locate`."""
    reader.locate(info.id, position)
    state = MariadbState.expect(reader.executed_at_file_start(info.id)).copy()
    checksum = file_checksum(reader, info)
    with closing(reader.cursor(info.start_index)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None and block.file_id == info.id:
            view = BlockView.of(block)
            count = bisect_right(range(len(view)), position, key=view.end_position)
            rows = np.flatnonzero(view.types[:count] == EventType.MARIADB_GTID)
            if len(rows):
                state.apply_delta(view.mariadb_groups(rows, checksum).gtids().encode())
            if count < len(view):
                break
    return state


def read_events(
    reader: LogReader, info: FileInfo, position: int, *, lenient: bool = False, rewriter: Rewriter | None = None
) -> Iterator[LogEvent]:
    """Yield a file's events from `position` on. Raises `CorruptLogError` and the errors of `LogReader.locate`.

    With `lenient`, a position inside an event starts at the next event. Events that `rewriter` hides are not described.
    """
    try:
        index, offset = reader.locate(info.id, position)
    except NoEventError:
        if not lenient:
            raise
        index, offset = reader.locate(info.id, FIRST_POSITION)  # the events before `position` are read and skipped
    checksum = file_checksum(reader, info)
    with closing(reader.cursor(index, offset)) as cursor:
        while (block := cursor.read(_BLOCK)) is not None and block.file_id == info.id:
            view = BlockView.of(block)
            for row in range(bisect_right(range(len(view)), position, key=view.end_position), len(view)):
                event = _event(view, row, info.name, checksum, rewriter)
                if event.position >= position:
                    yield event


def _event(view: BlockView, row: int, file: str, checksum: bool, rewriter: Rewriter | None) -> LogEvent:
    event = view.event(row)
    header = EventHeader.parse(event)
    end = view.end_position(row)
    kind = header.type
    size = header.size
    info = ""
    if size <= _MAX_DESCRIBED and len(event) == size and (rewriter is None or rewriter.may_show(event, checksum)):
        try:
            info = describe(kind, event, checksum)
        except BinlogError as exc:
            info = f"({exc})"
    return LogEvent(file, end - size, event_type_name(kind), header.server_id, end, info)


def event_type_name(kind: int) -> str:
    """Return the Event_type column of SHOW BINLOG EVENTS."""
    try:
        known = EventType(kind)
    except ValueError:
        return "Unknown"
    return _NAMES.get(known, known.name.capitalize())


def describe(kind: int, event: bytes, checksum: bool) -> str:
    """Return the Info column of SHOW BINLOG EVENTS. Raises `BinlogError` if the event is corrupt."""
    match kind:
        case EventType.FORMAT_DESCRIPTION:
            return f"Server ver: {FormatDescription.parse(event).server_version}, Binlog ver: 4"
        case EventType.ROTATE:
            rotate = Rotate.parse(event, checksum)
            return f"{rotate.name};pos={rotate.position}"
        case EventType.PREVIOUS_GTIDS:
            return parse_previous_gtids(event, checksum).format(",\n")
        case EventType.GTID | EventType.GTID_TAGGED:
            gtid = Gtid.parse(event, checksum)
            tag = f":{gtid.tag}" if gtid.tag else ""
            return f"SET @@SESSION.GTID_NEXT= '{format_uuid(gtid.uuid)}{tag}:{gtid.number}'"
        case EventType.ANONYMOUS_GTID:
            return "SET @@SESSION.GTID_NEXT= 'ANONYMOUS'"
        case EventType.MARIADB_GTID:
            maria = MariadbGtidEvent.parse(event, checksum)
            return f"{'' if maria.flags & MariadbGtidFlag.STANDALONE else 'BEGIN '}GTID {maria.gtid}"
        case EventType.GTID_LIST:
            return f"[{parse_gtid_list(event, checksum).to_json()}]"
        case EventType.BINLOG_CHECKPOINT:
            return parse_checkpoint(event, checksum)
        case EventType.QUERY | EventType.QUERY_COMPRESSED:
            query = Query.parse(event, checksum)
            statement = query.statement.decode("utf-8", "replace")
            plain = not query.schema or query.header.flags & EventFlag.SUPPRESS_USE
            xid = ddl_xid(query.status_variables)
            after = "" if xid is None else f" /* xid={xid} */"
            return f"{statement}{after}" if plain else f"use `{query.schema}`; {statement}{after}"
        case EventType.ANNOTATE_ROWS:
            return parse_annotation(event, checksum).decode("utf-8", "replace")
        case EventType.XID:
            return f"COMMIT /* xid={parse_xid(event, checksum)} */"
        case EventType.TABLE_MAP:
            name = mapped_name(event[DEFINITION_AT:])
            return f"{_table_id(event)} ({name.database}.{name.table})"
        case _ if kind in ROW_EVENTS or EventType.PRE_GA_WRITE_ROWS <= kind <= EventType.PRE_GA_DELETE_ROWS:
            flags = int.from_bytes(event[TABLE_ID.stop : DEFINITION_AT], "little")
            set_ = [name for bit, name in _ROWS_FLAGS.items() if flags & bit]
            return _table_id(event) + (f" flags: {' '.join(set_)}" if set_ else "")
        case _:
            return ""


def _table_id(event: bytes) -> str:
    return f"table_id: {int.from_bytes(event[TABLE_ID], 'little')}"
