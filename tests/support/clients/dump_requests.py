"""Random dump requests: GTID sets with gaps, valid and invalid positions, UNTIL, strict mode and old replicas."""

import struct
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from random import Random

from kingbus_node.binlog.constants import HEADER_LENGTH, EventFlag, EventType
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.serve.connection_info import UserValue
from support.clients.raw import file_command, gtid_command

Variables = dict[str, UserValue]
EventPositions = Mapping[str, Sequence[int]]
"""The start positions of the events and the end position, by binlog file."""


@dataclass(frozen=True, slots=True)
class Request:
    """A dump command and the user variables that are SET before it."""

    command: bytes
    variables: Variables

    def statements(self) -> list[str]:
        return [f"SET @{name} = {_literal(value)}" for name, value in self.variables.items()]

    def __str__(self) -> str:
        return f"{self.command.hex()} after {self.statements()}"


def _literal(value: UserValue) -> str:
    return f"'{value.decode()}'" if isinstance(value, bytes) else str(value)


def sort_gtid_list(event: bytes) -> bytes:
    """Normalise an artificial GTID_LIST: sort its domains and servers, and drop the checksum.

    MariaDB's order depends on its hash tables. Only the last GTID of each domain keeps its place, because it matters.
    """
    if event[4] != EventType.GTID_LIST or not event[17] & EventFlag.ARTIFICIAL:
        return event
    body = HEADER_LENGTH + 4
    domains: dict[bytes, list[bytes]] = {}
    for domain, gtid in struct.iter_unpack("<4s12s", event[body : len(event) - len(event[body:]) % 16]):
        domains.setdefault(domain, []).append(gtid)
    ordered = (domain + gtid for domain, (*others, last) in sorted(domains.items()) for gtid in (*sorted(others), last))
    return event[:body] + b"".join(ordered)


def _position(random: Random, positions: EventPositions) -> tuple[str, int]:
    name = random.choice(list(positions))
    if random.random() < 0.9:
        return name, random.choice(positions[name])
    return name, random.choice([0, 1, 3, positions[name][-1] + 1, 1 << 31])


def _checksum(random: Random) -> Variables:
    name = random.choice(["master_binlog_checksum", "source_binlog_checksum"])
    return random.choice([{name: b"CRC32"}, {name: b"CRC32"}, {name: b"NONE"}, {}])


def _random_subset(random: Random, everything: GtidSet, purged: GtidSet) -> GtidSet:
    """Return a random set: usually all of `purged`, some ranges of `everything`, and sometimes unknown GTIDs."""
    out = GtidSet() if random.random() < 0.1 else purged.copy()
    for (uuid, tag), intervals in everything.sources():
        last = max((end - 1 for _, end in intervals), default=1)
        at = random.choice([1, last // 2, last])
        out.add_range(uuid, 1, at + 1, tag)
        while at < last and random.random() < 0.8:
            at += random.randint(1, max(1, last // 10))
            out.add_range(uuid, at, min(at + random.randint(1, 6), last + 1), tag)
        if random.random() < 0.05:
            out.add(uuid, last + 5, tag)
    if random.random() < 0.3:
        out.add(random.randbytes(16), random.randint(1, 9), random.choice(["", "tag"]))
    return out


def mysql_by_gtid(random: Random, everything: GtidSet, purged: GtidSet, positions: EventPositions) -> Request:
    """Return a COM_BINLOG_DUMP_GTID, sometimes with a file and position. `everything` is the executed set."""
    name, position = _position(random, positions) if random.random() < 0.2 else ("", 4)
    gtids = _random_subset(random, everything, purged)
    command = gtid_command(gtids.encode(), random.choice([1, 3, 5, 7]), name, position)
    return Request(command, _checksum(random) or {"source_binlog_checksum": b"CRC32"})


def mysql_by_position(random: Random, positions: EventPositions) -> Request:
    """Return a COM_BINLOG_DUMP."""
    name, position = _position(random, positions)
    return Request(file_command(name, position), _checksum(random))


def _gtid_position(random: Random, gtids: Sequence[str]) -> bytes:
    """Return a random position, usually with a GTID of each domain, and sometimes with one that does not exist."""
    chosen: dict[str, str] = {}
    for gtid in random.sample(gtids, min(len(gtids), random.randint(0, 12))):
        domain, server, sequence = gtid.split("-")
        if random.random() < 0.1:
            gtid = f"{domain}-{random.choice([server, '99'])}-{int(sequence) + random.choice([-1, 1, 5000])}"
        chosen[domain] = gtid
    if random.random() < 0.05:
        chosen["4711"] = "4711-1-1"
    return ",".join(chosen.values()).encode()


def mariadb_by_gtid(random: Random, gtids: Sequence[str]) -> Request:
    """Return a dump request by @slave_connect_state. `gtids` lists all GTIDs in the binlogs."""
    variables: Variables = {
        "master_binlog_checksum": random.choice([b"CRC32", b"NONE"]),
        "mariadb_slave_capability": random.choice([4, 4, 4, 3]),
        "slave_connect_state": _gtid_position(random, gtids),
        "slave_gtid_strict_mode": random.randint(0, 1),
        "slave_gtid_ignore_duplicates": random.randint(0, 1),
    }
    if random.random() < 0.3:
        variables["slave_until_gtid"] = _gtid_position(random, gtids)
    return Request(file_command("stale", 4711, random.choice([1, 3])), variables)


def mariadb_by_position(random: Random, positions: EventPositions) -> Request:
    """Return a COM_BINLOG_DUMP with a random replica capability level."""
    name, position = _position(random, positions)
    variables: Variables = {}
    if random.random() < 0.9:
        variables["master_binlog_checksum"] = random.choice([b"CRC32", b"NONE"])
    if random.random() < 0.8:
        variables["mariadb_slave_capability"] = random.randrange(5)
    return Request(file_command(name, position, random.choice([1, 3])), variables)
