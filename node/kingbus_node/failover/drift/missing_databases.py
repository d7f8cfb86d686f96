"""Finds the replicas that have the source's GTIDs, but lack whole databases.

GTIDs do not describe the data from before they were turned on. A server that began empty can therefore apply the whole
log without an error, and still lack that data.

Two servers cannot be read at the same instant, and a replica may lag behind a CREATE DATABASE, or be polled before the
source after a DROP DATABASE. So a database counts as missing only after these steps, during all of which the source's
list must stay the same:

1. The replica has applied the GTIDs that the source had when its list was first seen.
2. A later list of the replica lacks the database.
3. The source is polled again after that.

A database that only the source has may be a DBA's scratch area, or on MariaDB a mere directory. That must not cost the
cluster all of its candidates, so it counts only against a replica that has none of the source's databases.
"""

from dataclasses import dataclass
from typing import Final

from kingbus_node.dbserver.managed.status import PolledServer
from kingbus_node.failover.observation import Observation
from kingbus_node.failover.polling.monitor import unapplied_gtids
from kingbus_node.util.addresses import Address

_CONFIRMATION: Final = 2.0  # seconds between steps 2 and 3. A poll does not read its list and its counter at once


@dataclass(slots=True)
class _Suspicion:
    names: frozenset[str]
    uptime: int  # the replica's at step 1. Brief polls repeat both its uptime and its list
    listed_at: float | None = None  # when step 2 was seen, in the clock of `LastPoll.at`


class MissingDatabases:
    """Follows the servers' lists from one observation to the next. One thread calls `find` in a loop."""

    def __init__(self) -> None:
        self._source: PolledServer | None = None  # its first poll with its present list
        self._suspicions: dict[Address, _Suspicion] = {}

    def find(self, seen: Observation) -> dict[Address, list[str]]:
        """Return the replicas that are proven to lack databases, each with their names. Marked ones are left out."""
        source = seen.status(seen.source)
        if source is None or seen.why_not_source():
            return {}
        if self._source is None or not _has_same_list(self._source, source):
            self._source = source
            self._suspicions = {}
        lacking = {at: names for at, names in _compare_lists(seen, self._source).items() if not _is_marked(seen, at)}
        self._suspicions = {at: one for at, one in self._suspicions.items() if one.names == lacking.get(at)}
        return {at: sorted(names) for at, names in lacking.items() if self._confirm(seen, at, names)}

    def _confirm(self, seen: Observation, endpoint: Address, names: frozenset[str]) -> bool:
        """Note how far a replica's suspicion has come, and return whether it has passed step 3."""
        poll = seen.poll(endpoint)
        assert poll.status is not None
        suspicion = self._suspicions.setdefault(endpoint, _Suspicion(names, poll.status.uptime))
        if poll.status.uptime == suspicion.uptime:
            return False
        if suspicion.listed_at is None:
            suspicion.listed_at = poll.at + poll.age
        return seen.poll(seen.source).at >= suspicion.listed_at + _CONFIRMATION


def _is_marked(seen: Observation, endpoint: Address) -> bool:
    status = seen.status(endpoint)
    return status is not None and bool(seen.why_doubted(endpoint, status) or seen.why_filtered(endpoint, status))


def _has_same_list(earlier: PolledServer, later: PolledServer) -> bool:
    return (earlier.identity, earlier.boot, earlier.databases) == (later.identity, later.boot, later.databases)


def _compare_lists(seen: Observation, source: PolledServer) -> dict[Address, frozenset[str]]:
    """Return the databases that seem to be missing on each replica that has applied the GTIDs of `source`."""
    if source.databases is None:
        return {}
    lists: dict[Address, frozenset[str]] = {}
    for endpoint in seen.polls:
        status = seen.status(endpoint)
        if endpoint == seen.source or status is None or status.databases is None or status.unfinished:
            continue
        if status.dialect.flavor is not source.dialect.flavor or not seen.is_this_cluster(status.upstream):
            continue
        if not unapplied_gtids(status, source.gtids.executed):
            lists[endpoint] = status.databases.names & source.databases.names
    replicated = frozenset[str]().union(*lists.values())
    lacking = {endpoint: replicated - names if names else source.databases.names for endpoint, names in lists.items()}
    return {endpoint: names for endpoint, names in lacking.items() if names}
