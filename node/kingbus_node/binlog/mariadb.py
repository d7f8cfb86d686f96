"""MariaDB's GTID positions and binlog state.

A MariaDB GTID is domain-server-sequence, such as 0-11-7. Transactions are totally ordered within a domain, so a
*position* is the last executed GTID of each domain. The *binlog state* also has the last sequence number of each server
in each domain, because the numbers of different servers may interleave. The GTID_LIST at the start of a binlog file
holds this state, with each domain's newest GTID last (sql/rpl_gtid.h, rpl_binlog_state; "GTID_LIST_EVENT" in the
knowledge base).

Text ("Global Transaction ID" in the knowledge base; checked on MariaDB 10.11.19): comma-separated GTIDs, printed in
order of domain.

Binary, little endian: a u32 entry count (28 bits; the top four are flags), then for each entry u32 domain, u32 server
and u64 sequence.
"""

import re
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final, NamedTuple

from kingbus_node.binlog.constants import Buffer, Flavor
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid_base import Gtids

_GTID = re.compile(r"\+?([0-9]{1,20})-([0-9]{1,20})-([0-9]{1,40})\Z")
_U32 = Struct("<I")
_ENTRY = Struct("<IIQ")
_COUNT_MASK = (1 << 28) - 1


class MariadbGtid(NamedTuple):
    domain: int
    server: int
    sequence: int

    def __str__(self) -> str:
        return f"{self.domain}-{self.server}-{self.sequence}"

    @classmethod
    def parse(cls, text: str) -> MariadbGtid:
        """Read `domain-server-sequence`: u32, u32, u64."""
        match = _GTID.match(text.strip())
        if match:
            domain, server, sequence = (int(part) for part in match.groups())
            if domain < 1 << 32 and server < 1 << 32 and sequence < 1 << 64:
                return cls(domain, server, sequence)
        raise BinlogError(f"expected a MariaDB GTID (domain-server-sequence) like 0-1-5, found {text[:64]!r}")


class MariadbRange(NamedTuple):
    """The transactions of one server in a domain whose sequence numbers are `first` to `last`: 0-1-8..10."""

    domain: int
    server: int
    first: int
    last: int

    def __str__(self) -> str:
        return f"{self.domain}-{self.server}-" + (
            f"{self.first}..{self.last}" if self.first < self.last else f"{self.last}"
        )

    @classmethod
    def parse(cls, text: str) -> MariadbRange:
        """Read a range, or a single GTID."""
        start, dots, end = text.partition("..")
        domain, server, first = MariadbGtid.parse(start)
        last = MariadbGtid.parse(f"{domain}-{server}-{end}").sequence if dots else first
        if last < first:
            raise BinlogError(f"expected an ascending range like 0-1-5..9, found {text[:64]!r}")
        return cls(domain, server, first, last)


# A server pads an empty GTID_LIST so that it can be replaced by a dummy event, which needs a body of 6 bytes
# (Gtid_list_log_event::get_data_size in MariaDB's source; captured from 10.11).
_EMPTY_PADDING = 2


