"""Finds a transaction that was skipped between two polls, as by a script that restarts replication after each error.

No poll shows that error. But the server counts each START REPLICA, and keeps a trace of what came before it. MySQL's
error log names the failed transaction. MariaDB's binlog lacks the skipped one. Such a gap can have other causes, so it
counts only if sql_slave_skip_counter was set since the server started.
"""

import re
from typing import Final, NamedTuple

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.binlog_files import read_listed_events
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.variables import Variables, read_set_since_start
from kingbus_node.dbserver.facts.worker_errors import ER_EARLIER_WORKER_FAILED
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.dbserver.queries import Queries

_START_COUNTERS: Final = ("com_replica_start", "com_start_slave", "com_start_all_slaves")  # MySQL's, and MariaDB's two
SKIP_STATUS: Final = (*_START_COUNTERS, "binlog_snapshot_file", "binlog_snapshot_position")
"""The status variables that `SkipReader` needs."""

_FAILED_GTID: Final = re.compile(r"failed executing transaction '([0-9a-f-]{36}(?::\w+)?:\d+)'")
_LOGGED_FAILURES: Final = (
    "SELECT LOGGED, DATA FROM performance_schema.error_log WHERE PRIO = 'Error' AND SUBSYSTEM = 'Repl' "
    f"AND DATA LIKE '%failed executing transaction%' AND DATA NOT LIKE '%Error_code: MY-{ER_EARLIER_WORKER_FAILED:06}' "
    "ORDER BY LOGGED DESC LIMIT 100"
)
_POLLS_AFTER_START: Final = 3
"""MariaDB skips the transaction only once it has connected and fetched it again."""
_MAX_EVENTS: Final = 20_000  # listed in one poll


class _Failure(NamedTuple):
    """A line of MySQL's error log. A transaction that has failed beside another one can fail again later."""

    logged: str
    gtid: str


class _BinlogEnd(NamedTuple):
    file: str
    offset: int
    gtids: MariadbState  # read after the offset


class SkipReader:
    """Follows one replica through the polls of one connection. Traces from before the first poll do not count."""

    def __init__(self) -> None:
        self._starts: list[str | None] | None = None
        self._skipped = ""
        self._known_failures: set[_Failure] = set()  # MySQL: those that were judged before, or that a poll has shown
        self._last_end: _BinlogEnd | None = None  # MariaDB
        self._polls_to_check = 0  # MariaDB

    def read(self, server: Queries, status: Variables, upstream: Upstream | None, gtids: ServerGtids) -> str:
        """Return the GTID of the last transaction that may have been skipped, or ''. `status` was read before
        `upstream` and `gtids`. Raises ServerError.
        """
        if upstream is None:  # a rewind or rebuild may be replacing its binlog
            self._starts = None
            self._last_end = None
            return ""
        starts = [status.get(name) for name in _START_COUNTERS]
        has_started = starts != self._starts
        found = ""
        if server.dialect.is_mariadb:
            found = self._find_gap(server, status, gtids, has_started=has_started)
        elif has_started or upstream.applier_error:
            found = self._find_passed_failure(server, upstream, gtids)
        if found and self._starts is not None:
            self._skipped = found
        self._starts = starts
        return self._skipped

    def _find_passed_failure(self, server: Queries, upstream: Upstream, gtids: ServerGtids) -> str:
        failures = _read_failures(server) - self._known_failures
        passed = {one for one in failures if gtids.executed.covers(GtidSet.parse(one.gtid))}
        self._known_failures |= passed
        # `failover.drift.failed_transactions` follows this error, at which many workers can fail.
        if upstream.applier_error:
            self._known_failures |= failures
        return max(passed).gtid if passed else ""

    def _find_gap(self, server: Queries, status: Variables, gtids: ServerGtids, *, has_started: bool) -> str:
        if not status.get("binlog_snapshot_file"):  # it has no binlog
            return ""
        before = self._last_end
        after = _BinlogEnd(status["binlog_snapshot_file"], int(status["binlog_snapshot_position"]), gtids.highest())
        self._last_end = after
        if before is None:
            return ""
        if has_started and "sql_slave_skip_counter" in read_set_since_start(server):
            self._polls_to_check = _POLLS_AFTER_START
        if not self._polls_to_check:
            return ""
        self._polls_to_check -= 1
        return _first_unlogged(server, before, after)


def _read_failures(server: Queries) -> set[_Failure]:
    """Return the last failures of transactions on a MySQL replica."""
    try:
        rows = server.query(_LOGGED_FAILURES)
    except QueryError, Refused:  # the account lacks the optional SELECT
        return set()
    return {_Failure(str(logged), gtid) for logged, message in rows for gtid in _FAILED_GTID.findall(str(message))}


def _first_unlogged(server: Queries, before: _BinlogEnd, after: _BinlogEnd) -> str:
    """Return a GTID that a MariaDB replica has gone past between two polls without logging it, or ''."""
    try:
        events = read_listed_events(server, before.file, _MAX_EVENTS, before.offset)
    except QueryError, Refused:  # the file was purged or reset
        return ""
    logged = [MariadbGtid.parse(event.gtid) for event in events if event.gtid]
    numbers = {(gtid.domain, gtid.sequence) for gtid in logged}
    is_partial = len(events) == _MAX_EVENTS or any(event.type == "Rotate" for event in events)
    reached = MariadbState.by_sequence(logged) if is_partial else after.gtids
    for domain, last in reached.position().items():
        previous = before.gtids.newest(domain) or last
        for sequence in range(previous.sequence + 1, last.sequence + 1):
            if (domain, sequence) not in numbers:
                return str(last._replace(sequence=sequence))
    return ""
