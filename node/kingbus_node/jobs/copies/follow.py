"""Watches a server replicate up to a goal, and ends the wait at any error or standstill."""

from __future__ import annotations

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
from kingbus_node.util.waiting import polling

_POLL_INTERVAL: Final = 0.2
_FIRST_POLL: Final = 0.02  # a short replay must not last a whole interval
_STALL_TIMEOUT: Final = 120.0
_ROTATE_SIZE: Final = HEADER_LENGTH + 8 + CHECKSUM_LENGTH  # without the name of the next file
_ADVICE: Final = {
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
    """The wait for one channel. Subclasses know the other end of it."""

    def __init__(self, session: DbaSession, channel: ReplicaChannel) -> None:
        self._session = session
        self._channel = channel

    def wait(self, goal: Position, *, receiver_ends: bool = False, connected: bool = False) -> None:
        """Wait until the server has applied `goal`. With `receiver_ends`, the receiver stops by itself once it has
        that. With `connected`, also wait until the channel is working. Raises OperationError and ServerError.
        """
        changed = time.monotonic()
        seen = None
        for _ in polling(math.inf, lambda waited: min(_FIRST_POLL + waited / 2, _POLL_INTERVAL), self._session.tick):
            status, position = self._observe(goal)
            if has_reached(position, goal) and (not connected or (status is not None and status.is_working)):
                return
            if status is None or not status.applying:
                raise self._failure(status, position)
            if not status.receiving and (not receiver_ends or status.receiver_error[0]):
                raise self._failure(status, position)
            if (status.received, position) != seen or self._is_sender_waiting():
                changed = time.monotonic()
                seen = (status.received, position)
            idle = time.monotonic() - changed
            if status.receiving and not status.connected:
                self._check_connecting(status, idle)
            if idle > _STALL_TIMEOUT and (
                (status.receiving and not status.connected) or status.received == status.applied
            ):
                cause = self._sender_error() or status.receiver_error[1] or "it is behind, but receives nothing"
                raise OperationError(
                    f"replication on {self._session.address} has stood still for {idle:.0f} s: {cause}",
                    Reason.REPLICATION,
                )
            self._report(status, position)

    def _observe(self, goal: Position) -> tuple[ChannelStatus | None, Position]:
        """Return the channel's status, and the server's position in the form of `goal`."""
        status = self._channel.status()  # before the GTIDs: it may stop at `goal`
        if isinstance(goal, FilePosition):
            return status, FilePosition("", 0) if status is None else FilePosition(*status.applied)
        return status, read_position(self._session)

    @abstractmethod
    def _check_connecting(self, status: ChannelStatus, idle: float) -> None:
        """Raise OperationError to give up on a server that has had no connection, and no work, for `idle` seconds."""

    @abstractmethod
    def _report(self, status: ChannelStatus, position: Position) -> None:
        """Show the progress."""

    def _is_sender_waiting(self) -> bool:
        """Return whether a standstill has a known cause, with a time limit of its own."""
        return False

    def _sender_error(self) -> str:
        return ""

    def _advice(self, code: int) -> str | None:
        return _ADVICE.get(code)

    def _failure(self, status: ChannelStatus | None, position: Position) -> OperationError:
        code, error = (0, "") if status is None else max(status.applier_error, status.receiver_error, key=_is_error)
        if status is not None and code == status.applier_error[0]:
            error = self._channel.worker_error() or error
        parts = (
            f"replication on {self._session.address} stopped at {str(position) or 'the start'}: "
            + (f"{error.rstrip('. ')} (error {code})" if code else "another client stopped it"),
            self._sender_error(),
            self._advice(code),
        )
        return OperationError(". ".join(filter(None, parts)), Reason.REPLICATION)


def _is_error(error: tuple[int, str]) -> bool:
    return bool(error[0])
