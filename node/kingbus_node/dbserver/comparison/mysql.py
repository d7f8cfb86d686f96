"""The comparison of MySQL's GTID sets."""
# ruff: noqa: ARG002 - the options for domains mean nothing here

from collections.abc import Collection
from dataclasses import replace

from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.comparison.base import Comparison, LogGtids
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity


class MysqlComparison(Comparison):
    def __init__(self, server: ServerGtids, log: LogGtids) -> None:
        self._server = server
        self._executed = GtidSet.expect(server.executed)
        self._log = GtidSet.expect(log.executed)
        self._unlogged = log.unlogged

    def errant(self) -> GtidSet:
        return self._beyond_log(self._executed | self._server.committing)

    def describe_errant(self) -> str:
        return str(self.errant())

    def without_errant(self) -> ServerGtids:
        return replace(self._server, executed=self._executed - self.errant(), committing=GtidSet())

    def missing(self, *, deleted_domains: Collection[int] = ()) -> GtidSet:
        return self.unapplied() - self._server.committing

    def unapplied(self, *, deleted_domains: Collection[int] = ()) -> GtidSet:
        return self._log - self._executed

    def lost_own_writes(self, identity: ServerIdentity) -> GtidSet:
        return self.missing().written_by(identity.name)

    def purged(self) -> GtidSet:
        return self._beyond_log(GtidSet.expect(self._server.purged))

    def describe_purged(self) -> str:
        return str(self.purged())

    def has_reached(self, *, may_have_deleted_domains: bool = False) -> bool:
        return self._executed >= self._log

    def has_diverged(self) -> bool:
        return bool(self.errant()) and not self.has_reached()

    def shares_history(self) -> bool:
        return self._executed.overlaps(self._log | self._unlogged)

    def has_foreign_position(self) -> bool:
        return False

    def position_in_log(self) -> str:
        return ""

    def _beyond_log(self, gtids: GtidSet) -> GtidSet:
        return gtids - self._log - self._unlogged
