"""Finds a transaction that was skipped between two polls, as by a script that restarts replication after each error.

No poll shows that error. But the server counts each START REPLICA, and keeps a trace of what came before it. MySQL's
error log names the failed transaction. MariaDB shows whether sql_slave_skip_counter was set since it started.
"""

from __future__ import annotations

import re
from typing import Final

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.variables import Variables, read_set_since_start
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.queries import Queries

START_COUNTERS: Final = ("com_replica_start", "com_start_slave", "com_start_all_slaves")
"""The status variables that count START REPLICA: MySQL's, and MariaDB's two."""

_FAILED_GTID: Final = re.compile(r"failed executing transaction '([0-9a-f-]{36}(?::\w+)?:\d+)'")
_LOGGED_FAILURES: Final = (
    "SELECT DATA FROM performance_schema.error_log WHERE PRIO = 'Error' AND SUBSYSTEM = 'Repl' "
    "AND DATA LIKE '%failed executing transaction%' ORDER BY LOGGED DESC LIMIT 100"
)


class SkipReader:
    """Follows one replica through the polls of one connection. Traces from before the first poll do not count."""

    def __init__(self) -> None:
        self._starts: list[str | None] | None = None
        self._known: set[str] = set()  # traces that were read before, and failures that a poll has shown
        self._skipped = ""

    def read(self, server: Queries, status: Variables, boot: int, upstream: Upstream, gtids: ServerGtids) -> str:
        """Return a text that identifies the last possible skip, or ''. `status` has the `START_COUNTERS`, and was read
        before `upstream` and `gtids`. Raises Disconnected.
        """
        starts = [status.get(name) for name in START_COUNTERS]
        if starts == self._starts and not upstream.applier_error:
            return self._skipped
        traces = _read_traces(server, boot) - self._known
        passed = {trace for trace in traces if _has_gone_past(gtids, trace)}
        if self._starts is not None:
            self._skipped = max(passed, default=self._skipped)
        self._starts = starts
        self._known |= passed
        if upstream.applier_error:  # `failover.failed_transactions` follows this error, at which all workers fail
            self._known |= traces
        return self._skipped


def _has_gone_past(gtids: ServerGtids, trace: str) -> bool:
    """Return whether MySQL has the GTID of a failed transaction. MariaDB's trace is that of a skip in any case."""
    return not isinstance(gtids.executed, GtidSet) or gtids.executed.covers(GtidSet.parse(trace))


def _read_traces(server: Queries, boot: int) -> set[str]:
    if server.dialect.is_mariadb:
        was_set = "sql_slave_skip_counter" in read_set_since_start(server)
        return {f"sql_slave_skip_counter since {boot}"} if was_set else set()
    try:
        rows = server.query(_LOGGED_FAILURES)
    except (QueryError, Refused):  # the account lacks the optional SELECT
        return set()
    return {gtid for (message,) in rows for gtid in _FAILED_GTID.findall(str(message))}
