"""Proves that a source without GTIDs has the archive's history."""

from __future__ import annotations

from typing import Final

from kingbus_node.archive.catalog import ArchiveCatalog
from kingbus_node.archive.positions import file_position, find_entry
from kingbus_node.binlog.position import FilePosition
from kingbus_node.binlog.scan import CONTINUATION, event_of
from kingbus_node.dbserver.dba.errors import OperationError
from kingbus_node.dbserver.dba.login import Login
from kingbus_node.provision.source_binlog import has_event, other_history
from kingbus_node.store.state import LogState
from kingbus_node.util.addresses import Address

_MAX_OFFSET: Final = 2**32 - 1  # that a dump can ask for


def check_binlog(catalog: ArchiveCatalog, end: LogState, login: Login, address: Address) -> None:
    """Raise OperationError unless the server's binlog has the last event of the archive, which ends at `end`. Raises
    ServerError and StoreError.
    """
    position = file_position(end)
    entry = None if position is None else find_entry(catalog, position, catalog.first_from(1) or 1, end.index)
    if end.file is None or entry is None or entry.end_pos > _MAX_OFFSET or entry.packets[-1] >= CONTINUATION:
        raise OperationError(
            f"cannot compare the end of the archive with {address}. Run FLUSH BINARY LOGS there, and try again after "
            "archive.interval"
        )
    event = bytes(event_of(memoryview(entry.payload), int(entry.packets[-1])))
    if not has_event(login, address, FilePosition(end.file.source_name, entry.end_pos - len(event)), event):
        raise other_history(address)
