"""The transactions that a forced switch has left behind: a MySQL log holds them, and its source does not.

A copy of that source lacks them too. It must count them as executed, or a replay or a dump by GTID set would apply them
on top of newer rows. MariaDB needs none of this, because a position stands for all that the log has before it.
"""

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.gtid import GtidSet
from kingbus_node.store.state import LogState


def abandoned_gtids(state: LogState) -> GtidSet:
    """Return the GTIDs that are abandoned at `state`; none on MariaDB."""
    is_mysql = isinstance(state.executed, GtidSet)
    return GtidSet.parse(state.metadata.settings.accept_missing) if is_mysql else GtidSet()


def with_abandoned(gtids: ExecutedSet, state: LogState) -> ExecutedSet:
    """Return the GTIDs from which a copy with `gtids` follows the log as the source at `state` did."""
    return gtids | abandoned_gtids(state) if isinstance(gtids, GtidSet) else gtids
