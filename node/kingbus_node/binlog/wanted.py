"""The GTIDs that a user has named, which are ticked off as their transactions are found in a binlog."""

from abc import ABC, abstractmethod

from kingbus_node.binlog.event import Gtid, MariadbGtidEvent
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbRange, MariadbState


class WantedGtids(ABC):
    """The transactions that are still to be found. Methods raise BinlogError for GTIDs of the other flavor."""

    @abstractmethod
    def __str__(self) -> str:
        """Return their GTIDs; '' once all were found."""

    @abstractmethod
    def first(self) -> str:
        """Return the lowest GTID of one server. Call this only while some are left."""

    @abstractmethod
    def are_outside(self, executed: str, purged: str) -> bool:
        """Return whether a cluster with these GTIDs is sure to lack some of them."""

    @abstractmethod
    def may_be_in(self, listed: str) -> bool:
        """Return whether a file with these GTIDs in ``binlogs list`` may have one of them."""

    @abstractmethod
    def take(self, event: bytes, has_checksum: bool) -> bool:
        """Return whether a GTID event begins one of them, and count that one as found."""


class WantedSet(WantedGtids):
    def __init__(self, text: str) -> None:
        self._gtids = GtidSet.parse(text)
        self._found = GtidSet()

    def __str__(self) -> str:
        return str(self._gtids - self._found)

    def first(self) -> str:
        return next(self._gtids.first_beyond(self._found))[1]

    def are_outside(self, executed: str, purged: str) -> bool:
        return not self._gtids <= GtidSet.parse(executed) - GtidSet.parse(purged)

    def may_be_in(self, listed: str) -> bool:
        return (self._gtids - self._found).overlaps(GtidSet.parse(listed))

    def take(self, event: bytes, has_checksum: bool) -> bool:
        gtid = Gtid.parse(event, has_checksum)
        is_wanted = bool(gtid.number) and self._gtids.has(gtid.uuid, gtid.number, gtid.tag)
        if is_wanted:
            self._found.add(gtid.uuid, gtid.number, gtid.tag)
        return is_wanted


class WantedRanges(WantedGtids):
    """MariaDB's ranges. Other servers' transactions may have numbers within one, so only its last must exist."""

    def __init__(self, text: str) -> None:
        self._ranges = _parse_ranges(text)

    def __str__(self) -> str:
        return ",".join(map(str, self._ranges))

    def first(self) -> str:
        return str(MariadbGtid(*self._ranges[0][:3]))

    def are_outside(self, executed: str, purged: str) -> bool:
        known = MariadbState.parse(executed)
        gone = MariadbState.parse(purged)
        return any(
            known.newest(domain) is None or gone.reaches(MariadbGtid(domain, server, first))
            for domain, server, first, _ in self._ranges
        )

    def may_be_in(self, listed: str) -> bool:
        ranges = _parse_ranges(listed) if listed else []
        return any(own[:2] == other[:2] and own.first <= other.last for own in self._ranges for other in ranges)

    def take(self, event: bytes, has_checksum: bool) -> bool:
        domain, server, sequence = MariadbGtidEvent.parse(event, has_checksum).gtid
        within = [each for each in self._ranges if each[:2] == (domain, server) and each.first <= sequence <= each.last]
        self._ranges = [each for each in self._ranges if each not in within or each.last != sequence]
        return bool(within)


def _parse_ranges(text: str) -> list[MariadbRange]:
    return [MariadbRange.parse(item) for item in text.split(",")]
