"""Pure functions that compare a server's GTIDs with the cluster's: which are errant, and which remain without those."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import Self

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet, format_uuid, parse_uuid
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.managed.status import ServerStatus
from kingbus_node.source.metadata import unlogged_gtids
from kingbus_node.store.state import LogState

Locate = Callable[[str], tuple[int, int] | None]
"""Returns the file number and the position of a GTID in the cluster's binlogs; None if it is not found."""


@dataclass(frozen=True, slots=True)
class ClusterGtids:
    """The GTIDs of the cluster's log. Servers must be of the same flavor."""

    executed: ExecutedSet
    purged: ExecutedSet
    unlogged: GtidSet

    @classmethod
    def of(cls, state: LogState) -> Self:
        assert state.executed is not None
        assert state.purged is not None
        return cls(state.executed, state.purged, unlogged_gtids(state))

    def errant(self, gtids: ExecutedSet) -> ExecutedSet:
        """Return those of `gtids` that the log lacks; for MariaDB, the last of each domain and server."""
        if isinstance(gtids, GtidSet):
            assert isinstance(self.executed, GtidSet)
            return gtids - self.executed - self.unlogged
        assert isinstance(self.executed, MariadbState)
        return MariadbState(gtid for gtid in sorted(gtids) if not self.executed.has(gtid))

    def shares_history(self, status: ServerStatus) -> bool:
        if isinstance(status.executed, GtidSet):
            return self.errant(status.executed) != status.executed
        return any(map(self._common, (*status.executed, *status.applied)))

    def without_errant(self, status: ServerStatus) -> ServerStatus:
        """Return the server as it was before its errant transactions, which must be its last."""
        if isinstance(status.executed, GtidSet):
            errant = self.errant(status.executed)
            assert isinstance(errant, GtidSet)
            return replace(status, executed=status.executed - errant, committing=GtidSet())
        logged, applied = ([*filter(None, map(self._common, gtids))] for gtids in (status.executed, status.applied))
        position = MariadbState(_in_order([*logged, *applied]).position().values())
        return replace(status, executed=_in_order(logged), applied=position)

    def with_copy(self, status: ServerStatus, position: ExecutedSet) -> ServerStatus:
        """Return the server with a copy of the data at `position`.

        A MariaDB position has only the last GTID of each domain. The binlog state must also name the earlier sources,
        or a server that was one of them would seem to have lost its own transactions.
        """
        if isinstance(position, GtidSet):
            return replace(status, executed=position, committing=GtidSet())
        assert isinstance(self.executed, MariadbState)
        earlier = (g for g in self.executed if (last := position.newest(g.domain)) and g.sequence <= last.sequence)
        return replace(status, executed=_in_order([*earlier, *position]), applied=position)

    def last_own(self, status: ServerStatus) -> str:
        """Return the last GTID that a server wrote and the log has; '' if there is none."""
        if isinstance(status.executed, GtidSet):
            assert isinstance(self.executed, GtidSet)
            own = (status.executed & self.executed).only(parse_uuid(status.identity.removeprefix("uuid:")))
            return next(_ends(own, last=True), "")
        assert isinstance(self.executed, MariadbState)
        errant = [gtid for gtid in status.executed if not self.executed.has(gtid)]
        # With several domains or writers, errant transactions could also precede that GTID.
        is_own = len(errant) == 1 and errant[0].server == int(status.server_id)
        return str(self._common(errant[0]) or "") if is_own else ""

    def may_have_skipped(self, status: ServerStatus, lost: str, locate: Locate) -> bool:
        """Return whether a server may have transactions that follow `lost`: ones with its server_id that it lacks."""
        kept = self.without_errant(status).executed
        if isinstance(kept, GtidSet):
            assert isinstance(self.purged, GtidSet)
            has = [locate(gtid) for gtid in _ends(kept - self.purged - self.unlogged, last=True)]
            lacks = [locate(gtid) for gtid in _ends(GtidSet.parse(lost), last=False)]
            return not all(first is not None and at is not None and at < first for first in lacks for at in has)
        for gtid in MariadbState.parse(lost):
            newest, applied = kept.newest(gtid.domain), status.applied.newest(gtid.domain)
            # A replica moves gtid_slave_pos past the events that it skips.
            if newest is None or newest.server != gtid.server or (applied and applied.sequence > newest.sequence):
                return True
        return False

    def _common(self, gtid: MariadbGtid) -> MariadbGtid | None:
        """Return the log's last GTID of the same domain and server, up to `gtid`."""
        assert isinstance(self.executed, MariadbState)
        last = self.executed.last_sequence(gtid.domain, gtid.server)
        return None if last is None else gtid._replace(sequence=min(last, gtid.sequence))


def has_only_own_gtids(status: ServerStatus) -> bool:
    """Return whether a server has written all of its transactions itself."""
    if isinstance(status.executed, GtidSet):
        return status.executed == status.executed.only(parse_uuid(status.identity.removeprefix("uuid:")))
    return all(str(gtid.server) == status.server_id for gtid in (*status.executed, *status.applied))


def includes(executed: ExecutedSet, gtids: ExecutedSet) -> bool:
    if isinstance(executed, GtidSet):
        assert isinstance(gtids, GtidSet)
        return not gtids - executed
    assert isinstance(gtids, MariadbState)
    return all(map(executed.has, gtids))


def is_same(one: ExecutedSet, other: ExecutedSet) -> bool:
    """Compare GTIDs without regard to their order, which a restart of MariaDB may change."""
    return sorted(one.to_json().split(",")) == sorted(other.to_json().split(","))


def _in_order(gtids: Iterable[MariadbGtid]) -> MariadbState:
    return MariadbState(sorted(gtids, key=lambda gtid: gtid.sequence))


def _ends(gtids: GtidSet, *, last: bool) -> Iterator[str]:
    """Yield the first or the last GTID of each server_uuid and tag."""
    for (uuid, tag), intervals in gtids.sources():
        spans = list(intervals)
        yield ":".join(filter(None, (format_uuid(uuid), tag, str(spans[-1][1] - 1 if last else spans[0][0]))))
