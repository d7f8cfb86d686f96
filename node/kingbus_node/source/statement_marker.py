"""Keeps `Metadata.rows_only`, which says where a MariaDB log has changes in statement format.

The record goes into the log ahead of the first such change, so no replica and no later leader can get the change
without it. Further statements cost nothing: the record says that they keep coming, until there has been a pause.
"""

import time
from typing import Final

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.store.metadata import Changes, Metadata, RowsOnly

QUIET_AFTER: Final = 15.0
"""Seconds without a statement after which the sessions that logged them count as gone."""


class StatementMarker:
    """Follows one dump of a MariaDB source."""

    def __init__(self, record: RowsOnly | None, log_gtids: MariadbState, source_gtids: MariadbState) -> None:
        """`record` and `log_gtids` are those of the log when the dump begins."""
        self._record = record
        self._quiet_at: float | None = None  # while statements keep coming, as `time.monotonic`
        if record is None:  # whatever the source has logged so far may be statements
            self._since = log_gtids.union(source_gtids)
        elif record.is_interrupted:  # the log may have statements after the recorded one
            self._since = MariadbState.parse(record.since).union(log_gtids)
            self._quiet_at = time.monotonic() + QUIET_AFTER
        else:
            self._since = MariadbState.parse(record.since)

    def note(self, gtid: MariadbState) -> None:
        """Note the transaction of a statement that was received. A second call for it changes nothing."""
        if not self._since.covers(gtid):
            self._since = self._since.union(gtid)
            self._quiet_at = time.monotonic() + QUIET_AFTER

    @property
    def is_due(self) -> bool:
        """Whether the record must change before the next entry is proposed."""
        if self._record is None:
            return True
        if self._quiet_at is None:
            return False
        return not self._record.is_interrupted or time.monotonic() >= self._quiet_at

    def take_changes(self) -> Changes:
        """Return the change of the record, if one is due. The caller proposes it ahead of the noted transactions."""
        if not self.is_due:
            return {}
        interruptions = 0 if self._record is None else self._record.interruptions
        if self._record is not None and self._record.is_interrupted:
            self._quiet_at = None
        elif self._quiet_at is not None:
            interruptions += 1
        self._record = RowsOnly(self._since.to_json(), self._quiet_at is not None, interruptions)
        return Metadata.rows_only.to(self._record)
