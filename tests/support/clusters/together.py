"""Disks that belong to one cluster from the start, as release 0.1.0 founded them: for tests that are about something
else than how clusters begin.
"""

from __future__ import annotations

import zlib
from collections.abc import Sequence
from pathlib import Path

from kingbus_node.cluster.identity import save_identity
from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.raft.storage import Identity


def belong_together(directory: Path, address: str, addresses: Sequence[str]) -> None:
    """Makes the disk in a log's directory, which is new, that of `address`; the others are made by the same call."""

    def number(of: str) -> int:
        return zlib.crc32(of.encode()) + 1

    founders = Configuration(tuple(Member(one, incarnation=number(one)) for one in sorted(addresses)))
    directory.mkdir(parents=True)
    save_identity(directory, Identity(number(address), True, founders, "a cluster of tests"))