class MariadbState(Gtids):
    """MariaDB's executed GTIDs, as in @@gtid_binlog_state: the last sequence number of each server in each domain.

    `str` gives only the position (each domain's newest GTID). `to_json`, `encode` and equality use the whole state.
    """

    __slots__ = ("_domains",)

    flavor: Final = Flavor.MARIADB

    def __init__(self, gtids: Iterable[MariadbGtid] = ()) -> None:
        """`gtids` are in execution order, oldest first."""
        # A domain's servers are ordered by their last transactions, newest last.
        self._domains: dict[int, dict[int, int]] = {}
        for gtid in gtids:
            self.update(*gtid)

    @classmethod
    def parse(cls, text: str) -> MariadbState:
        """Parse comma-separated GTIDs, ordered from oldest to newest within each domain."""
        out = cls()
        if not text.strip():
            return out
        at = 0
        for item in text.split(","):
            try:
                gtid = MariadbGtid.parse(item)
            except BinlogError as error:
                raise BinlogError(str(error), at) from None
            if gtid.server in out._domains.get(gtid.domain, ()):
                raise BinlogError(f"expected one GTID for each domain and server, found a second one: {gtid}", at)
            out.update(*gtid)
            at += len(item) + 1
        return out

    @classmethod
    def by_sequence(cls, gtids: Iterable[MariadbGtid]) -> MariadbState:
        """Return the state in which each domain's newest GTID is the one with the highest sequence number."""
        return cls(sorted(gtids, key=lambda gtid: gtid.sequence))

    def update(self, domain: int, server: int, sequence: int) -> None:
        """Record an executed transaction as the newest of its domain."""
        servers = self._domains.setdefault(domain, {})
        servers.pop(server, None)
        servers[server] = sequence

    def __iter__(self) -> Iterator[MariadbGtid]:
        """Yield all entries by ascending domain, with each domain's newest last."""
        for domain in sorted(self._domains):
            for server, sequence in self._domains[domain].items():
                yield MariadbGtid(domain, server, sequence)

    def position(self) -> dict[int, MariadbGtid]:
        """Return the newest GTID of each domain, by ascending domain."""
        return {gtid.domain: gtid for gtid in self}

    def newest(self, domain: int) -> MariadbGtid | None:
        """Return the newest GTID of a domain, or None."""
        servers = self._domains.get(domain)
        if not servers:
            return None
        server = next(reversed(servers))
        return MariadbGtid(domain, server, servers[server])

    def last_sequence(self, domain: int, server: int) -> int | None:
        """Return the sequence number of a server's newest transaction in a domain, or None."""
        return self._domains.get(domain, {}).get(server)

    def has(self, gtid: MariadbGtid) -> bool:
        """Return whether `gtid` counts as executed: its server has reached that sequence number in its domain."""
        last = self.last_sequence(gtid.domain, gtid.server)
        return last is not None and gtid.sequence <= last

    def reaches(self, gtid: MariadbGtid) -> bool:
        """Return whether the domain of `gtid` has come to its sequence number, whichever server wrote that.

        Unlike `has`, this works on a mere position, but assumes that a domain's numbers increase across servers.
        """
        newest = self.newest(gtid.domain)
        return newest is not None and newest.sequence >= gtid.sequence

    # The operations that `binlog.executed` describes

    def covers(self, other: Gtids | None) -> bool:
        return all(map(self.has, MariadbState.expect(other)))

    def beyond(self, other: Gtids | None) -> MariadbState:
        known = MariadbState.expect(other)
        return MariadbState(gtid for gtid in self if not known.has(gtid))

    def count_beyond(self, other: Gtids | None) -> int:
        starts = {domain: gtid.sequence for domain, gtid in MariadbState.expect(other).position().items()}
        return sum(max(0, last.sequence - starts.get(domain, 0)) for domain, last in self.position().items())

    def union(self, other: Gtids | None) -> MariadbState:
        """A GTID of `other` becomes the newest of its domain only if it has the higher sequence number."""
        older = MariadbState.expect(other)
        merged = older.copy()
        for gtid in self:
            last = merged.last_sequence(gtid.domain, gtid.server)
            if last is None or gtid.sequence >= last:
                merged.update(*gtid)
        for gtid in older.position().values():
            if not merged.reaches(gtid):
                merged.update(*gtid)
        return merged

    def common(self, other: Gtids | None) -> MariadbState:
        return MariadbState(filter(MariadbState.expect(other).has, self))

    def first_beyond(self, other: Gtids | None) -> Iterator[tuple[str, str]]:
        known = MariadbState.expect(other)
        for gtid in self.beyond(known):
            last = known.last_sequence(gtid.domain, gtid.server) or 0
            yield str(gtid.server), str(gtid._replace(sequence=last + 1))

    def written_by(self, server: str) -> MariadbState:
        return MariadbState(gtid for gtid in self if str(gtid.server) == server)

    def writers(self) -> set[str]:
        return {str(gtid.server) for gtid in self}

    def __str__(self) -> str:
        return ",".join(str(gtid) for gtid in self.position().values())

    def __repr__(self) -> str:
        return f"MariadbState.parse({self.to_json()!r})"

    def to_json(self) -> str:
        """Return all entries as text, as in @@gtid_binlog_state, with each domain's newest last."""
        return ",".join(str(gtid) for gtid in self)

    def encode(self) -> bytes:
        """Return the body of a GTID_LIST event, without flags."""
        entries = list(self)
        if len(entries) > _COUNT_MASK:
            raise ValueError(f"a GTID list holds at most {_COUNT_MASK} GTIDs, found {len(entries)}")
        out = bytearray(_U32.pack(len(entries)))
        for gtid in entries:
            out += _ENTRY.pack(*gtid)
        return bytes(out)

    @classmethod
    def decode(cls, data: Buffer) -> MariadbState:
        """Read the body of a GTID_LIST event, all of `data`; the flags are ignored."""
        out = cls()
        out.apply_delta(data)
        return out

    def apply_delta(self, data: Buffer) -> None:
        """Apply the GTIDs of `data`, a result of `encode`, in order."""
        view = memoryview(data)
        if len(view) < 4:
            raise BinlogError(f"expected a GTID list of at least 4 bytes, found {len(view)}", 0)
        entries: int = _U32.unpack_from(view)[0] & _COUNT_MASK
        padding = 0 if entries or len(view) == 4 else _EMPTY_PADDING
        if len(view) != 4 + entries * _ENTRY.size + padding:
            raise BinlogError(f"expected a GTID list of {entries} GTIDs, found {len(view) - 4} bytes of them", 4)
        for domain, server, sequence in _ENTRY.iter_unpack(view[4 : 4 + entries * _ENTRY.size]):
            self.update(domain, server, sequence)

    def copy(self) -> MariadbState:
        out = MariadbState()
        out._domains = {domain: dict(servers) for domain, servers in self._domains.items()}
        return out

    def __bool__(self) -> bool:
        return bool(self._domains)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, MariadbState) and list(self) == list(other)
