"""The comparison of a replica's GTIDs with those of the server whose writes it follows."""

from __future__ import annotations

from dataclasses import replace

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.dbserver.comparison.compare import compare
from kingbus_node.dbserver.facts.gtids import ServerGtids
from kingbus_node.dbserver.facts.identity import ServerIdentity


def logged_gtids(server: ServerGtids) -> ExecutedSet:
    """Return all GTIDs whose changes may be visible on a server. MySQL records a GTID only after its commit."""
    return server.executed | server.committing if isinstance(server.executed, GtidSet) else server.executed


def has_committed(replica: ServerGtids, identity: ServerIdentity, goal: ExecutedSet) -> bool:
    """Return whether a snapshot that the replica begins now sees all transactions of `goal`."""
    if not isinstance(replica.executed, GtidSet):
        # MariaDB logs a replicated transaction before its commit, and adds it to gtid_slave_pos afterwards.
        replica = replace(replica, executed=replica.executed.written_by(identity.name))
    return not compare(replica, goal).unapplied()


def new_foreign_gtids(earlier: ServerGtids, replica: ServerGtids, source: ServerGtids) -> ExecutedSet:
    """Return the transactions that a replica has gained since `earlier`, and that a source, read later, lacks."""
    gained = earlier.lacks(logged_gtids(replica)) or earlier.lacks(replica.applied or replica.executed)
    return replace(source, executed=logged_gtids(source)).lacks(gained)
