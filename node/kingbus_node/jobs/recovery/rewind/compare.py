"""Compare the rows of a table with row images, exactly. A server's applier finds a row by its key, and does not look at
the other columns.
"""

import hashlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager

from kingbus_node.binlog.invert import RowChange
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.dialect import quote
from kingbus_node.jobs.recovery.inversion.forms import EXACT_SESSION, Forms
from kingbus_node.jobs.recovery.inversion.lookup import FOR_UPDATE, RowLookup
from kingbus_node.jobs.recovery.inversion.tables import MatchedTable


class ChangedRows:
    """The rows of one table that some changes have touched: as they were before the first, and are after the last."""

    def __init__(self, table: MatchedTable) -> None:
        self.table = table
        self.before: set[bytes] = set()  # the digests of the rows' forms
        self.after: set[bytes] = set()
        self._keys: set[Forms] = set()  # each key that a row had at any time

    def add(self, change: RowChange) -> bool:
        """Add the next change. Return False if it cannot follow the others, which means that one was not logged."""
        if change.before is not None:  # an update or a delete
            row = self._take(change.table.values(change.before))
            if row in self.after:  # an earlier change has written this row
                self.after.remove(row)
            elif row in self.before:  # an earlier change has removed this row, and no logged one has put it back
                return False
            else:
                self.before.add(row)
        if change.after is not None:  # an insert or an update
            row = self._take(change.table.values(change.after))
            if row in self.after:  # an earlier change has written this row, and no logged one has removed it
                return False
            self.after.add(row)
        return True

    def _take(self, values: Mapping[int, bytes | None]) -> bytes:
        """Remember the key of a row image, and return the digest of all its values."""
        forms = {field.position: field.form(values[field.position]) for field in self.table.fields}
        self._keys.add(tuple(forms[field.position] for field in self.table.key))
        return _digest(tuple(forms.values()))

    def fetch(self, session: DbaSession, *, lock: bool) -> set[bytes]:
        """Return the rows that have any of the keys now, for comparison with `before` or `after`."""
        table = self.table
        lookup = RowLookup(table.name, table.key, table.index)
        with _reading_keys_exactly(session):
            return set(map(_digest, lookup.rows(session, self._keys, table.fields, FOR_UPDATE if lock else "")))


@contextmanager
def _reading_keys_exactly(session: DbaSession) -> Iterator[None]:
    """Give the session the time zone and the sql_mode in which a key's value is read as it was logged."""
    ((zone, mode),) = session.query("SELECT @@SESSION.time_zone, @@SESSION.sql_mode")
    session.connection.run([EXACT_SESSION])
    try:
        yield
    finally:
        session.connection.run([f"SET SESSION time_zone = {quote(zone or '')}, sql_mode = {quote(mode or '')}"])


def _digest(forms: Forms) -> bytes:
    return hashlib.sha256(",".join(forms).encode()).digest()
