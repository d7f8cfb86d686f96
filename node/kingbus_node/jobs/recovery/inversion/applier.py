"""Build the BINLOG statements that undo changes, and refuse a server that would not run them as they are."""

from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final

from kingbus_node.binlog.build import fix_format_description
from kingbus_node.binlog.constants import ChecksumAlgorithm
from kingbus_node.binlog.event import FormatDescription
from kingbus_node.binlog.invert import RowChange, RowRun, inverse_events, joined
from kingbus_node.binlog.table_names import TableName
from kingbus_node.dbserver.dba.row_events import binlog_statement, opening_statements, read_row_event_settings
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import Dialect
from kingbus_node.dbserver.facts.tables import has_triggers
from kingbus_node.jobs.recovery.inversion.obstacles import CannotUndoError, Obstacle

EVENT_BYTES: Final = 256 << 10
_PACKET_OVERHEAD: Final = 64  # bytes for a packet's header, and for the command


class Inverter:
    """Builds statements for a session that has run the `opening` ones."""

    def __init__(self, dialect: Dialect, format_description: bytes, *, checks_foreign_keys: bool = False) -> None:
        """`format_description`: the first event of a binlog file that has the changes."""
        description = fix_format_description(format_description, zero_create_timestamp=True)
        self.opening = opening_statements(dialect, description)
        self._events = partial(
            inverse_events,
            flavor=dialect.flavor,
            checksum=FormatDescription.parse(description).checksum is ChecksumAlgorithm.CRC32,
            size=EVENT_BYTES,
            checks_foreign_keys=checks_foreign_keys,
        )

    def statements(self, changes: Sequence[RowChange | RowRun], timestamp: int = 0) -> Iterator[str]:
        """Yield the statements that undo `changes`, which are oldest first. The server logs them with `timestamp`.

        Send each one alone: after row events, a server does not announce the result of a further statement.
        """
        return map(binlog_statement, joined(list(self._events(changes, timestamp=timestamp)), EVENT_BYTES))


def check_statement_size(session: DbaSession, size: int) -> None:
    """Raise CannotUndoError unless the server accepts a statement of `size` bytes."""
    needed = size + _PACKET_OVERHEAD
    if needed > int(session.value("SELECT @@SESSION.max_allowed_packet")):
        rounded_up = (needed + 1023) // 1024 * 1024  # the server rounds the setting down to a multiple of 1024
        raise CannotUndoError(
            f"a row is too large for the max_allowed_packet of {session.address}",
            Obstacle.SETTINGS,
            advice=f"Set that to at least {rounded_up}",
        )


def check_applier_settings(session: DbaSession, tables: Iterable[TableName]) -> None:
    """Refuse the settings whose effects reach beyond the rows that are compared. Raises CannotUndoError."""
    settings = read_row_event_settings(session)
    if settings.rewrites_databases:
        raise CannotUndoError(
            f"replicate_rewrite_db on {session.address} could send the rows to another database",
            Obstacle.SETTINGS,
            advice="Restart the server without that option",
        )
    # In the mode IDEMPOTENT, an insert replaces a row with the same key instead of failing.
    if settings.overwrites_rows:
        raise CannotUndoError(
            f"slave_exec_mode on {session.address} lets an undone delete overwrite another row",
            Obstacle.SETTINGS,
            advice="Set it to STRICT",
        )
    # Row events normally run no triggers, but MariaDB has a setting for that.
    if settings.runs_triggers and any(has_triggers(session, table) for table in tables):
        raise CannotUndoError(
            f"slave_run_triggers_for_rbr on {session.address} would run the triggers again",
            Obstacle.SETTINGS,
            advice="Set it to NO",
        )
