"""Watches a server replicate a restore's log, and ends the wait at any error or standstill."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.provision.channel import Channel, ChannelStatus
from kingbus_node.provision.errors import ProvisionError, Reason
from kingbus_node.provision.session import Session
from kingbus_node.restore.plan import Plan
from kingbus_node.restore.server import Restore
from kingbus_node.restore.start import has_passed, has_reached, locate
from kingbus_node.util.addresses import Address

_POLL_INTERVAL: Final = 0.2
_CONNECT_TIMEOUT: Final = 20.0
_RETRY_TIME: Final = 2.0  # after a failed attempt to connect
_STALL_TIMEOUT: Final = 120.0
_SKIP_ADVICE: Final = "If a transaction depends on one that was left out, leave it out too"
_ADVICE: Final = {
    1032: (  # ER_KEY_NOT_FOUND
        "If that table has no primary key, the dump may have changed a FLOAT or JSON value of the row. Use a backup "
        "from after this transaction, or a physical one"
    ),
    1146: "If that is a temporary table that was open during the backup, use an older backup",  # ER_NO_SUCH_TABLE
    1397: "If that XA transaction was prepared during the backup, use an older backup",  # ER_XAER_NOTA
}


class Replay:
    """One replay, through a channel that points at `listener`. `progress` gets the bytes applied, and their total."""

    def __init__(
        self, restore: Restore, session: Session, plan: Plan, listener: Address, progress: Callable[[int, int], None]
    ) -> None:
        self._restore, self._session, self._plan = restore, session, plan
        self._listener, self._progress = listener, progress
        self._channel = Channel(session)
        self._offsets: dict[str, int] = {}  # the bytes before each file
        self._total = 0
        with restore.open_reader() as reader:
            for file in reader.files():
                if file.id >= plan.start.file.id:
                    self._offsets[file.name] = self._total
                    self._total += file.end_pos

    def run(self) -> None:
        """Take the server to the target, and stop the channel. Raises ProvisionError, SourceError and StoreError."""
        position = self._session.position()
        for gtid in self._plan.skipped:
            if not has_passed(self._restore, position, gtid):
                self._skip(gtid)
        self._replicate(self._plan.end)

    def _skip(self, gtid: str) -> None:
        session = self._session
        if not session.is_mariadb:
            # An empty transaction. Without the binlog, MySQL 5.7 would not record it.
            session.run("SET sql_log_bin = 1", f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT")
            session.run("SET gtid_next = AUTOMATIC", "SET sql_log_bin = 0")
            return
        found = locate(self._restore, gtid)
        assert found is not None
        self._replicate(found.before, until=found.before)
        # The channel is only stopped, so it keeps its temporary tables.
        position = MariadbState.parse(str(session.position()))
        position.update(*MariadbGtid.parse(gtid))
        session.run(f"SET GLOBAL gtid_slave_pos = '{position}'")

    def _replicate(self, goal: ExecutedSet, until: MariadbState | None = None) -> None:
        if has_reached(self._session.position(), goal):
            return
        self._channel.start(until)
        changed, seen = time.monotonic(), None
        while True:
            status, position = self._channel.status(), self._session.position()  # in this order: it stops at `until`
            if has_reached(position, goal):
                break
            if status is None or not status.applying:
                raise self._failure(status, position)
            if not status.receiving and (until is None or status.receiver_error[0]):  # it reaches `until` first
                raise self._failure(status, position)
            if (status.received, position) != seen:
                changed, seen = time.monotonic(), (status.received, position)
            self._check_alive(status, time.monotonic() - changed)
            file, offset = status.applied
            self._progress(min(self._total, self._offsets.get(file, 0) + offset), self._total)
            time.sleep(_POLL_INTERVAL)
        self._channel.stop()

    def _check_alive(self, status: ChannelStatus, idle: float) -> None:
        """Raise ProvisionError if the server cannot connect, or has had nothing to apply for too long."""
        name, (code, error) = self._session.address, status.receiver_error
        patience = _RETRY_TIME if code else _CONNECT_TIMEOUT
        if status.connecting and idle > patience and not self._restore.readers():
            cause = f"{error} (error {code})" if code else "no answer"
            raise ProvisionError(
                f"{name} cannot connect to this command at {self._listener}: {cause}. Name an address "
                "of this machine that it can reach with --listen",
                Reason.REPLICATION,
            )
        if idle > _STALL_TIMEOUT and (status.connecting or status.received == status.applied):
            cause = self._restore.last_error or error or "it is not at the target, but receives nothing"
            raise ProvisionError(f"the replay on {name} has stood still for {idle:.0f} s: {cause}", Reason.REPLICATION)

    def _failure(self, status: ChannelStatus | None, position: ExecutedSet) -> ProvisionError:
        code, error = (0, "") if status is None else max(status.applier_error, status.receiver_error, key=_is_error)
        if status is not None and code == status.applier_error[0] and not self._session.is_mariadb:
            error = self._worker_error() or error
        parts = (
            f"replication on {self._session.address} stopped at {str(position) or 'the start'}: "
            + (f"{error.rstrip('. ')} (error {code})" if code else "another client stopped it"),
            self._restore.last_error,
            _SKIP_ADVICE if self._plan.skipped else _ADVICE.get(code),
        )
        return ProvisionError(". ".join(filter(None, parts)), Reason.REPLICATION)

    def _worker_error(self) -> str:
        """Return the error of one of MySQL's parallel workers: SHOW REPLICA STATUS only refers to it."""
        return self._session.value(
            "SELECT LAST_ERROR_MESSAGE FROM performance_schema.replication_applier_status_by_worker "
            "WHERE LAST_ERROR_NUMBER > 0 ORDER BY LAST_ERROR_TIMESTAMP"
        )


def _is_error(error: tuple[int, str]) -> bool:
    return bool(error[0])
