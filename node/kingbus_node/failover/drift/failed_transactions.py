"""Finds out whether a transaction at which a replica's applier stopped was applied later, or may have been skipped.

The replica's GTIDs are the same in both cases, but its binlog is not. If the applier has tried again with success, that
transaction is the next one there. A skipped transaction is missing on MariaDB. On MySQL it is an empty one, which has
the replica's own server_id.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.position import FilePosition
from kingbus_node.cluster.filtered_replicas import Doubt, find_doubt, with_doubt, without_doubt
from kingbus_node.cluster.leader_term import LeaderTerm
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.errors import ServerError
from kingbus_node.dbserver.facts.binlog_files import ListedEvent, read_binlog_end, read_listed_events
from kingbus_node.dbserver.facts.worker_errors import ER_EARLIER_WORKER_FAILED
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.topology import Topology
from kingbus_node.store.metadata import Changes, Metadata
from kingbus_node.util.addresses import Address

logger = logging.getLogger(__name__)

_NEXT_EVENTS: Final = 2  # MariaDB may write a checkpoint before the GTID


class Outcome(Enum):
    OPEN = auto()  # the replica has not gone past the transaction
    APPLIED = auto()
    MAY_BE_SKIPPED = auto()


@dataclass(frozen=True, slots=True)
class FailedTransaction:
    """The state of a replica when its applier had stopped with an error."""

    status: PolledServer
    binlog_end: FilePosition

    def outcome(self, status: PolledServer, log_gtids: ExecutedSet, connect: Callable[[], ManagedServer]) -> Outcome:
        """Return what has become of the transaction. `status` is a later poll. Raises ServerError."""
        if not self._has_advanced(status, log_gtids):
            # An applier also stops for a corrupt relay log, or for a transaction that the server already has.
            has_everything = status.gtids.executed.covers(log_gtids)
            return Outcome.APPLIED if has_everything and not status.has_applier_error else Outcome.OPEN
        with connect() as server:
            events = read_listed_events(server.queries, self.binlog_end.file, _NEXT_EVENTS, self.binlog_end.offset)
        first = next((event for event in events if event.gtid), None)
        if first is not None and self._is_applied_by(first, log_gtids):
            return Outcome.APPLIED
        return Outcome.MAY_BE_SKIPPED

    def _has_advanced(self, status: PolledServer, log_gtids: ExecutedSet) -> bool:
        """Return whether the replica has logged more of the log's transactions. Errant ones do not count."""
        before = compare(self.status.gtids, log_gtids).without_errant()
        after = compare(status.gtids, log_gtids).without_errant()
        return not before.executed.covers(after.executed)

    def _is_applied_by(self, event: ListedEvent, log_gtids: ExecutedSet) -> bool:
        """Return whether a GTID event is the one that the applier writes for the failed transaction."""
        if event.server_id == self.status.identity.server_id:
            return False
        before = self.status.gtids.executed
        if not isinstance(before, MariadbState):
            upstream = self.status.upstream
            if upstream is None or upstream.applier_error == ER_EARLIER_WORKER_FAILED:  # it names a later transaction
                return False
            # Only MySQL's message names the transaction. It may have been skipped before `binlog_end` was read.
            return f"'{event.gtid}'" in upstream.error
        gtid = MariadbGtid.parse(event.gtid)
        last = before.newest(gtid.domain)
        lagging_domains = {missing.domain for missing in MariadbState.expect(log_gtids).beyond(before)}
        return last is not None and gtid.sequence == last.sequence + 1 and lagging_domains == {gtid.domain}


class FailureWatch:
    """Follows each replica's failed transaction to its outcome. If the leader changes meanwhile, the doubt stays."""

    def __init__(self, topology: Topology) -> None:
        self._topology = topology
        self._failed: dict[str, FailedTransaction] = {}  # by the server's identity

    def reset(self) -> None:
        """Forget all transactions, because other leaders may have seen further errors."""
        self._failed = {}

    def follow(self, leader_term: LeaderTerm, seen: Observation) -> None:
        """Take the next step for each replica. Call it before the signs in `seen` are recorded as doubts."""
        for endpoint, poll in seen.polls.items():
            if (status := poll.current) is None or status.dialect.flavor is not seen.state.flavor:
                continue
            identity = status.identity.key
            try:
                if status.upstream is None or status.unfinished or status.is_held:  # a rewind or rebuild takes over
                    self._failed.pop(identity, None)
                elif identity in self._failed:
                    self._settle(leader_term, seen, endpoint, status)
                elif status.has_applier_error and find_doubt(seen.metadata, identity) is None:
                    self._note_failure(endpoint, status)
            except ServerError as error:
                logger.info("cannot read the binlog of %s, where a transaction has failed: %s", endpoint, error)
                self._failed.pop(identity, None)

    def _note_failure(self, endpoint: Address, status: PolledServer) -> None:
        with self._topology.connect(endpoint) as server:
            self._failed[status.identity.key] = FailedTransaction(status, read_binlog_end(server.queries))

    def _settle(self, leader_term: LeaderTerm, seen: Observation, endpoint: Address, status: PolledServer) -> None:
        identity = status.identity.key
        assert seen.state.executed is not None  # the log has a flavor
        failed = self._failed[identity]
        outcome = failed.outcome(status, seen.state.executed, partial(self._topology.connect, endpoint))
        if outcome is Outcome.OPEN:
            if status.has_applier_error:  # a worker with an earlier transaction may have failed since the first poll
                self._failed[identity] = replace(failed, status=replace(failed.status, upstream=status.upstream))
            return
        del self._failed[identity]
        if outcome is Outcome.MAY_BE_SKIPPED:
            if seen.errant_gtids(status):  # any other server has had the doubt since its error
                self._topology.record(leader_term, lambda old: with_doubt(old, identity, Doubt.FAILED_TRANSACTION))
        elif status.has_applier_error:
            self._note_failure(endpoint, status)
        else:
            logger.info("%s has applied the transaction that had failed there", endpoint)
            self._topology.record(leader_term, lambda old: _without_failure(old, identity))


def _without_failure(old: Metadata, identity: str) -> Changes:
    return without_doubt(old, identity) if find_doubt(old, identity) is Doubt.FAILED_TRANSACTION else {}
