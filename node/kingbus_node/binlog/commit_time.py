"""The time at which the application committed a transaction: the one clock of every search by time.

MySQL 8.0 and later log it to the microsecond, and replicas pass it on (``original_commit_timestamp``). It need not
ascend in a replica's binlog. MySQL 5.7 and MariaDB log only the second in which the transaction's last statement began.
"""

from typing import Final, NamedTuple

from kingbus_node.binlog.constants import Buffer, EventType
from kingbus_node.binlog.event import EventHeader, Gtid

SECOND: Final = 1_000_000


class CommitTime(NamedTuple):
    """A transaction's commit time. All times are Unix microseconds."""

    time: int
    is_exact: bool  # otherwise `time` is the second in which its last statement began, or what SET TIMESTAMP said
    logged: int  # when the server whose binlog this is committed it, later on a replica; 0 if that is not logged

    def reaches(self, time: int) -> bool:
        """Return whether the commit is at or after `time`, as far as its precision shows."""
        return self.time >= (time if self.is_exact else time - time % SECOND)


def application_commit_time(event: Buffer, checksum: bool) -> CommitTime:
    """Return the commit time of the transaction that starts with this GTID event. Raises BinlogError."""
    logged = 0
    if event[4] != EventType.MARIADB_GTID:
        gtid = Gtid.parse(event, checksum)
        logged = gtid.immediate_commit_timestamp
        if gtid.original_commit_timestamp:  # 0 if it was first committed on 5.7
            return CommitTime(gtid.original_commit_timestamp, True, logged)
    return CommitTime(EventHeader.parse(event).timestamp * SECOND, False, logged)
