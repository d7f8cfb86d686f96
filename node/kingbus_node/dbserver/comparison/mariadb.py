"""The comparison of MariaDB's binlog states and positions."""

from collections.abc import Collection, Iterable
from dataclasses import replace

from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.dbserver.comparison.base import Comparison, LogGtids
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity


class MariadbComparison(Comparison):
    def __init__(self, server: ServerGtids, log: LogGtids) -> None:
        self._server = server
        self._logged = MariadbState.expect(server.executed)
        self._applied = server.applied
        self._log = MariadbState.expect(log.executed)

    def errant(self) -> MariadbState:
        return self._logged.beyond(self._log)

    def describe_errant(self) -> str:
        runs = []
        for gtid in self.errant():
            last = self._log.last_sequence(gtid.domain, gtid.server)
            first = gtid if last is None else gtid._replace(sequence=last + 1)
            runs.append(str(gtid) if first == gtid else f"{first} to {gtid}")
        return ",".join(runs)

    def without_errant(self) -> ServerGtids:
        logged = self._common(self._logged)
        applied = self._common(self._applied)
        position = MariadbState.by_sequence([*logged, *applied]).position()
        return replace(self._server, executed=MariadbState.by_sequence(logged), applied=MariadbState(position.values()))

    def missing(self, *, deleted_domains: Collection[int] = ()) -> MariadbState:
        position = self._log.position()
        behind = [last for last in position.values() if not self._logged.has(last) and not self._has_applied(last)]
        unknown = {domain for domain in position if not (self._logged.newest(domain) or self._applied.newest(domain))}
        excused: set[int] = set()
        if len(behind) < len(position):
            excused = unknown.intersection(deleted_domains)
        return MariadbState(gtid for gtid in behind if gtid.domain not in excused)

    def unapplied(self, *, deleted_domains: Collection[int] = ()) -> MariadbState:
        return self.missing(deleted_domains=deleted_domains)

    def lost_own_writes(self, identity: ServerIdentity) -> MariadbState:
        # gtid_slave_pos proves nothing here: a replica moves it past the events that it skips as its own.
        return self._log.written_by(identity.name).beyond(self._logged)

    def purged(self) -> MariadbState:
        return MariadbState(
            last
            for last in self.purged_position().position().values()
            if not self._log.has(last) and not self._log.reaches(last)
        )

    def describe_purged(self) -> str:
        """Name the ends of each range: "domain 0: after 0-1-10, up to 0-1-25"."""
        parts = []
        for last in self.purged():
            newest = self._log.newest(last.domain)
            after = "" if newest is None else f"after {newest}, "
            parts.append(f"domain {last.domain}: {after}up to {last}")
        return "; ".join(parts)

    def purged_position(self) -> MariadbState:
        """Return the position up to which the server has no binlogs; it would silently skip those transactions.

        For the log's domains this includes transactions that it applied without logging, and those removed by RESET
        MASTER, after which the first file has an empty GTID_LIST although the sequence numbers continue.
        """
        purged = MariadbState.expect(self._server.purged).copy()
        first = self._server.first
        if first and first.sequence > 1 and self._log.newest(first.domain) and not purged.newest(first.domain):
            purged.update(first.domain, first.server, first.sequence - 1)
        for gtid in self._applied.position().values():
            if self._log.newest(gtid.domain) and not purged.reaches(gtid) and not self._logged.has(gtid):
                purged.update(*gtid)
        return purged

    def has_reached(self, *, may_have_deleted_domains: bool = False) -> bool:
        # A position lacks a domain before its first use, and after its deletion. Only another domain can tell which.
        is_excused = may_have_deleted_domains and bool(self.errant())
        return all(
            is_excused if (own := self._logged.newest(domain)) is None else own == last or not self._log.has(own)
            for domain, last in self._log.position().items()
        )

    def has_diverged(self) -> bool:
        errant = self.errant()
        if any(map(self._log.reaches, errant)):
            return True
        return bool(errant) and not self.has_reached(may_have_deleted_domains=True)

    def shares_history(self) -> bool:
        return bool(self._common([*self._logged, *self._applied]))

    def has_foreign_position(self) -> bool:
        return bool(self._applied) and not any(map(self._log.has, self._applied))

    def position_in_log(self) -> str:
        newest = [*self._applied.position().values(), *self._logged.position().values()]
        return str(MariadbState.by_sequence(filter(self._log.has, newest)))

    def _has_applied(self, last: MariadbGtid) -> bool:
        """Return whether the server has applied the log's `last` GTID of a domain, even if it did not log it."""
        applied = self._applied.newest(last.domain)
        if applied is None:
            return self._numbers_after(last)
        if applied.sequence < last.sequence:
            return False
        if self._logged.has(applied) and self._logged.last_sequence(last.domain, last.server) is not None:
            return self._logged.has(last)  # it logs what it applies, so a higher number hides nothing
        # Without gtid_strict_mode, an earlier transaction of the log can have a number that is as high.
        return applied == last or not self._log.has(applied)

    def _numbers_after(self, last: MariadbGtid) -> bool:
        """Return whether the server's binlogs begin with another server's GTID that is numbered after `last`.

        mariadb-operator clears gtid_slave_pos when it promotes a replica, which has logged nothing. Only the numbering,
        which goes on, then shows what it has applied. `purged_position` has any transactions in between.
        """
        first = self._server.first
        purged = self._server.purged
        if first is None or purged is None or MariadbState.expect(purged).newest(last.domain) is not None:
            return False
        return first.domain == last.domain and first.server != last.server and first.sequence > last.sequence

    def _common(self, gtids: Iterable[MariadbGtid]) -> list[MariadbGtid]:
        """Cut each of `gtids` back to the log's last one of the same domain and server; omit it if there is none."""
        return [
            gtid._replace(sequence=min(last, gtid.sequence))
            for gtid in gtids
            if (last := self._log.last_sequence(gtid.domain, gtid.server)) is not None
        ]
