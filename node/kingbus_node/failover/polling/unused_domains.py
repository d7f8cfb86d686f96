"""Tells which of the log's MariaDB replication domains a server need not have.

A server lacks a domain after its deletion (DELETE_DOMAIN_ID), but also until it has applied the domain's first
transaction. Its GTIDs look the same in both cases. The source's current binlog file, which the log has, tells which.
"""

from dataclasses import dataclass

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.source.gtid_gaps import gtid_list
from kingbus_node.store.log import Log
from kingbus_node.store.state import LogState


@dataclass(frozen=True, slots=True)
class UnusedDomains:
    # Those without a transaction in the file. The source may have deleted them, and the log may not show it yet.
    idle: frozenset[int] = frozenset()
    # The idle ones that the file's GTID_LIST lacks. This source or an earlier one has deleted them.
    deleted: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class _FileHead:
    index: int
    before: MariadbState  # the log's GTIDs before the file
    listed: MariadbState | None  # its GTID_LIST, if that has arrived


class DomainFinder:
    """Finds unused domains, and remembers the head of the last file that it has read."""

    def __init__(self, log: Log) -> None:
        self._log = log
        self._head: _FileHead | None = None

    def find(self, server: ServerGtids, state: LogState) -> UnusedDomains:
        """Return the unused domains among those that the server does not know. Raises StoreError."""
        log_gtids = state.executed
        if not (isinstance(log_gtids, MariadbState) and isinstance(server.executed, MariadbState)):
            return UnusedDomains()
        domains = log_gtids.position().keys()
        unknown = domains - server.highest().position().keys()
        if not unknown or unknown == domains or state.file is None:  # nothing excuses a server that knows no domain
            return UnusedDomains()
        head = self._read_head(state.file.start_index, state.index)
        idle = frozenset(domain for domain in unknown if head.before.newest(domain) == log_gtids.newest(domain))
        if head.listed is None:
            return UnusedDomains(idle)
        return UnusedDomains(idle, idle.difference(head.listed.position()))

    def _read_head(self, first: int, last: int) -> _FileHead:
        head = self._head
        if head is None or head.index != first or head.listed is None:
            before = MariadbState.expect(self._log.state_at(first - 1).executed)
            listed = gtid_list(map(self._log.read, range(first, last + 1)))
            head = _FileHead(first, before, listed)
            self._head = head
        return head
