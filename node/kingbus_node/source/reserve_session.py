"""A reserve session: logged in to the source and checked, so that a dump can start on it while commits wait.

On MySQL, a waiting account statement holds a lock that every login needs, and also SHOW STATUS, SHOW VARIABLES, KILL
and COM_REGISTER_SLAVE. So `open` does all of those in advance, and `activate` sends only what needs no such lock.

With MariaDB's thread pool, waiting commits keep the pool's threads, and any command queues behind the application's for
minutes. There the session reserves a thread, which lasts for one command. So it has a second connection: one is for the
check of the source's history, and one for the dump.
"""

from collections.abc import Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, field, replace
from typing import Final, Self

from kingbus_node.binlog.mariadb import MariadbState
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.client.connection import ServerConnection
from kingbus_node.dbserver.client.requests import register_slave
from kingbus_node.dbserver.dialect import quote
from kingbus_node.dbserver.errors import Disconnected, Refused
from kingbus_node.dbserver.facts.binlog_files import read_gtid_purged
from kingbus_node.dbserver.facts.gtids import ServerGtids, read_gtids
from kingbus_node.dbserver.facts.identity import read_identity
from kingbus_node.dbserver.facts.variables import read_variable
from kingbus_node.dbserver.reserved_connection import check_room
from kingbus_node.dbserver.semi_sync_dumps import enough_other_replicas, mark_dump
from kingbus_node.source.checks import ReplicaIdentity, SourceInfo, check_and_register, refusing_bad_replies
from kingbus_node.source.errors import OtherServer
from kingbus_node.source.other_replicas import lock_group, may_stop_acknowledging
from kingbus_node.source.resume import read_last_file
from kingbus_node.store.log import Log
from kingbus_node.store.metadata import Metadata

_IDLE_TIMEOUT: Final = 3600  # seconds after which the source ends a session that could not be renewed
_SCAN_TIMEOUT: Final = 15.0  # seconds for BINLOG_GTID_POS, which reads a binlog file from its start


@dataclass(slots=True)
class ReserveSession:
    """One thread uses it at a time. Its methods raise ServerError."""

    connection: ServerConnection
    settings: SourceSettings
    replica: ReplicaIdentity
    info: SourceInfo
    checker: ServerConnection | None = None  # the second connection, with a thread pool
    gtid_positions: dict[tuple[str, int], MariadbState | None] = field(default_factory=dict)
    """MariaDB's GTID position at the log's end, by file and offset, once `activate` has found it."""

    @classmethod
    def open(
        cls,
        connect: Callable[[], ServerConnection],
        settings: SourceSettings,
        replica: ReplicaIdentity,
        heartbeat: float,
        metadata: Metadata,
        replaces: Self | None,
    ) -> Self:
        """Log in to the log's source, and check it as for a dump. The caller closes `replaces` afterwards."""
        identity = metadata.source.key

        def log_in() -> ServerConnection:
            connection = stack.enter_context(closing(connect()))
            if read_identity(connection).key != identity:
                raise OtherServer(f"{connection.endpoint} did not lead to the expected server, {identity}")
            return connection

        with ExitStack() as stack:
            connection = log_in()
            replica = replica.for_dump(connection.dialect)
            info = check_and_register(connection, settings, replica, heartbeat, None, register=False)
            if not info.semi_sync or info.semi_sync_dormant:
                raise Disconnected("the source has semi-sync off")
            session = cls(connection, settings, replica, info)
            with refusing_bad_replies(connection):
                if may_stop_acknowledging(settings) and enough_other_replicas(
                    connection, replica.uuid, all_marked=True
                ):
                    raise Refused("the source has other semi-sync replicas")
                if info.dialect.is_mariadb and read_variable(connection, "thread_handling") == "pool-of-threads":
                    session.checker = log_in()
                check_room(connection, 0 if replaces is None else len(replaces.connections))
                session._prepare()
            stack.pop_all()
            return session

    @property
    def reserves_threads(self) -> bool:
        """Whether each connection may be sent only one command."""
        return self.checker is not None

    @property
    def connections(self) -> list[ServerConnection]:
        return [self.connection] if self.checker is None else [self.connection, self.checker]

    def close(self) -> None:
        for connection in self.connections:
            connection.close()

    def _prepare(self) -> None:
        self.connection.query(f"SET SESSION wait_timeout = {_IDLE_TIMEOUT}")
        if not self.info.dialect.is_mariadb:
            self._register()  # SHOW REPLICAS has one row for each server_id, so this adds none
        elif self.reserves_threads:
            self._register()
            self._mark()
            for connection in self.connections:
                connection.reserve_thread(_IDLE_TIMEOUT)

    def activate(self, log: Log) -> SourceInfo:
        """Return the source's facts with its current history, from which the caller plans the dump."""
        connection = self.connection
        with refusing_bad_replies(connection):
            if not self.reserves_threads:
                self._mark()
            if not self.info.dialect.is_mariadb:
                gtids = replace(read_gtids(connection), purged=read_gtid_purged(connection))
                return replace(self.info, gtids=gtids, gtid_mode=read_variable(connection, "GTID_MODE") or "OFF")
            if not self.reserves_threads:
                self._register()
            return replace(self.info, gtids=self._read_mariadb_history(log))

    def _register(self) -> None:
        self.connection.execute(register_slave(self.replica.server_id, self.replica.host, self.replica.port))

    def _mark(self) -> None:
        self.info = replace(self.info, lock=mark_dump(self.connection, lock_group(self.settings, self.replica.uuid)))

    def _read_mariadb_history(self, log: Log) -> ServerGtids:
        """Read the server's identity, its GTIDs and its GTID position at the log's end, all in one statement."""
        server = self.checker or self.connection
        log_gtids = MariadbState.expect(log.state.executed)
        if (last := read_last_file(log)) is None:
            raise OtherServer("the log has been reset")
        file = last.file.source_name
        offset = last.file.end_pos
        # With one domain, the position after a transaction is that transaction's GTID, and the dump compares its bytes.
        domains = {*log_gtids.position(), *MariadbState.expect(self.info.gtids.executed).position()}
        is_known = len(domains) == 1 and bool(last.overlap.gtids)
        if not is_known:
            server.set_timeout(_SCAN_TIMEOUT)
        ((server_id, applied, executed, position),) = server.query(
            "SELECT @@GLOBAL.server_id, @@GLOBAL.gtid_slave_pos, @@GLOBAL.gtid_binlog_state, "
            + ("NULL" if is_known else f"binlog_gtid_pos({quote(file)}, {offset})")
        )
        if server_id != str(self.info.server.server_id):
            raise OtherServer(f"{server.endpoint} has changed its server_id")
        logged = MariadbState.parse(executed or "")
        if not is_known:
            self.gtid_positions[file, offset] = None if position is None else MariadbState.parse(position)
        elif all(logged.has(gtid) for gtid in log_gtids.position().values()):
            self.gtid_positions[file, offset] = log_gtids
        return ServerGtids(logged, applied=MariadbState.parse(applied or ""))
