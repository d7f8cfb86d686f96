"""Data directories that already form a cluster, as in release 0.1.0, for tests that are not about bootstrapping."""

import zlib
from collections.abc import Sequence
from pathlib import Path

from kingbus_node.cluster.identity import save_identity
from kingbus_node.raft.configuration import Configuration, Member
from kingbus_node.raft.storage import Identity


def create_founder(directory: Path, address: str, addresses: Sequence[str]) -> None:
    """Create the log directory of `address`, as a founding member of the cluster of `addresses`."""

    def incarnation_of(name: str) -> int:
        return zlib.crc32(name.encode()) + 1

    founders = Configuration(tuple(Member(member, incarnation=incarnation_of(member)) for member in sorted(addresses)))
    directory.mkdir(parents=True)
    save_identity(directory, Identity(incarnation_of(address), True, founders, "a cluster of tests"))
