"""Proves that a copy is right: fingerprints of a server's objects, and their comparison.

A table's fingerprint is its row count, a checksum of its values, and digests of its definition. Other objects have only
the digests. The caller begins a `Snapshot` at a position that it knows.

`snapshot`     the connections, their settings, and statements that can be interrupted
`model`        names, fingerprints and differences; pure
`definition`   the digests of a table's parts, from SHOW CREATE TABLE; pure
`checksum`     the SQL that sums up rows; pure
`keys`         the SQL and the wording of key ranges; pure
`tables`       lists tables, and reads them in chunks
`programs`     reads databases, views, routines, triggers and events
`accounts`     reads accounts and roles
`take`, `compare`, `stored`, `wording`  the functions below
"""

from __future__ import annotations

from kingbus_node.dbserver.fingerprints.compare import compare_snapshots, compare_with_stored
from kingbus_node.dbserver.fingerprints.model import (
    Comparison,
    Difference,
    DifferenceKind,
    Fingerprint,
    Fingerprints,
    Kind,
    ObjectName,
    Scope,
    everything,
    only_tables,
)
from kingbus_node.dbserver.fingerprints.snapshot import Snapshot, neutralize_session
from kingbus_node.dbserver.fingerprints.stored import decode_fingerprints, encode_fingerprints
from kingbus_node.dbserver.fingerprints.tables import tables_outside_snapshot
from kingbus_node.dbserver.fingerprints.take import take_fingerprints
from kingbus_node.dbserver.fingerprints.wording import describe_differences, describe_not_compared

__all__ = [
    "Comparison",
    "Difference",
    "DifferenceKind",
    "Fingerprint",
    "Fingerprints",
    "Kind",
    "ObjectName",
    "Scope",
    "Snapshot",
    "compare_snapshots",
    "compare_with_stored",
    "decode_fingerprints",
    "describe_differences",
    "describe_not_compared",
    "encode_fingerprints",
    "everything",
    "neutralize_session",
    "only_tables",
    "tables_outside_snapshot",
    "take_fingerprints",
]
