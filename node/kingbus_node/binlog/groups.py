"""The GTIDs of a block of events, as numpy columns.

Each GTID event begins an event group (a transaction). These tables identify all groups of a block at once. They are
used to compute the block's GTID set, and to skip the transactions that a replica already has.
"""

from dataclasses import dataclass
from typing import Final

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH, Buffer, EventType, MariadbGtidFlag
from kingbus_node.binlog.errors import BinlogError
from kingbus_node.binlog.gtid import MAX_NUMBER, GtidSet, Source
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.scan import Bools, Events, Ints, gather
from kingbus_node.binlog.tagged import TaggedGtidReader

ANONYMOUS: Final = -1  # the `source` value of a group without a GTID

_ASSIGNED, _ANONYMOUS, _TAGGED = 1, 2, 3
_MYSQL_KINDS: Final = np.zeros(256, dtype=np.uint8)
_MYSQL_KINDS[[EventType.GTID, EventType.ANONYMOUS_GTID, EventType.GTID_TAGGED]] = (_ASSIGNED, _ANONYMOUS, _TAGGED)
_MARIADB_KIND: Final = int(EventType.MARIADB_GTID)
_STANDALONE: Final = int(MariadbGtidFlag.STANDALONE)

_MYSQL_GTID = np.dtype([("flags", "u1"), ("uuid", "V16"), ("number", "<i8")])
_MARIADB_GTID = np.dtype([("sequence", "<u8"), ("domain", "<u4"), ("flags2", "u1")])


@dataclass(frozen=True, slots=True)
class MysqlGroups:
    """The GTIDs of the MySQL transactions (event groups) in a block of events, one row each, in order."""

    index: Ints  # the row of the GTID event in the block's events; -1 if it is in an earlier block
    source: Ints  # index into `sources`; `ANONYMOUS` if the group has no GTID
    number: Ints
    sources: tuple[Source, ...]

    def __len__(self) -> int:
        return len(self.index)

    def contained_in(self, executed: GtidSet) -> Bools:
        """Return for each group whether its GTID is in `executed`; False for anonymous groups."""
        out = np.zeros(len(self), dtype=np.bool_)
        for code, (uuid, tag) in enumerate(self.sources):
            selected = self.source == code
            out[selected] = executed.contains_each(uuid, tag, self.number[selected])
        return out

    def take(self, rows: Ints) -> MysqlGroups:
        return MysqlGroups(self.index[rows], self.source[rows], self.number[rows], self.sources)

    def gtids(self) -> GtidSet:
        """Return the GTIDs of all groups as a set."""
        out = GtidSet()
        for code, (uuid, tag) in enumerate(self.sources):
            numbers = self.number[self.source == code]
            if len(numbers):
                out.add_numbers(uuid, tag, numbers)
        return out

    def prepend(self, earlier: MysqlGroups) -> MysqlGroups:
        """Return this table with the groups of `earlier` prepended, marked as belonging to an earlier block."""
        known = {source: code for code, source in enumerate(self.sources)}
        for source in earlier.sources:
            known.setdefault(source, len(known))
        codes = np.array([*(known[source] for source in earlier.sources), ANONYMOUS], dtype=np.int64)
        return MysqlGroups(
            np.concatenate((np.full(len(earlier), -1, dtype=np.int64), self.index)),
            np.concatenate((codes[earlier.source], self.source)),
            np.concatenate((earlier.number, self.number)),
            tuple(known),
        )


@dataclass(frozen=True, slots=True)
class MariadbGroups:
    """The GTIDs of the MariaDB transactions (event groups) in a block of events, one row each, in order."""

    index: Ints  # the row of the GTID event in the block's events; -1 if it is in an earlier block
    domain: npt.NDArray[np.uint32]
    server: npt.NDArray[np.uint32]
    sequence: npt.NDArray[np.uint64]
    standalone: Bools  # the group is one statement, without a COMMIT

    def __len__(self) -> int:
        return len(self.index)

    def take(self, rows: Ints) -> MariadbGroups:
        return MariadbGroups(
            self.index[rows], self.domain[rows], self.server[rows], self.sequence[rows], self.standalone[rows]
        )

    def gtids(self) -> MariadbState:
        """Return the binlog state after executing all groups in order."""
        if not len(self):
            return MariadbState()
        # Only the last group of each server in each domain matters, and their order.
        key = (self.domain.astype(np.uint64) << np.uint64(32)) | self.server
        if (key == key[-1]).all():
            last = np.array([len(key) - 1])
        else:
            _, from_end = np.unique(key[::-1], return_index=True)
            last = np.sort(len(key) - 1 - from_end)
        columns = (self.domain[last].tolist(), self.server[last].tolist(), self.sequence[last].tolist())
        return MariadbState(MariadbGtid(*gtid) for gtid in zip(*columns, strict=True))

    def prepend(self, earlier: MariadbGroups) -> MariadbGroups:
        """Return this table with the groups of `earlier` prepended, marked as belonging to an earlier block."""
        return MariadbGroups(
            np.concatenate((np.full(len(earlier), -1, dtype=np.int64), self.index)),
            np.concatenate((earlier.domain, self.domain)),
            np.concatenate((earlier.server, self.server)),
            np.concatenate((earlier.sequence, self.sequence)),
            np.concatenate((earlier.standalone, self.standalone)),
        )


