"""Purges the managed servers' own binlogs, as ``source.failover.purge_binlogs`` asks and `purge_decisions` allows.

It has its own thread and connections, so a slow purge delays no poll and no promotion. Each statement deletes a single
file, because a server cannot begin a new file meanwhile, and the commit that fills the current one waits for that.
"""

import contextlib
import logging
from collections.abc import Mapping
from itertools import pairwise
from typing import Final, NamedTuple

from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import QueryError, Refused, ServerError
from kingbus_node.dbserver.facts.binlog_files import read_binlog_files, read_gtids_before
from kingbus_node.dbserver.facts.grants import read_grants
from kingbus_node.dbserver.facts.sessions import read_sessions
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.failover.purge_decisions import may_list_files, surplus_files, why_held
from kingbus_node.failover.rounds import repeating
from kingbus_node.failover.topology import Topology
from kingbus_node.util.addresses import Address
from kingbus_node.util.units import format_size

logger = logging.getLogger(__name__)

_INTERVAL: Final = 3.0
_FILES_PER_ROUND: Final = 10
_REPORTED_FILES: Final = 2
"""The surplus files from which status reports a hold. One is normal for a while, as during a backup."""
_PURGE: Final = "PURGE BINARY LOGS"
_IN_USE: Final = "the server still uses its oldest file, as for a reader of its binlog or a prepared XA transaction"
_STILL_RUNNING: Final = "an earlier purge has not finished. Check its disk"


class _Backlog(NamedTuple):
    """A server's surplus files after a round."""

    oldest: str
    files: int
    size: int | None  # of all its files; None if they cannot be listed
    description: str

    def has_grown(self, earlier: _Backlog) -> bool:
        return self.size is None or earlier.size is None or self.size > earlier.size


class BinlogPurger:
    """`obstacles` has, by server, why files pile up there. Any thread may read it."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._first_backlogs: dict[Address, _Backlog] = {}  # since each server's last purge
        self.obstacles: Mapping[str, str] = {}

    def running(self, leader_term: LeaderTerm) -> contextlib.AbstractContextManager[None]:
        """Purge for the duration of the block."""
        self._first_backlogs = {}
        self.obstacles = {}
        return repeating("binlog-purge", _INTERVAL, lambda: self._run_round(leader_term))

    def _run_round(self, leader_term: LeaderTerm) -> None:
        keep = self._topology.config.source.failover.purge_binlogs
        if keep is None or not self._topology.is_managed:
            self.obstacles = {}
            return
        seen = self._topology.observe()
        backlogs = {}
        for endpoint in seen.polls:
            leader_term.check()
            if not may_list_files(seen, endpoint):
                continue  # status reports that, and its files do not grow
            try:
                with self._topology.connect(endpoint) as server:
                    if backlog := self._purge(leader_term, endpoint, server, keep):
                        backlogs[endpoint] = backlog
            except ServerError as error:
                logger.warning("cannot purge the binlogs of %s: %s", endpoint, error)
        self._report(backlogs)

    def _report(self, backlogs: Mapping[Address, _Backlog]) -> None:
        """Report the servers whose oldest file has stayed since an earlier round, while their binlogs have grown."""
        unchanged = {
            endpoint: first
            for endpoint, first in self._first_backlogs.items()
            if endpoint in backlogs and backlogs[endpoint].oldest == first.oldest
        }
        self.obstacles = {
            str(endpoint): backlogs[endpoint].description
            for endpoint, first in unchanged.items()
            if backlogs[endpoint].files >= _REPORTED_FILES and backlogs[endpoint].has_grown(first)
        }
        self._first_backlogs = {**backlogs, **unchanged}

    def _purge(self, leader_term: LeaderTerm, endpoint: Address, server: ManagedServer, keep: int) -> _Backlog | None:
        """Purge some surplus files, and return what holds back the others, or None. Raises ServerError."""
        # A statement goes on after its timeout. SHOW BINARY LOGS would wait for it, and block commits meanwhile.
        if any(session.statement.startswith(_PURGE) for session in read_sessions(server.queries)):
            return _Backlog("", _REPORTED_FILES, None, _STILL_RUNNING)
        files = read_binlog_files(server.queries)
        surplus = surplus_files(files, keep)
        if not surplus:
            return None
        # Over this connection, so that the decision is about the very server that gets the statement.
        seen, _ = self._topology.observe_again(leader_term, endpoint, server)
        for done, (oldest, following) in enumerate(pairwise(files[: min(len(surplus), _FILES_PER_ROUND) + 1])):
            leader_term.check()
            hold = why_held(seen, endpoint, read_gtids_before(server.queries, following.file))
            if why := hold or _purge_to(server, following.file):
                total = sum(size for _, size in files[done:])
                description = f"it has {format_size(total)} of them, and {why}"
                return _Backlog(oldest.file, len(surplus) - done, total, description)
            logger.info("purged %s on %s", oldest.file, endpoint)
        return None


def _purge_to(server: ManagedServer, file: str) -> str:
    """Purge the files before `file`. Return why the server has not done so, or ''. Raises Disconnected."""
    try:
        server.execute(None, f"{_PURGE} TO {quote(file)}")
    except (QueryError, Refused) as error:
        grants = read_grants(server.queries)
        if missing := grants.missing([server.dialect.purge_privilege]):
            return f"the admin account lacks a privilege. Run on the source: {grants.statement(missing)}"
        return f"it refuses the purge: {error}"
    return "" if read_binlog_files(server.queries)[0].file == file else _IN_USE
