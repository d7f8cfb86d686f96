"""The statements that poll, fence and promote a MySQL server."""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.dialect import Options, quote
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.channels import (
    CONNECTION_ERRORS,
    PROBE_CHANNEL,
    ChannelStatus,
    channel_options,
    read_channels,
    supported_options,
)
from kingbus_node.dbserver.facts.identity import ServerIdentity
from kingbus_node.dbserver.facts.variables import Variables, read_persisted
from kingbus_node.dbserver.managed import blockers
from kingbus_node.dbserver.managed.base import RESPONSE_TIMEOUT, ManagedServer
from kingbus_node.dbserver.managed.upstream import Upstream, retries_briefly
from kingbus_node.util.addresses import Address

_POLL_INTERVAL: Final = 0.05
BOOT_TIME: Final = (
    "SELECT UNIX_TIMESTAMP() - CAST(CAST(VARIABLE_VALUE AS UNSIGNED) AS SIGNED) "
    "FROM performance_schema.global_status WHERE VARIABLE_NAME = 'Uptime'"
)
"""The query for when a server started, in Unix seconds.

Both values derive from the time at which the statement began, so no delay or clock step changes the result. Uptime
wraps around if the clock is set to before the start, which the cast undoes.
"""


class MysqlServer(ManagedServer):
    _max_readers = 1  # a new dump thread ends the previous one
    _read_only = MappingProxyType({"super_read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})  # also clears super_read_only
    _fenced = MappingProxyType({"offline_mode": "1"})
    _unfenced = MappingProxyType({"offline_mode": "0"})

    def _backup_blocker(self) -> str:
        holder = blockers.backup_lock_holder(self._server)
        return holder and f"cannot stop replication while {holder} holds LOCK INSTANCE FOR BACKUP: end the backup first"

    def _performance_schema(self, table: str, channel: str) -> Sequence[Mapping[str, str | None]] | None:
        """Return a channel's rows of a replication table, or None if the account lacks the optional SELECT."""
        try:
            return self._server.table(f"SELECT * FROM performance_schema.{table} WHERE CHANNEL_NAME = {quote(channel)}")
        except (QueryError, Refused):
            return None

    def _has_list(self) -> bool | None:
        rows = self._performance_schema("replication_asynchronous_connection_failover", "")
        return None if rows is None else bool(rows)

    def _options(self, channel: ChannelStatus) -> Options:
        options = dict(channel.options)
        for row in self._performance_schema("replication_connection_configuration", channel.name) or ():
            options |= channel_options(self.dialect, row)
        # SHOW REPLICA STATUS does not tell whether the list is in use, but nothing else needs so few retries.
        options.setdefault("CONNECTION_AUTO_FAILOVER", int(retries_briefly(options)))
        return options

    def _unproven_boot(self) -> int | None:
        from_files = self._server.required_value(
            "SELECT COUNT(*) FROM performance_schema.variables_info "
            "WHERE VARIABLE_SOURCE NOT IN ('COMPILED', 'COMMAND_LINE', 'DYNAMIC')"
        )
        if from_files != "0":
            return None
        return int(self._server.required_value(BOOT_TIME))

    def _is_this_cluster(self, replica: ServerIdentity) -> bool:
        return replica.uuid == self._cluster.uuid.lower()

    def _startup_state(self, variables: Variables) -> tuple[bool, bool | None]:
        persisted = read_persisted(self._server)
        fenced = all(persisted.get(name) == "ON" for name in ("super_read_only", "offline_mode"))
        changed = self._server.required_value(
            "SELECT COUNT(*) FROM performance_schema.variables_info WHERE VARIABLE_SOURCE = 'DYNAMIC' "
            "AND VARIABLE_NAME IN ('read_only', 'super_read_only', 'offline_mode')"
        )
        return changed != "0", fenced and variables.get("persisted_globals_load") == "ON"

    def persist_fencing(self) -> None:
        self.execute(None, "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON")

    def reaches(self, endpoint: Address) -> bool:
        """Return whether this server reaches `endpoint`, using a temporary replication channel. The channel's user does
        not exist, so a refused login counts as reachable.
        """
        dialect = self.dialect
        target: Options = {"HOST": endpoint.host, "PORT": endpoint.port, "USER": PROBE_CHANNEL}
        self.execute(
            None,
            dialect.change_source({**target, "CONNECT_RETRY": 1, "RETRY_COUNT": 1}, PROBE_CHANNEL),
            dialect.start_replica(PROBE_CHANNEL, "IO_THREAD"),
        )
        try:
            deadline = time.monotonic() + RESPONSE_TIMEOUT
            while time.monotonic() < deadline:
                for probe in read_channels(self._server, probe=True):
                    if probe.receiver_error.code:
                        return probe.receiver_error.code not in CONNECTION_ERRORS
                time.sleep(_POLL_INTERVAL)
            return False
        finally:
            self.execute(None, dialect.stop_replica(PROBE_CHANNEL), dialect.delete_channel(PROBE_CHANNEL))

    def reset_replication(self, deadline: float | None = None) -> None:
        self.stop_replication(deadline)
        self.execute(deadline, self.dialect.delete_channel())

    def replicate(self, upstream: Upstream, password: str, deadline: Callable[[], float | None]) -> None:
        dialect = self.dialect
        account: Options = {"HOST": upstream.host, "PORT": upstream.port, "USER": upstream.user, "PASSWORD": password}
        security = "SSL" if upstream.tls else "GET_PUBLIC_KEY"
        options = {**account, "AUTO_POSITION": 1, security: 1, **supported_options(dialect, upstream.options)}
        self.stop_replication(deadline())
        self.execute(deadline(), dialect.change_source(options), dialect.start_replica())

    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        # The applier keeps running, so the relay log is kept, and a long transaction delays nothing.
        dialect, name = self.dialect, self._first_channel().name
        self._control_replication(deadline(), dialect.stop_replica(name, "IO_THREAD"))
        channel = self._first_channel()
        options: dict[str, str | float] = {"HOST": node.host, "PORT": node.port}
        if not channel.by_gtid and channel.received.file:  # a new address would reset the position
            options |= {"LOG_FILE": channel.received.file, "LOG_POS": channel.received.offset}
        # Start both threads: a promotion may have stopped the applier too.
        self.execute(deadline(), dialect.change_source(options, name), dialect.start_replica(name))

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        return self._server.required_value(f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtids}', {seconds})") == "0"
