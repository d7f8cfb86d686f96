"""The executed transactions of each flavour, as immutable values. `a | b` has the transactions of both."""

import struct
from dataclasses import dataclass
from itertools import groupby
from uuid import UUID


@dataclass(frozen=True)
class MysqlGtids:
    """A set of GTIDs without tags. Each is a UUID's bytes and a number."""

    gtids: frozenset[tuple[bytes, int]] = frozenset()

    @classmethod
    def parse(cls, text):
        gtids = set()
        for item in text.split(","):
            uuid, *ranges = item.split(":")
            for numbers in ranges:
                first, _, last = numbers.partition("-")
                gtids.update((UUID(uuid).bytes, number) for number in range(int(first), int(last or first) + 1))
        return cls(frozenset(gtids))

    @classmethod
    def of_transaction(cls, body, _server_id):
        return cls(frozenset([struct.unpack_from("<x16sQ", body)]))

    @classmethod
    def of_file_head(cls, body):
        gtids = set()
        offset = 8
        for _ in range(int.from_bytes(body[:8], "little")):
            uuid, count = struct.unpack_from("<16sQ", body, offset)
            start, offset = offset + 24, offset + 24 + 16 * count
            for first, end in struct.iter_unpack("<QQ", body[start:offset]):
                gtids.update((uuid, number) for number in range(first, end))
        return cls(frozenset(gtids))

    def __or__(self, other):
        return MysqlGtids(self.gtids | other.gtids)

    def __str__(self):
        return ",".join(
            str(UUID(bytes=uuid)) + "".join(f":{first}-{end - 1}" for first, end in ranges)
            for uuid, ranges in self._ranges().items()
        )

    def encode(self):
        """Return the set's form in COM_BINLOG_DUMP_GTID."""
        by_uuid = self._ranges()
        encoded = struct.pack("<Q", len(by_uuid))
        for uuid, ranges in by_uuid.items():
            encoded += struct.pack("<16sQ", uuid, len(ranges)) + b"".join(struct.pack("<QQ", *one) for one in ranges)
        return encoded

    def _ranges(self):
        """Return each UUID's runs of consecutive numbers, as the first number and the one after the last."""
        by_uuid = {}
        for uuid, number in sorted(self.gtids):
            ranges = by_uuid.setdefault(uuid, [])
            if ranges and ranges[-1][1] == number:
                ranges[-1][1] += 1
            else:
                ranges.append([number, number + 1])
        return by_uuid


@dataclass(frozen=True)
class MariadbGtids:
    """The last GTID of each domain, as its domain, sequence number and server id."""

    gtids: tuple[tuple[int, int, int], ...] = ()

    @classmethod
    def parse(cls, text):
        gtids = (map(int, gtid.split("-")) for gtid in text.split(","))
        return cls._last_of((domain, sequence, server) for domain, server, sequence in gtids)

    @classmethod
    def of_transaction(cls, body, server_id):
        sequence, domain = struct.unpack_from("<QI", body)
        return cls._last_of([(domain, sequence, server_id)])

    @classmethod
    def of_file_head(cls, body):
        count = int.from_bytes(body[:4], "little") & 0xFFFFFFF  # the top bits are flags
        gtids = struct.iter_unpack("<IIQ", body[4 : 4 + 16 * count])
        return cls._last_of((domain, sequence, server) for domain, server, sequence in gtids)

    @classmethod
    def _last_of(cls, gtids):
        return cls(tuple(max(domain) for _, domain in groupby(sorted(gtids), key=lambda gtid: gtid[0])))

    def __or__(self, other):
        return self._last_of(self.gtids + other.gtids)

    def __str__(self):
        return ",".join(f"{domain}-{server}-{sequence}" for domain, sequence, server in self.gtids)
