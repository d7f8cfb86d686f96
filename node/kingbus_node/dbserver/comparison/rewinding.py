"""The further questions about a server that is to get the log's history back, by a rewind or from a copy."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet, format_uuid
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver.comparison.base import Comparison, LogGtids
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.store.state import LogState

Locate = Callable[[str], tuple[int, int] | None]
"""Returns the file number and the position of a GTID in the cluster's binlogs; None if it is not found."""


def is_same(one: ExecutedSet, other: ExecutedSet) -> bool:
    """Compare GTIDs without regard to their order, which a restart of MariaDB may change."""
    return one.covers(other) and other.covers(one)


class LogHistory(ABC):
    """The log's transactions. Methods raise BinlogError for a server of the other flavor."""

    def __init__(self, log: LogGtids) -> None:
        self._log = log

    @staticmethod
    def of(state: LogState) -> LogHistory:
        if state.flavor is Flavor.MARIADB:
            return MariadbHistory(LogGtids.of(state))
        return MysqlHistory(LogGtids.of(state), GtidSet.expect(state.purged))

    def compare(self, server: ServerGtids | ExecutedSet) -> Comparison:
        return compare(server, self._log)

    def errant(self, gtids: ExecutedSet) -> ExecutedSet:
        return self.compare(gtids).errant()

    @abstractmethod
    def with_copy(self, position: ExecutedSet) -> ServerGtids:
        """Return the GTIDs that a server is to have with a copy of the data at `position`."""

    @abstractmethod
    def last_own(self, server: ServerGtids, identity: ServerIdentity) -> str:
        """Return the last GTID that a server wrote and the log has; '' if there is none."""

    @abstractmethod
    def may_have_skipped(self, server: ServerGtids, lost: ExecutedSet, locate: Locate) -> bool:
        """Return whether a server may have transactions that follow `lost`: ones with its server_id that it lacks."""


class MysqlHistory(LogHistory):
    def __init__(self, log: LogGtids, purged: GtidSet) -> None:
        super().__init__(log)
        self._purged = purged

    def with_copy(self, position: ExecutedSet) -> ServerGtids:
        return ServerGtids(position)

    def last_own(self, server: ServerGtids, identity: ServerIdentity) -> str:
        common = GtidSet.expect(server.executed) & GtidSet.expect(self._log.executed)
        return next(_ends(common.written_by(identity.name), last=True), "")

    def may_have_skipped(self, server: ServerGtids, lost: ExecutedSet, locate: Locate) -> bool:
        kept = GtidSet.expect(self.compare(server).without_errant().executed)
        has = [locate(gtid) for gtid in _ends(kept - self._purged - self._log.unlogged, last=True)]
        lacks = [locate(gtid) for gtid in _ends(GtidSet.expect(lost), last=False)]
        return not all(first is not None and at is not None and at < first for first in lacks for at in has)


class MariadbHistory(LogHistory):
    def with_copy(self, position: ExecutedSet) -> ServerGtids:
        # A position has only the last GTID of each domain. The binlog state must also name the earlier sources, or a
        # server that was one of them would seem to have lost its own transactions.
        applied = MariadbState.expect(position)
        earlier = filter(applied.reaches, MariadbState.expect(self._log.executed))
        return ServerGtids(MariadbState.by_sequence([*earlier, *applied]), applied=applied)

    def last_own(self, server: ServerGtids, identity: ServerIdentity) -> str:
        errant = MariadbState.expect(self.errant(server.executed))
        # With several domains or writers, errant transactions could also precede that GTID.
        if [gtid.server for gtid in errant] != [identity.server_id]:
            return ""
        return str(self.compare(errant).without_errant().executed)

    def may_have_skipped(self, server: ServerGtids, lost: ExecutedSet, locate: Locate) -> bool:  # noqa: ARG002
        kept = MariadbState.expect(self.compare(server).without_errant().executed)
        for gtid in MariadbState.expect(lost):
            newest = kept.newest(gtid.domain)
            applied = server.applied.newest(gtid.domain)
            # A replica moves gtid_slave_pos past the events that it skips.
            if newest is None or newest.server != gtid.server or (applied and applied.sequence > newest.sequence):
                return True
        return False


def _ends(gtids: GtidSet, *, last: bool) -> Iterator[str]:
    """Yield the first or the last GTID of each server_uuid and tag."""
    for (uuid, tag), intervals in gtids.sources():
        spans = list(intervals)
        yield ":".join(filter(None, (format_uuid(uuid), tag, str(spans[-1][1] - 1 if last else spans[0][0]))))
