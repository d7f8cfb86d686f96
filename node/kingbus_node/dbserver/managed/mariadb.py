"""The statements that fence and promote a MariaDB server."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from types import MappingProxyType
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.dbserver import init_connect
from kingbus_node.dbserver.dialect import Options, quote
from kingbus_node.dbserver.facts.channels import read_channels, supported_options
from kingbus_node.dbserver.facts.gtids import read_gtids
from kingbus_node.dbserver.facts.sessions import ServerSession
from kingbus_node.dbserver.facts.variables import read_variables
from kingbus_node.dbserver.managed.base import ManagedServer
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.util.addresses import Address

_IGNORED_KILL_ERRORS: Final = "1094, 1095"
"""ER_NO_SUCH_THREAD, ER_KILL_DENIED_ERROR: the session has already ended, or has more privileges than ours."""


class MariadbServer(ManagedServer):
    _read_only = MappingProxyType({"read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})
    _fenced = MappingProxyType({"init_connect": init_connect.FENCED_SQL})
    _unfenced = MappingProxyType({"init_connect": init_connect.UNFENCED_SQL})

    def _kill(self, sessions: Sequence[ServerSession], deadline: float | None) -> None:
        # One batch: a thousand round trips would be slow.
        kills = " ".join(f"KILL {session.id};" for session in sessions)
        if kills:
            self.execute(
                deadline, f"BEGIN NOT ATOMIC DECLARE CONTINUE HANDLER FOR {_IGNORED_KILL_ERRORS} BEGIN END; {kills} END"
            )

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
        self.execute(
            deadline(),
            f"SET GLOBAL gtid_slave_pos = {position}",
            dialect.change_source(options),
            dialect.start_replica(),
        )

    def _last_position(self) -> str:
        """Return the position after the server's last transaction, as SQL."""
        # Its own writes are only in its binlog, and gtid_current_pos finds them only under its current server_id.
        return quote(str(read_gtids(self._server).highest()))

    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        dialect, name = self.dialect, self._first_channel().name
        self._control_replication(deadline(), dialect.stop_replica(name))
        channel = self._first_channel()
        options: dict[str, str | float] = {"HOST": node.host, "PORT": node.port}
        if not channel.by_gtid and channel.applied.file:  # a new address would reset the position
            options |= {"LOG_FILE": channel.applied.file, "LOG_POS": channel.applied.offset}
        self.execute(deadline(), dialect.change_source(options, name), dialect.start_replica(name))

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        position = ",".join(map(str, MariadbState.expect(gtids).position().values()))
        return self._server.required_value(f"SELECT MASTER_GTID_WAIT('{position}', {seconds})") == "0"
