"""Decides whether replication by position can continue after an interruption, with each transaction exactly once.

GTIDs are committed with the data. A channel's position is not: it lags behind parallel workers, and a crash or an error
can leave half of a DDL statement or of a write to MyISAM. So it counts only on a server that has had neither.
"""

from kingbus_node.binlog.position import FilePosition
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.managed.polling import BOOT_TIME
from kingbus_node.jobs.copies.fill import FillJournal, Phase


def set_position(session: DbaSession, record: FillJournal, position: FilePosition | None) -> None:
    """Put the position of a new copy into `record`; None if it goes by GTID. Raises ServerError."""
    if position is None:
        record.position = ""
        record.boot = 0
    else:
        record.boot = _boot_time(session)
        record.position = str(position)


def resume_position(session: DbaSession, channel: ReplicaChannel, record: FillJournal) -> FilePosition | None:
    """Return the position of the server's data, or None if it must be filled again. That is final only once the channel
    has been stopped. Raises ServerError.
    """
    # The copy goes by GTID, or has not been made ready to replicate, or the server has restarted since.
    if not record.position or record.phase is not Phase.REPLAYING or record.boot != _boot_time(session):
        return None
    status = channel.status()
    # The channel is gone, has stopped at an error, or has no position yet.
    if status is None or status.applier_error[0] or not status.applied[0]:
        return None
    applied = FilePosition(*status.applied)
    workers = channel.worker_positions()
    # The server has parallel workers, and does not tell where they are.
    if workers is None:
        return None
    if status.applying:  # the workers may be ahead for now, and stopping the channel closes those gaps
        return applied
    has_gaps = not all(map(applied.reaches, workers))
    return None if has_gaps else applied


def _boot_time(session: DbaSession) -> int:
    return int(session.value(BOOT_TIME))
