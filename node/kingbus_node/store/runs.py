"""Finds the runs of entries that a replay can apply at once.

In a log that was written live, most commits are entries of their own, and a segment holds up to 32,768. Nearly all
are whole transactions that continue the binlog file and the GTIDs of the entry before them.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import numpy as np

from kingbus_node.binlog.checksum import bridge
from kingbus_node.store.durable import FileHandle, read_at
from kingbus_node.store.entry import HEADER_SIZE, WHOLE, Kind, Meta
from kingbus_node.store.index import Records
from kingbus_node.util.crc import crc32

MIN_RUN: Final = 32  # entries; fewer are cheaper to apply one by one

# A meta with only one range of MySQL GTIDs, or only one MariaDB GTID: see docs/contributing/file-formats.md.
# `rest` ends with the checksum, and `bridge` is the four bytes after it.
_MYSQL = np.dtype([("form", "S13"), ("of", "S24"), ("start", "<i8"), ("end", "<i8"), ("rest", "V7"), ("bridge", "S4")])
_MARIADB = np.dtype([("form", "S9"), ("of", "S8"), ("rest", "V15"), ("bridge", "S4")])
_FORMS: Final = ((_MYSQL, b"\x01\x30\0\0\0\x01"), (_MARIADB, b"\x01\x14\0\0\0\x01"))  # tag, length and a count of 1
_BRIDGE: Final = bridge(4)


class Run(NamedTuple):
    """Consecutive entries of whole transactions, without a gap in their binlog file."""

    first: int
    last: int
    position: int  # where the last entry begins in the binlog file
    gtids: bytes  # one delta with the effect of all the entries' deltas


def find_runs(log: FileHandle, records: Records) -> Iterator[Run]:
    """Yield the runs of `MIN_RUN` entries or more among `records`, in order; none if a meta is corrupt.

    All bytes from the first entry to the last are read at once, so the caller limits that span.
    """
    whole = (records["kind"] == Kind.DATA) & (records["flags"] == WHOLE)
    for layout, form in _FORMS:
        size = layout.itemsize
        rows = records.compress(whole & (records["meta_len"] == size - len(_BRIDGE)))
        if len(rows) < MIN_RUN:
            continue
        at = rows["offset"] - rows["offset"][0]
        data = read_at(log.fd, int(at[-1]) + size, int(rows["offset"][0]) + HEADER_SIZE)
        if len(data) < at[-1] + size:
            return
        # View a meta at every byte offset, so that one call gathers them all and one checksum verifies them.
        metas = np.ndarray((len(data) - size + 1,), f"V{size}", data, strides=(1,))[at].view(layout)
        metas["bridge"] = _BRIDGE
        if crc32(metas.tobytes()):
            return
        follows = (np.diff(rows["index"]) == 1) & (rows["start_pos"][1:] == rows["end_pos"][:-1])
        follows &= (metas["form"][1:] == form) & (metas["form"][:-1] == form) & (metas["of"][1:] == metas["of"][:-1])
        if layout is _MYSQL:
            follows &= metas["start"][1:] == metas["end"][:-1]
        bounds = np.flatnonzero(np.concatenate(([True], ~follows, [True])))
        for k in np.flatnonzero(np.diff(bounds) >= MIN_RUN):
            first = bounds[k]
            last = bounds[k + 1] - 1
            gtids = Meta.decode(metas[last].tobytes()[: -len(_BRIDGE)]).gtids  # a MariaDB GTID replaces those before it
            if layout is _MYSQL:
                gtids = gtids[:-16] + metas["start"][first].tobytes() + gtids[-8:]
            yield Run(int(rows["index"][first]), int(rows["index"][last]), int(rows["start_pos"][last]), gtids)
