"""Index records: 64 bytes per entry, derived from the ``.log`` and read as numpy structured arrays.

They locate entries by index or by binlog position, thousands at a time with one read. They need not be durable: a
missing or corrupt record is rebuilt from the ``.log``.

A record differs from its entry's header in two ways. A control entry carries the file and position that the log had
reached, so that (file, position) never decreases. And once a CANCEL is committed, the entries from the transaction's
first fragment to the CANCEL have `Flag.CANCELLED`, with both positions set to the start of that transaction.
"""

from operator import mul
from struct import Struct

import numpy as np
import numpy.typing as npt

from kingbus_node.binlog.constants import Buffer
from kingbus_node.store.durable import FileHandle, read_at
from kingbus_node.store.entry import HEADER_SIZE

RECORD = np.dtype(
    [
        ("index", "<u8"),
        ("term", "<u8"),
        ("offset", "<u8"),  # of the entry's header in the .log
        ("meta_len", "<u4"),
        ("packet_count", "<u4"),
        ("payload_len", "<u4"),
        ("file_id", "<u4"),
        ("start_pos", "<u8"),
        ("end_pos", "<u8"),
        ("timestamp", "<u4"),
        ("kind", "u1"),
        ("flags", "u1"),
        ("check", "<u2"),
    ]
)
RECORD_SIZE = RECORD.itemsize
if RECORD_SIZE != 64:
    raise AssertionError("an index record must be 64 bytes")

type Records = npt.NDArray[np.void]
# The weights detect reordered words. All are odd, so that every bit of a word counts.
_PLAIN_WEIGHTS = tuple(range(1, 63, 2))
_WEIGHTS = np.array((*_PLAIN_WEIGHTS, 0), np.uint32)  # 0 for the check word; the sums are below 2**26
_ROW = Struct("<QQQIIIIQQIBBH")
_WORDS = Struct("<31H2x")


def compute_checks(records: Records) -> npt.NDArray[np.uint16]:
    """Return each record's check word: 1 + (its other 31 little-endian words, weighted 1, 3, 5 …) modulo 65535.

    The check detects lost pages and stray writes. It is never 0, so a zeroed range fails it.
    """
    words = np.ascontiguousarray(records).view("<u2").reshape(len(records), 32)
    return np.asarray(np.einsum("ij,j->i", words, _WEIGHTS) % 65535 + 1, np.uint16)  # twice as fast as `@`


def set_checks(records: Records) -> Records:
    """Set the check words in place."""
    records["check"] = compute_checks(records)
    return records


def pack_record(row: tuple[int, ...]) -> bytes:
    """Pack one record from its fields and add the check word. For a few records this is faster than `set_checks`."""
    words = _ROW.pack(*row[:-1], 0)
    return words[:-2] + _check_bytes(words)


def _check_bytes(record: bytes) -> bytes:
    """Return the check word of one packed record, as it is stored."""
    check: int = sum(map(mul, _WORDS.unpack(record), _PLAIN_WEIGHTS, strict=False)) % 65535 + 1
    return check.to_bytes(2, "little")


def is_intact(records: Records, first_index: int) -> bool:
    """Return whether the records are intact and numbered consecutively from `first_index`."""
    if not len(records):
        return True
    if len(records) == 1:  # as in each step of a binary search, for which numpy is several times slower
        record = records.tobytes()
        return int.from_bytes(record[:8], "little") == first_index and record[-2:] == _check_bytes(record)
    expected = np.arange(first_index, first_index + len(records), dtype=np.uint64)
    return bool((records["index"] == expected).all() and (records["check"] == compute_checks(records)).all())


def from_bytes(data: Buffer) -> Records:
    """Return the whole records in a piece of an ``.idx`` file, ignoring a partial last one."""
    return np.frombuffer(data, RECORD, len(data) // RECORD_SIZE)


def read_records(file: FileHandle, position: int, count: int) -> Records:
    """Read `count` records of an ``.idx`` file from record number `position`; fewer at the end of the file."""
    return from_bytes(read_at(file.fd, count * RECORD_SIZE, position * RECORD_SIZE))


def entry_sizes(records: Records) -> npt.NDArray[np.int64]:
    sizes: npt.NDArray[np.int64] = records["meta_len"].astype(np.int64)
    sizes += 4 * records["packet_count"].astype(np.int64)
    sizes += records["payload_len"]
    sizes += HEADER_SIZE
    return sizes


def end_offset(records: Records) -> int:
    """Return the byte offset just after the last record's entry."""
    return int(records[-1]["offset"]) + int(entry_sizes(records[-1:])[0])
