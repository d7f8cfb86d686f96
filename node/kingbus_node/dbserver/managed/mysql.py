"""The statements that fence and promote a MySQL server."""

from collections.abc import Callable
from types import MappingProxyType
from typing import Final

from kingbus_node.binlog.executed import ExecutedSet
from kingbus_node.dbserver.dialect import Options
from kingbus_node.dbserver.errors import QueryError, Refused
from kingbus_node.dbserver.facts.channels import (
    CONNECTION_ERRORS,
    PROBE_CHANNEL,
    read_channels,
    supported_options,
)
from kingbus_node.dbserver.managed.base import RESPONSE_TIMEOUT, START_TIMEOUT, ManagedServer
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.util.addresses import Address
from kingbus_node.util.waiting import polling

_POLL_INTERVAL: Final = 0.05
USUAL_PROBE_SECONDS: Final = RESPONSE_TIMEOUT + 2
"""How long `reaches` takes for a silent server without a timeout. MySQL needs 2 s to stop a channel that connects."""


class MysqlServer(ManagedServer):
    _read_only = MappingProxyType({"super_read_only": "1"})
    _writable = MappingProxyType({"read_only": "0"})  # also clears super_read_only
    _fenced = MappingProxyType({"offline_mode": "1"})
    _unfenced = MappingProxyType({"offline_mode": "0"})

    def persist_fencing(self) -> None:
        self.execute(None, "SET PERSIST_ONLY super_read_only = ON, PERSIST_ONLY offline_mode = ON")

    def unpersist_fencing(self, deadline: float | None = None) -> None:
        self.execute(deadline, "RESET PERSIST IF EXISTS super_read_only", "RESET PERSIST IF EXISTS offline_mode")

    def reaches(self, endpoint: Address, timeout: int | None = None) -> bool:
        """Return whether this server reaches `endpoint`, using a temporary replication channel. The channel's user does
        not exist, so a refused login counts as reachable.
        """
        dialect = self.dialect
        target: Options = {"HOST": endpoint.host, "PORT": endpoint.port, "USER": PROBE_CHANNEL}
        self.execute(None, dialect.change_source({**target, "CONNECT_RETRY": 1, "RETRY_COUNT": 1}, PROBE_CHANNEL))
        try:
            self._start_probe(timeout)
            for _ in polling(RESPONSE_TIMEOUT, _POLL_INTERVAL):
                for probe in read_channels(self._server, probe=True):
                    if probe.receiver_error.code:
                        return probe.receiver_error.code not in CONNECTION_ERRORS
            return False
        finally:
            self.execute(None, dialect.stop_replica(PROBE_CHANNEL), dialect.delete_channel(PROBE_CHANNEL))

    def _start_probe(self, timeout: int | None) -> None:
        """Start the temporary channel. Its only timeout is replica_net_timeout, which it reads once, as it starts."""
        start = self.dialect.start_replica(PROBE_CHANNEL, "IO_THREAD")
        if timeout is None:
            self.execute(None, start)
            return
        own = int(self._server.required_value("SELECT @@GLOBAL.replica_net_timeout"))
        restore = f"SET GLOBAL replica_net_timeout = {own}"
        try:
            # One batch, so that the server gets its own value back even if this node dies meanwhile.
            self.execute(None, f"SET GLOBAL replica_net_timeout = {timeout}", start, "DO SLEEP(0.1)", restore)
        except QueryError, Refused:
            self.execute(None, restore)
            raise

    def reset_replication(self, deadline: float | None = None) -> None:
        self.stop_replication(deadline)
        self.execute(deadline, self.dialect.delete_channel())

    def replicate(self, upstream: Upstream, password: str, deadline: Callable[[], float | None]) -> None:
        dialect = self.dialect
        account: Options = {"HOST": upstream.host, "PORT": upstream.port, "USER": upstream.user, "PASSWORD": password}
        security = "SSL" if upstream.tls else "GET_PUBLIC_KEY"
        options = {**account, "AUTO_POSITION": 1, security: 1, **supported_options(dialect, upstream.options)}
        self.stop_replication(deadline())
        self.execute(deadline(), dialect.change_source(options), dialect.start_replica(), timeout=START_TIMEOUT)

    def repoint(self, node: Address, deadline: Callable[[], float]) -> None:
        # The applier keeps running, so the relay log is kept, and a long transaction delays nothing.
        dialect = self.dialect
        name = self._first_channel().name
        self._control_replication(deadline(), dialect.stop_replica(name, "IO_THREAD"))
        channel = self._first_channel()
        options: dict[str, str | float] = {"HOST": node.host, "PORT": node.port}
        if not channel.by_gtid and channel.received.file:  # a new address would reset the position
            options |= {"LOG_FILE": channel.received.file, "LOG_POS": channel.received.offset}
        # Start both threads: a promotion may have stopped the applier too.
        self.execute(
            deadline(), dialect.change_source(options, name), dialect.start_replica(name), timeout=START_TIMEOUT
        )

    def await_applied(self, gtids: ExecutedSet, seconds: int) -> bool:
        return self._server.required_value(f"SELECT WAIT_FOR_EXECUTED_GTID_SET('{gtids}', {seconds})") == "0"
