"""Records the tables on which a snapshot's session has metadata locks. Most servers do not show them."""

import contextlib

from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.queries import Queries


class HeldTables:
    """The locked tables of one session, by their quoted names. Another thread may read the attributes."""

    def __init__(self, session: Queries) -> None:
        """Let the session release its locks with ROLLBACK TO SAVEPOINT, if its account allows. Raises ServerError."""
        self.keeps_locks = False
        """Whether the locks last until the transaction ends, as they do on MariaDB without BINLOG ADMIN."""
        if session.dialect.keeps_locks_after_savepoint:
            with contextlib.suppress(QueryError, Refused):
                session.query("SET SESSION sql_log_bin = 0")
            self.keeps_locks = session.value("SELECT @@GLOBAL.log_bin AND @@SESSION.sql_log_bin") == "1"
        own = session.query("SELECT ID, HOST FROM information_schema.PROCESSLIST WHERE ID = CONNECTION_ID()")
        self.session = next(((int(number or 0), host or "") for number, host in own), (0, ""))
        """The session's id and client address. The id alone may be another's, if the address leads elsewhere."""
        self.current = ""
        """The table that the session is reading, or waiting to read."""
        self.kept: set[str] = set()
        """The tables that it has read, and could not release."""

    def note_release(self) -> None:
        """Record a ROLLBACK TO SAVEPOINT."""
        if self.keeps_locks and self.current:
            self.kept.add(self.current)
        self.current = ""

    def note_end(self) -> None:
        """Record the end of the transaction."""
        self.current, self.kept = "", set()
