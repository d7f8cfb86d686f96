"""Takes a server through a restore's log, leaving out the transactions that are to be skipped."""

from typing import Final

from kingbus_node.archive.patient_bucket import is_awaited
from kingbus_node.binlog.mariadb import MariadbGtid, MariadbState
from kingbus_node.binlog.position import Position
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.channel import ReplicaChannel
from kingbus_node.dbserver.dba.position import read_position
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.dbserver.facts.channels import ChannelStatus
from kingbus_node.jobs.copies.follow import Follower, position_goal
from kingbus_node.jobs.recovery.restore.listener import Listener
from kingbus_node.jobs.recovery.restore.plan import RestorePlan
from kingbus_node.jobs.recovery.restore.served_log import Restore
from kingbus_node.jobs.recovery.restore.start import has_passed, locate
from kingbus_node.jobs.recovery.restore.tables.selection import WHOLE_SERVER
from kingbus_node.util.problems import Text
from kingbus_node.util.server_wordings import EE_CANTCREATEFILE

_SKIP_ADVICE: Final = "If a transaction depends on one that was left out, leave it out too"
_CANNOT_FILTER: Final = f"{WHOLE_SERVER}, if the table filter has stopped it"
_TABLES_ADVICE: Final = {
    1236: _CANNOT_FILTER,  # ER_SOURCE_FATAL_ERROR_READING_BINLOG
    13114: _CANNOT_FILTER,  # the same, as MySQL 8 reports it
    1146: "If that table is not one of the chosen, add it with --table",  # ER_NO_SUCH_TABLE
    1449: (  # ER_NO_SUCH_USER
        "A trigger needs its definer: create that account there after SET sql_log_bin = 0, and run this again"
    ),
}


class Replay(Follower):
    """Drives one replay, through a replication channel that points at the `listener`, and reports its progress."""

    def __init__(self, restore: Restore, session: DbaSession, plan: RestorePlan, listener: Listener) -> None:
        super().__init__(session, ReplicaChannel(session))
        self._restore = restore
        self._plan = plan
        self._listener = listener
        self._offsets: dict[str, int] = {}  # the bytes before each file
        self._total = 0
        with restore.open_reader() as reader:
            for file in map(reader.file, range(plan.start.file.id, restore.state.file_id + 1)):
                self._offsets[file.name] = self._total
                self._total += file.end_pos

    def run(self) -> None:
        """Take the server to the target, and stop the channel. Raises OperationError, ServerError and StoreError."""
        position = read_position(self._session)
        for gtid in self._plan.replay.skipped:
            # An interrupted run may have skipped it already.
            if not has_passed(self._restore, position, gtid):
                self._skip(gtid)
        if self._plan.start.is_by_position:
            self._replicate(position_goal(self._restore.state))
        else:
            self._replicate(self._plan.replay.end)

    def _skip(self, gtid: str) -> None:
        """Make the server count a transaction as executed, without applying it.

        MySQL commits an empty one under that GTID. MariaDB replays up to it, and then moves its position past it.
        """
        session = self._session
        if not session.dialect.has_separate_position:
            # An empty transaction. Without the binlog, MySQL 5.7 would not record it.
            session.run("SET sql_log_bin = 1", f"SET gtid_next = '{gtid}'", "BEGIN", "COMMIT")
            session.run("SET gtid_next = AUTOMATIC", "SET sql_log_bin = 0")
            return
        found = locate(self._restore, gtid)
        assert found is not None
        self._replicate(found.before, until=found.before)
        # The channel is only stopped, so it keeps its temporary tables.
        position = MariadbState.expect(read_position(session))
        position.update(*MariadbGtid.parse(gtid))
        session.run(f"SET GLOBAL {session.dialect.position_variable} = '{position}'")

    def _replicate(self, goal: Position, until: MariadbState | None = None) -> None:
        """Run the channel until the server has reached `goal`. With `until`, MariaDB stops there by itself."""
        _, position = self._observe(goal)
        if has_reached(position, goal):
            return
        self._channel.start(until)
        self.wait(goal, receiver_ends=until is not None)
        self._channel.stop()

    def _check_connecting(self, status: ChannelStatus, idle: float) -> None:
        """Give up on a server that cannot connect. This is called while it has no connection and no work."""
        if not self._restore.readers():  # the server has never connected
            self._listener.check_connecting(status, idle)

    def _report(self, status: ChannelStatus, position: Position) -> None:  # noqa: ARG002
        file, offset = status.applied
        replayed = self._offsets.get(file, 0) + offset
        self._session.observer.progress("Replaying", min(self._total, replayed), self._total)

    def _is_sender_waiting(self) -> bool:
        """Return whether the replay stands still because this command waits for the end of an outage of the store."""
        return is_awaited(self._restore.catalog.bucket)

    def _sender_error(self) -> Text:
        return self._restore.last_error

    def _advice(self, code: int) -> str | None:
        """Return what to do about the replication error with this number, if that is known."""
        # A transaction that was left out can make a later one fail with any error about data.
        if self._plan.replay.skipped and code != EE_CANTCREATEFILE:
            return _SKIP_ADVICE
        if self._plan.tables is not None and code in _TABLES_ADVICE:
            return _TABLES_ADVICE[code]
        return super()._advice(code)
