"""The statements that fence and promote a MariaDB server."""

from collections.abc import Callable, Collection, Sequence
from types import MappingProxyType
from typing import Final

from pymysql.constants import ER

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.dialect import Options, quote
from kingbus_node.dbserver.errors import QueryError
from kingbus_node.dbserver.facts.channels import read_channels, supported_options
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.sessions import ServerSession, read_sessions
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.managed.base import KILL_ROUNDS, ManagedServer
from kingbus_node.dbserver.managed.cluster_sessions import is_or_was_client, later_clients_sql
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.util.addresses import Address
from kingbus_node.util.waiting import polling

_IGNORED_KILL_ERRORS: Final = "1094, 1095"
"""ER_NO_SUCH_THREAD, ER_KILL_DENIED_ERROR: the session has already ended, or has more privileges than ours."""
_STUCK_AFTER: Final = 0.1  # seconds; it counts against the fence's deadline
_STUCK_POLL_INTERVAL: Final = 0.01


def _waiters(sessions: Sequence[ServerSession]) -> set[int]:
    return {session.id for session in sessions if session.awaits_acknowledgement}


def _kill_block(statements: str) -> str:
    return f"BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR {_IGNORED_KILL_ERRORS} BEGIN END; {statements} END"


class MariadbServer(ManagedServer):
    _read_only = MappingProxyType({"read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})
    _fenced = MappingProxyType({"init_connect": init_connect.FENCED_SQL})
    _unfenced = MappingProxyType({"init_connect": init_connect.UNFENCED_SQL})

    def _kill_clients(self, deadline: float | None) -> None:
        """Kill the clients so that none is told of an unacknowledged commit, wherever this is interrupted.

        One session waits for the acknowledgement of a whole commit group, and later groups queue behind it. After KILL,
        a session no longer waits, and the others in its group are told that they committed. So KILL is safe only behind
        a waiter that is stuck, and for that waiter once it is the last client.

        Without such a waiter, any session may become one before its kill arrives. KILL SOFT closes the connection and
        lets the commit wait. It is used only then, because not even a shutdown ends that wait.
        """
        stuck = self._stuck_waiters()
        killed = set[int]()
        for _ in range(KILL_ROUNDS):  # if administrators keep logging in, the waiter stays
            sessions = read_sessions(self._server)
            stuck &= _waiters(sessions)
            # A session is also listed as killed after KILL QUERY, which leaves it connected.
            clients = {one.id for one in sessions if is_or_was_client(one, self.cluster)} - killed
            if not (others := clients - stuck):
                if clients:
                    self._kill_waiters(clients, max(one.id for one in sessions), deadline)
                return
            self._kill("KILL" if stuck else "KILL SOFT", others, deadline)
            killed |= others

    def _stuck_waiters(self) -> set[int]:
        stuck = _waiters(read_sessions(self._server))
        for _ in polling(_STUCK_AFTER, _STUCK_POLL_INTERVAL):
            if not stuck:
                break
            stuck &= _waiters(read_sessions(self._server))
        return stuck

    def _kill(self, verb: str, ids: Collection[int], deadline: float | None) -> None:
        # One batch: a thousand round trips would be slow.
        kills = " ".join(f"{verb} {number};" for number in sorted(ids))
        if kills:
            self.execute(deadline, _kill_block(kills))

    def _kill_waiters(self, ids: Collection[int], last_id: int, deadline: float | None) -> None:
        """Kill the stuck waiters. A privileged client may have reconnected and queued a commit since the listing that
        ended with `last_id`, so the server looks for such clients itself, in the same batch.
        """
        later = f"FOR later IN ({later_clients_sql(self.cluster, last_id)}) DO KILL later.ID; END FOR;"
        waiters = " ".join(f"KILL {number};" for number in sorted(ids))
        self.execute(deadline, _kill_block(later), _kill_block(waiters))

    def fence_for_shutdown(self, deadline: float | None = None) -> None:
        # A shutdown ends the wait for an acknowledgement, so no commit may begin. tx_read_only binds administrators
        # too. It is of no use in other fences, because an applier that starts under it fails.
        self._set(deadline, {"tx_read_only": "1"})
        self.fence(deadline)

    def _undo_fence_for_shutdown(self) -> list[str]:
        is_set = read_variables(self._server, ["tx_read_only"]).get("tx_read_only") == "ON"
        return ["SET GLOBAL tx_read_only = 0"] if is_set and self.is_drained() else []

    def set_read_only(self, deadline: float | None = None) -> None:
        super().set_read_only(deadline)
        if self._scheduler_state() == "ON":
            self._set(deadline, {"event_scheduler": "0"})  # read_only does not stop events that are defined by root

    def make_writable(self, deadline: float | None = None, *, events: bool = False) -> None:
        wanted = init_connect.wants_scheduler(read_variables(self._server, ["init_connect"]).get("init_connect", ""))
        super().make_writable(deadline, events=events or wanted)

    def reset_replication(self, deadline: float | None = None) -> None:
        names = [channel.name for channel in read_channels(self._server)] or [""]
        self.stop_replication(deadline)
        self.execute(deadline, *map(self.dialect.delete_channel, names))

    def replicate(self, upstream: Upstream, password: str, deadline: Callable[[], float | None]) -> None:
        account: Options = {"HOST": upstream.host, "PORT": upstream.port, "USER": upstream.user, "PASSWORD": password}
        dialect = self.dialect
        options = {
            **account,
            "SSL": int(upstream.tls),
            "AUTO_POSITION": 1,
            **supported_options(dialect, upstream.options),
        }
        # Stop first: a running applier would move the position.
        self._control_replication(deadline(), dialect.stop_replica())
        # A dry run describes an old source, and all that a source has is in its binlog.
        position = self._server.after_changes(self._last_position, "@@GLOBAL.gtid_binlog_pos")
        statements = f"SET GLOBAL gtid_slave_pos = {position}", dialect.change_source(options), dialect.start_replica()
        try:
            self.execute(deadline(), *statements)
        except QueryError as error:
            if error.code != ER.MASTER_INFO:
                raise
            # A crash has damaged the channel's files. This deletes them, and leaves named channels alone.
            self.execute(deadline(), dialect.delete_channel(), *statements)

    def _last_position(self) -> str:
        """Return the position after the server's last transaction, as SQL."""
        # Its own writes are only in its binlog, and gtid_current_pos finds them only under its current server_id.
        return quote(str(read_gtids(self._server).highest()))

    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        dialect = self.dialect
        name = self._first_channel().name
        self._control_replication(deadline(), dialect.stop_replica(name))
        channel = self._first_channel()
        options: dict[str, str | float] = {"HOST": node.host, "PORT": node.port}
        if not channel.by_gtid and channel.applied.file:  # a new address would reset the position
            options |= {"LOG_FILE": channel.applied.file, "LOG_POS": channel.applied.offset}
        self.execute(deadline(), dialect.change_source(options, name), dialect.start_replica(name))

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        position = ",".join(map(str, MariadbState.expect(gtids).position().values()))
        return self._server.required_value(f"SELECT MASTER_GTID_WAIT('{position}', {seconds})") == "0"
