"""The outlines of some transactions that a MariaDB server has, from its binlog or its relay log."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from kingbus_node.binlog.changed_tables import Statement
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.outline import Outline, read_outlines
from kingbus_node.binlog.stream import EventBlock
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.short_dump import ShortDump, short_dump
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.queries import Queries
from kingbus_node.util.sql_syntax import NAME, unquote

_DUMPED_BYTES: Final = 32 << 20
_DUMPED_TRANSACTIONS: Final = 64
# The server commits nothing while it lists events, and each row can hold a whole statement. So the pages are short.
_PAGE: Final = 20
_LISTED_PAGES: Final = 25
_LISTED_BYTES: Final = 4 << 20
_GTID: Final = re.compile(r"GTID (\d+-\d+-\d+)(?: cid=\d+)?(?: [A-Z ]+ALTER.*)?$")
_TABLE: Final = re.compile(r"table_id: \d+ \((.*)\)", re.DOTALL)
_USE: Final = re.compile(rf'(?:use ({NAME}|"[^"]*"|[^;]*); )?(.*)', re.DOTALL)


def dump_outlines(connection: ServerConnection, after: MariadbState) -> list[Outline]:
    """Return the first transactions after a position, and close the connection. The account needs REPLICATION SLAVE.
    Raises BinlogError and ServerError.
    """
    outlines: list[Outline] = []
    with short_dump(connection, after) as dump:
        for outline in read_outlines(_first_events(dump)):
            outlines.append(outline)
            if len(outlines) == _DUMPED_TRANSACTIONS:
                break
    return outlines


def _first_events(dump: ShortDump) -> Iterator[EventBlock]:
    size = 0
    for event, _ in dump.events():
        yield EventBlock(bytes(event), [0, len(event)])
        size += len(event)
        if size > _DUMPED_BYTES:
            return


def list_binlog_outlines(server: Queries, file: str) -> list[Outline]:
    """Return the first transactions of a binlog file, without their times. The account needs BINLOG MONITOR."""
    return _outlines(_list_events(server, f"SHOW BINLOG EVENTS IN {quote(file)}"))


def list_relay_log_outlines(server: Queries) -> list[Outline]:
    """Return the first transactions of the relay logs that are being applied, without their times. The account needs
    SLAVE MONITOR.
    """
    outlines: list[Outline] = []
    for row in server.table(server.dialect.show_channels):
        if file := row["Relay_Log_File"]:
            show = f"SHOW RELAYLOG {quote(row['Connection_name'] or '')} EVENTS IN {quote(file)}"
            outlines += _outlines(_list_events(server, show))
    return outlines


def _list_events(server: Queries, show: str) -> Iterator[Mapping[str, str | None]]:
    position = 4
    for page in range(_LISTED_PAGES):
        rows = server.table(f"{show} FROM {position} LIMIT {_PAGE}")
        yield from rows[1:] if page else rows  # a page begins with the last event of the one before
        if len(rows) < _PAGE or (position := int(rows[-1]["Pos"] or 0)) > _LISTED_BYTES:
            return


def _outlines(rows: Iterator[Mapping[str, str | None]]) -> list[Outline]:
    outlines: list[Outline] = []
    current: Outline | None = None
    for row in rows:
        kind = row["Event_type"]
        info = row["Info"] or ""
        if kind == "Gtid":
            found = _GTID.search(info)
            current = Outline(MariadbGtid.parse(found[1])) if found else None
            outlines += [current] if current else []
        elif current is None:
            continue
        elif kind == "Annotate_rows":
            current.add_text(info.encode())
        elif kind == "Table_map" and (table := _TABLE.match(info)):
            current.add_table(table[1])
        elif kind in ("Query", "Query_compressed") and (query := _USE.match(info)) and query[2].isascii():
            # A name that is not ASCII may be in another character set, and so look like another table.
            current.add_statement(Statement(query[2].encode(), query[1] and unquote(query[1])))
    return outlines
