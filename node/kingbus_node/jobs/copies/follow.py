"""Watches a server replicate up to a goal, and ends the wait at any error or standstill."""

import math
import time
from abc import ABC, abstractmethod
from typing import Final

from kingbus_node.binlog.constants import CHECKSUM_LENGTH, HEADER_LENGTH
from kingbus_node.binlog.position import FilePosition, Position
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.channels import ChannelStatus
from kingbus_node.store.state import LogState
from kingbus_node.util.problems import Message, Text
from kingbus_node.util.server_wordings import EE_CANTCREATEFILE
from kingbus_node.util.waiting import polling

_POLL_INTERVAL: Final = 0.2
_FIRST_POLL: Final = 0.02  # a short replay must not last a whole interval
_STALL_TIMEOUT: Final = 120.0  # seconds
_ROTATE_SIZE: Final = HEADER_LENGTH + 8 + CHECKSUM_LENGTH  # without the name of the next file
_ADVICE: Final = {
    # A MySQL applier tests its temporary directory by creating and deleting a file. After a crash between the two, it
    # does not start again, and no statement can delete that file.
    EE_CANTCREATEFILE: (
        "If that is an SQL_LOAD file that exists, a crash has left it. Delete it on the server's host, and run this "
        "again"
    ),
    1032: (  # ER_KEY_NOT_FOUND
        "If that table has no primary key, the dump may have changed a FLOAT or JSON value of the row. Use a backup "
        "from after this transaction, or a physical one"
    ),
    1146: "If that is a temporary table that was open during the backup, use an older backup",  # ER_NO_SUCH_TABLE
    1396: (  # ER_CANNOT_USER
        "If that account is in mysql.kingbus_kept_accounts, drop it there after SET sql_log_bin = 0, and run this again"
    ),
    1397: "If that XA transaction was prepared during the backup, use an older backup",  # ER_XAER_NOTA
    1524: (  # ER_PLUGIN_IS_NOT_LOADED
        "If that plugin is a provider's, as for IAM or Entra accounts, use a backup or a copy from after this "
        "transaction, or in a restore, leave it out with --skip-gtid"
    ),
}


def position_goal(state: LogState) -> FilePosition:
    """Return the position that a server reaches exactly when it has applied a whole log, which has a file."""
    file = state.file
    assert file is not None
    # A replica may never count the ROTATE or STOP that closes a file. Any transaction is longer than those.
    closing = _ROTATE_SIZE + len(file.source_name) + 1 if file.closed else 0
    return FilePosition(file.name, file.end_pos - closing)


class Follower(ABC):
    """Waits for one replication channel. Subclasses know its other end: the cluster, or a restore's own server."""

    def __init__(self, session: DbaSession, channel: ReplicaChannel) -> None:
        self._session = session
        self._channel = channel

    def wait(self, goal: Position, *, receiver_ends: bool = False, connected: bool = False) -> None:
        """Wait until the server has applied `goal`. Raises OperationError and ServerError.

        :param receiver_ends: the receiver thread stops by itself once it has `goal`, which is then no failure
        :param connected: also wait until the channel is connected and working
        """
        last_change = time.monotonic()
        last_seen = None
        for _ in polling(math.inf, _poll_interval, self._session.tick):
            status, position = self._observe(goal)
            # The status is None if the channel does not exist, as after RESET REPLICA ALL.
            is_working = status is not None and status.is_working
            if has_reached(position, goal) and (is_working or not connected):
                return
            if status is None or _has_stopped(status, receiver_ends=receiver_ends):
                raise self._failure(status, position)
            if (status.received, position) != last_seen or self._is_sender_waiting():
                last_change = time.monotonic()
                last_seen = (status.received, position)
            self._check_standstill(status, idle=time.monotonic() - last_change)
            self._report(status, position)

    def _check_standstill(self, status: ChannelStatus, idle: float) -> None:
        """Raise OperationError if a channel that has made no progress for `idle` seconds is not going to make any."""
        is_connecting = status.receiving and not status.connected
        if is_connecting:
            self._check_connecting(status, idle)
        has_nothing_to_apply = status.received == status.applied  # otherwise it may be in one long transaction
        if idle > _STALL_TIMEOUT and (is_connecting or has_nothing_to_apply):
            raise OperationError(
                f"replication on {self._session.address} has stood still for {idle:.0f} s",
                Reason.REPLICATION,
                cause=self._sender_error() or status.receiver_error[1] or "it is behind, but receives nothing",
            )

    def _observe(self, goal: Position) -> tuple[ChannelStatus | None, Position]:
        """Return the channel's status, and the server's position in the form of `goal`."""
        status = self._channel.status()  # before the GTIDs: it may stop at `goal`
        if not isinstance(goal, FilePosition):
            return status, read_position(self._session)
        if status is None:
            return None, FilePosition("", 0)
        return status, FilePosition(*status.applied)

    @abstractmethod
    def _check_connecting(self, status: ChannelStatus, idle: float) -> None:
        """Raise OperationError to give up on a server that has had no connection, and no work, for `idle` seconds."""

    @abstractmethod
    def _report(self, status: ChannelStatus, position: Position) -> None:
        """Show the progress."""

    def _is_sender_waiting(self) -> bool:
        """Return whether a standstill has a known cause, with a time limit of its own."""
        return False

    def _sender_error(self) -> Text:
        """Return the error that the channel's other end has had, if it is known."""
        return ""

    def _advice(self, code: int) -> str | None:
        """Return what the user can do about a replication error with this number."""
        return _ADVICE.get(code)

    def _failure(self, status: ChannelStatus | None, position: Position) -> OperationError:
        """Return the error for a channel that has stopped. The applier's error counts before the receiver's."""
        code = 0
        error = ""
        if status is not None:
            code, error = status.applier_error
            if not code and status.receiver_error[0]:
                code, error = status.receiver_error
            else:
                # With parallel apply, the channel's error only refers to that of the worker which has failed.
                error = self._channel.worker_error() or error
        # A channel that has stopped or vanished without an error was stopped by a statement.
        cause = f"{error.rstrip('. ')} (error {code})" if code else "another client stopped it"
        return OperationError(
            f"replication on {self._session.address} stopped at {str(position) or 'the start'}",
            Reason.REPLICATION,
            cause=Message.join(". ", filter(None, (cause, self._sender_error()))),
            advice=self._advice(code) or "",
        )


def _poll_interval(waited: float) -> float:
    return min(_FIRST_POLL + waited / 2, _POLL_INTERVAL)


def _has_stopped(status: ChannelStatus, *, receiver_ends: bool) -> bool:
    """Return whether one of the channel's two threads has stopped although it should be running."""
    if not status.applying:
        return True
    if status.receiving:
        return False
    # A restore on MariaDB sets `receiver_ends`, because it starts the channel with an UNTIL position.
    return not receiver_ends or bool(status.receiver_error[0])
