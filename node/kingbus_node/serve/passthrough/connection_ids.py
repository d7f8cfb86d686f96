"""Relates the source's connection ids to the node's.

A pass-through session has two ids. The greeting, which is sent before the user is known, has the node's. SQL sees the
source's, because lock functions and system tables cannot be made to show another. KILL takes either, and only ever
acts on a connection of this node.
"""

from collections.abc import Callable, Sequence
from typing import Final

from kingbus_node.serve.connection_info import SourceSession
from kingbus_node.serve.sql.view import Process
from kingbus_node.wire.errors import ErrorCode, error
from kingbus_node.wire.resultset import Value

_ID: Final = 0  # columns of the process list
_COMMAND: Final = 4


def kill_target(named_id: int, processes: Sequence[Process], is_current: Callable[[SourceSession], bool]) -> int:
    """Return the node's id for the connection that a KILL names. Raises `MySQLError` if it could mean several.

    `is_current` tells whether the source has given out a session's id since its last start.
    """
    matches = []
    for process in processes:
        session = process.source_session
        is_source_id = session is not None and session.connection_id == named_id and is_current(session)
        if is_source_id or process.connection_id == named_id:
            matches.append(process.connection_id)
    if len(matches) > 1:
        text = f"Thread id {named_id} names several connections, so none was killed. Run KILL at the source"
        raise error(ErrorCode.KILL_DENIED, text)
    return matches[0] if matches else named_id


def merge_process_lists(
    at_source: Sequence[list[Value]], at_node: Sequence[list[Value]], processes: Sequence[Process]
) -> list[list[Value]]:
    """Return the source's rows without its dumps, and then the node's rows for connections that are not among them."""
    if not at_source:  # the session has set sql_select_limit to 0
        return []
    rows = [row for row in at_source if not _is_dump(row)]
    source_ids = {int(row[_ID] or 0) for row in rows}
    listed = {
        process.connection_id
        for process in processes
        if process.source_session is not None and process.source_session.connection_id in source_ids
    }
    width = len(at_source[0])
    for row in at_node:
        if _is_dump(row) or int(row[_ID] or 0) not in listed:
            counters = [b"0"] * (width - len(row))  # Percona Server has further columns
            rows.append([*row[:width], *counters])
    return rows


def _is_dump(row: Sequence[Value]) -> bool:
    return (row[_COMMAND] or b"").startswith(b"Binlog Dump")