type Groups = MysqlGroups | MariadbGroups


def mysql_groups(buf: Buffer, events: Events, checksummed: Bools) -> MysqlGroups:
    """Return the groups that begin among `events` in `buf`. `checksummed` marks the events that end with a CRC32."""
    kinds = _MYSQL_KINDS[events.type]
    index = kinds.nonzero()[0]
    kinds = kinds[index]
    source = np.full(len(index), ANONYMOUS, dtype=np.int64)
    number = np.zeros(len(index), dtype=np.int64)
    known: dict[Source, int] = {}
    untagged = (kinds != _TAGGED).nonzero()[0]
    if len(untagged):
        rows = index[untagged]
        _check_size(events, checksummed, rows, _MYSQL_GTID.itemsize, "a GTID event")
        record = gather(buf, events.start[rows] + HEADER_LENGTH, _MYSQL_GTID)
        assigned = kinds[untagged] == _ASSIGNED
        _read_untagged(events.start[rows], untagged, record, assigned, source, number, known)
    tagged = (kinds == _TAGGED).nonzero()[0]
    if len(tagged):
        rows = index[tagged]
        _check_size(events, checksummed, rows, 0, "a tagged GTID event")
        start = events.start[rows] + HEADER_LENGTH
        end = start - HEADER_LENGTH + events.size[rows] - CHECKSUM_LENGTH * checksummed[rows]
        identities = TaggedGtidReader()
        for row, low, high in zip(tagged.tolist(), start.tolist(), end.tolist(), strict=True):
            try:
                key, number[row] = identities.read(bytes(buf[low:high]))
            except BinlogError as error:
                raise BinlogError(f"tagged GTID: {error}", low) from None
            source[row] = known.setdefault(key, len(known))
    return MysqlGroups(index, source, number, tuple(known))


def _read_untagged(
    start: Ints,
    rows: Ints,
    record: npt.NDArray[np.void],
    assigned: Bools,
    source: Ints,
    number: Ints,
    known: dict[Source, int],
) -> None:
    """Fill in `source` and `number` at `rows` from the untagged GTID events at the offsets `start`."""
    if not assigned.all():
        start = start[assigned]
        rows = rows[assigned]
        record = record[assigned]
    if not len(rows):
        return
    numbers = np.ascontiguousarray(record["number"])
    bad = (numbers < 1) | (numbers > MAX_NUMBER)
    if bad.any():
        i = int(np.argmax(bad))
        raise BinlogError(f"expected a GTID number in 1 .. 2**63 - 2, found {int(numbers[i])}", int(start[i]))
    number[rows] = numbers
    source[rows] = _uuid_indexes(np.ascontiguousarray(record["uuid"]), known)


def mariadb_groups(buf: Buffer, events: Events, checksummed: Bools) -> MariadbGroups:
    """Return the groups that begin among `events` in `buf`. `checksummed` marks the events that end with a CRC32."""
    index = (events.type == _MARIADB_KIND).nonzero()[0]
    _check_size(events, checksummed, index, _MARIADB_GTID.itemsize, "a GTID event")
    record = gather(buf, events.start[index] + HEADER_LENGTH, _MARIADB_GTID)
    sequence = np.ascontiguousarray(record["sequence"])
    if not sequence.all():
        where = int(events.start[index[int(np.argmax(sequence == 0))]])
        raise BinlogError("expected a GTID with a sequence number of at least 1, found 0", where)
    return MariadbGroups(
        index,
        np.ascontiguousarray(record["domain"]),
        events.server_id[index],
        sequence,
        (record["flags2"] & _STANDALONE) != 0,
    )


def _uuid_indexes(uuids: npt.NDArray[np.void], known: dict[Source, int]) -> Ints:
    """Add the distinct UUIDs to `known`, and return each row's index in it."""
    halves = uuids.view("<u8").reshape(-1, 2)
    if (halves == halves[0]).all():
        return np.full(len(uuids), known.setdefault((uuids[0].tobytes(), ""), len(known)), dtype=np.int64)
    distinct, inverse = np.unique(halves, axis=0, return_inverse=True)
    codes = [known.setdefault((row.tobytes(), ""), len(known)) for row in distinct]
    row_codes: Ints = np.array(codes, dtype=np.int64)[inverse.reshape(-1)]
    return row_codes


def _check_size(events: Events, checksummed: Bools, rows: Ints, body: int, what: str) -> None:
    """Raise BinlogError unless each event has at least `body` bytes between header and checksum."""
    if not len(rows):
        return
    length = events.size[rows].astype(np.int64) - HEADER_LENGTH - CHECKSUM_LENGTH * checksummed[rows]
    if (length < body).any():
        i = int(np.argmax(length < body))
        raise BinlogError(
            f"expected {what} with {body} bytes of body, found {int(length[i])}", int(events.start[rows[i]])
        )
