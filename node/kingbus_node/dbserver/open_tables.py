"""Finds a moment at which tables can be flushed without harm.

A flush waits for each statement that has one of its tables open. From then on, nobody can read or write that table
until the statement has ended, even if the flush has timed out or was killed. Nothing undoes that, so a flush must not
be sent while a long statement runs. One that begins in the last moment before the flush cannot be foreseen.
"""

import math
import time
from collections import defaultdict
from typing import Final, NamedTuple

from kingbus_node.dbserver.dialect import quote_table
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.queries import Queries

_INTERVAL: Final = 0.02
_TOLERATED: Final = 0.2
"""The part of the whole wait for which a statement may have run, once the first half has found no better moment."""


class TableUse(NamedTuple):
    """A table that is open. `session` is '' if the server does not tell. `token` differs for each statement."""

    table: tuple[str, str]
    session: str = ""
    token: str = ""

    def __str__(self) -> str:
        return quote_table(self.table) + (f" in session {self.session}" if self.session else "")


def await_flushable(server: Queries, seconds: float, table: tuple[str, str] | None = None) -> TableUse | None:
    """Wait until no long statement uses `table`, or any table. This holds up nobody. Return None if a flush may follow
    at once, and the oldest use after `seconds`. Raises ServerError.
    """
    started = time.monotonic()
    sees_sessions = read_grants(server).has("PROCESS")
    since: dict[TableUse, float] = {}
    statements = _RunningStatements(server)
    now = started
    while True:
        since = {use: since.get(use, now) for use in _read_uses(server) if table in (None, use.table)}
        is_late = now - started > seconds / 2
        all_brief = is_late and sees_sessions and not statements.has_long()
        oldest = min((use for use in since if use.token or not all_brief), key=since.__getitem__, default=None)
        if oldest is None or (now > started and now - since[oldest] <= (seconds * _TOLERATED if is_late else 0)):
            return None
        if now - started > seconds:
            return oldest
        time.sleep(_INTERVAL)
        now = time.monotonic()


class _RunningStatements:
    """Follows the process list. That counts a statement's seconds from its session's SET TIMESTAMP, if there is one.
    So a statement that was not there at an earlier look is no older than that look, whatever the list says.
    """

    def __init__(self, server: Queries) -> None:
        self._server = server
        self._looked_at = -math.inf
        self._earliest_starts: dict[tuple[int, str], float] = {}

    def has_long(self) -> bool:
        """Return whether a client's statement may have run for more than a second."""
        asked_at = time.monotonic()
        sessions = [one for one in read_sessions(self._server) if one.statement and one.user != "system user"]
        seconds = {(one.id, one.statement): one.seconds for one in sessions}
        self._earliest_starts = {key: self._earliest_starts.get(key, self._looked_at) for key in seconds}
        self._looked_at = asked_at
        now = time.monotonic()
        return any(min(seconds[key], now - start) > 1 for key, start in self._earliest_starts.items())


def _read_uses(server: Queries) -> list[TableUse]:
    """Return the uses of all tables. Without performance_schema, brief statements that overlap look like a long one.
    So a table then has two uses: one without a token, and one whose token is the number of its users. If the process
    list has no long statement, only the second counts, which lasts for an idle session's LOCK TABLES.
    """
    tables = server.query("SHOW OPEN TABLES WHERE In_use > 0")
    owned = _read_handles(server) if tables else {}
    uses = []
    for database, name, count, _ in tables:
        table = str(database), str(name)
        uses += owned.get(table) or [TableUse(table), TableUse(table, token=str(count))]
    return uses


def _read_handles(server: Queries) -> dict[tuple[str, str], list[TableUse]]:
    try:
        rows = server.query(
            "SELECT OBJECT_SCHEMA, OBJECT_NAME, PROCESSLIST_ID, OWNER_EVENT_ID FROM performance_schema.table_handles "
            "JOIN performance_schema.threads ON THREAD_ID = OWNER_THREAD_ID"
        )
    except QueryError, Refused:
        return {}
    handles = defaultdict(list)
    for database, name, session, event in rows:
        table = str(database), str(name)
        handles[table].append(TableUse(table, session or "", str(event)))
    return handles
