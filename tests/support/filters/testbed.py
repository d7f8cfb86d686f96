"""A source, a node with filtered users, and replicas that read through recording proxies."""

from collections.abc import Callable, Iterable, Mapping
from contextlib import closing
from dataclasses import dataclass

import yaml

from kingbus_node.binlog.constants import FIRST_POSITION, EventType, Flavor
from kingbus_node.demo.nodes.node_process import Settings
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server, text
from kingbus_node.demo.servers.replication import (
    FilePosition,
    Upstream,
    executed_gtids,
    replicate,
    status,
    wait_caught_up,
)
from kingbus_node.demo.waiting import wait_until
from support.filters.markers import marked_tables, occurring
from support.filters.model import Table, quoted
from support.filters.recording import RecordingProxy, event_type, readable, split_events
from support.servers.switching import replica_keyword
from support.testbeds.chain import Chain
from support.testbeds.fixtures import Pool
from support.workloads.workload import Workload

Users = Mapping[str, Mapping[str, object]]
"""The keys of each user in the users file, besides its name and password."""
Allows = Callable[[Table], bool]

_LOAD_DATA: Options = {"secure-file-priv": ""}
_SYSTEM = "('mysql', 'sys', 'information_schema', 'performance_schema')"


@dataclass(frozen=True, slots=True)
class Replica:
    server: Server
    proxy: RecordingProxy

    def follow(self, user: str, start: FilePosition | None = None) -> Replica:
        """Replicate as `user`, by GTID or from `start`, with ten heartbeats a second."""
        prefix = "SOURCE" if replica_keyword(self.server) == "REPLICA" else "MASTER"
        options = f", {prefix}_SSL = 0, {prefix}_HEARTBEAT_PERIOD = 0.1"
        self.proxy.spared = _uninterruptible(self.server, by_gtid=start is None)
        # If MariaDB reconnects within a statement's rows, to any source, it stops with error 1595 by position, and
        # sometimes crashes by GTID.
        self.proxy.whole_statements = self.server.flavor is Flavor.MARIADB
        replicate(self.server, Upstream(self.proxy.port, user), start, options=options)
        return self

    def wait_heartbeat(self) -> None:
        before = self.proxy.heartbeats
        wait_until(lambda: self.proxy.heartbeats > before, 60, "a heartbeat", found=lambda: status(self.server))

    def wait_stopped(self) -> str:
        """Wait until the receiver has stopped, and return its error."""

        def error() -> str:
            now = status(self.server)
            assert now is not None
            return now.io_error if now.io_running == "No" else ""

        return wait_until(error, 60, "the receiver to stop", found=lambda: status(self.server))


def _uninterruptible(replica: Server, *, by_gtid: bool) -> list[bytes]:
    """Return texts of the transactions in which a replica cannot resume, with or without a filter."""
    if replica.flavor is Flavor.MARIADB:
        return []
    # MySQL applies a MyISAM change twice by GTID, and stops with error 1766 by position. By GTID, parallel workers end
    # a partial transaction with ROLLBACK, which XA refuses with error 1399.
    workers = replica.value(f"SELECT @@{replica_keyword(replica)}_parallel_workers")
    return [b"_myisam", b"XA START"] if by_gtid and workers else [b"_myisam"]


class FilterTestbed:
    """Starts a source that logs the text of row changes too, and a node. All users have the same password."""

    def __init__(
        self, pool: Pool, release: str, users: Users, options: Options | None = None, settings: Settings | None = None
    ) -> None:
        self._pool = pool
        self._proxies: list[RecordingProxy] = []
        self._users_file = pool.directory / f"users-{release}.yaml"
        self.set_users(users)
        texts = "binlog-annotate-row-events" if release.startswith("mariadb") else "binlog-rows-query-log-events"
        self.source = pool.server(release, {**_LOAD_DATA, texts: "ON", **(options or {})})
        settings = settings or {}
        serve = {"users_file": str(self._users_file), **settings.get("serve", {})}
        self.node = pool.node(self.source, {**settings, "serve": serve})

    def close(self) -> None:
        for proxy in self._proxies:
            proxy.close()

    def set_users(self, users: Users) -> None:
        everyone = {REPLICATION_USER: {}, **users}
        listed = [{"user": user, "password": REPLICATION_PASSWORD, **keys} for user, keys in everyone.items()]
        partial = self._users_file.with_suffix(".partial")
        partial.write_text(yaml.safe_dump(listed))
        partial.replace(self._users_file)

    def proxy(self, seed: int = 0) -> RecordingProxy:
        self._proxies.append(RecordingProxy(self.node.port, seed))
        return self._proxies[-1]

    def replica(self, options: Options | None = None, seed: int = 0) -> Replica:
        """Start a server of the source's release, which does not replicate yet."""
        server = self._pool.server(self.source.binaries.release.name, {**_LOAD_DATA, **(options or {})})
        return Replica(server, self.proxy(seed))

    def wait_node(self) -> None:
        Chain(self._pool, Workload(self.source), self.node).wait_node()

    def source_events(self) -> list[bytes]:
        files = (self.source.data / name for name in self.source.binary_logs())
        return [event for file in files for event in split_events(file.read_bytes()[FIRST_POSITION:])]

    def assert_has_only(self, replica: Replica, allows: Allows) -> None:
        """Wait for the replica. Assert that it has all GTIDs, and the allowed tables with their rows and no others."""
        wait_caught_up(self.source, replica.server)
        if self.source.flavor is Flavor.MARIADB and replica.server.table("SHOW SLAVE STATUS")[0]["Using_Gtid"] == "No":
            # After a reconnect within a transaction, gtid_slave_pos has its GTID before it is committed.
            file, end = self.source.sql("SHOW MASTER STATUS")[0][:2]
            assert replica.server.value(f"SELECT MASTER_POS_WAIT('{text(file)}', {end}, 60)") not in (None, -1)
        now = status(replica.server)
        assert now is not None
        assert now.gtids.replace("\n", "") == executed_gtids(self.source)
        # MariaDB's position does not show a hole.
        assert _mariadb_gtids(replica.proxy.events) == _mariadb_gtids(self.source_events())
        found, expected = contents(replica.server), contents(self.source, allows)
        assert found.keys() == expected.keys()
        for table, content in expected.items():
            assert found[table] == content, table
        assert replica.server.sql("XA RECOVER") == []

    def assert_received_only(self, received: Iterable[bytes], allows: Allows, secrets: Iterable[bytes] = ()) -> None:
        """Assert that `received` has the marker of every allowed table, and no other marker or secret of the binlog."""
        pieces, written = list(received), list(readable(self.source_events()))
        tables = marked_tables(written)
        allowed = set(filter(allows, tables))
        assert set() < allowed < tables
        assert marked_tables(pieces) == allowed
        assert occurring(secrets, written) == set(secrets)
        assert occurring(secrets, pieces) == set()


def contents(server: Server, allows: Allows = lambda _table: True) -> dict[Table, tuple[list, list]]:
    """Return the columns and the rows of the tables. A long value is replaced by its hash."""
    columns: dict[Table, list] = {}
    found = {}
    with closing(server.connect()) as connection, connection.cursor() as cursor:
        cursor.execute(
            "SELECT table_schema, table_name, column_name, column_type, column_key FROM information_schema.columns"
            f" WHERE table_schema NOT IN {_SYSTEM} ORDER BY ordinal_position"
        )
        for database, name, *column in cursor.fetchall():
            columns.setdefault(Table(text(database), text(name)), []).append(column)
        for table in filter(allows, columns):
            names = (quoted(column[0]) for column in columns[table])
            values = ", ".join(f"IF(LENGTH({one}) > 200, SHA2({one}, 256), BINARY {one})" for one in names)
            cursor.execute(f"SELECT {values} FROM {table} ORDER BY id")
            found[table] = columns[table], list(cursor.fetchall())
    return found


def _mariadb_gtids(events: Iterable[bytes]) -> set[bytes]:
    """Return the sequence number and domain of each GTID event."""
    return {event[19:31] for event in events if event_type(event) == EventType.MARIADB_GTID}


def parallel_options(server: Server) -> Options:
    """Return the options for a replica of `server` with four parallel workers."""
    if server.flavor is Flavor.MARIADB:
        return {"slave-parallel-threads": 4, "slave-parallel-mode": "optimistic"}
    if server.binaries.release.is_mysql_5:
        return {
            "slave-parallel-workers": 4,
            "slave-parallel-type": "LOGICAL_CLOCK",
            "slave-pending-jobs-size-max": "128M",
        }
    return {"replica-parallel-workers": 4}


def semi_sync_options(server: Server) -> Options:
    """Return the options for a semi-sync replica of `server` with one applier."""
    if server.flavor is Flavor.MARIADB:
        return {"rpl-semi-sync-slave-enabled": "ON"}
    if server.binaries.release.is_mysql_5:
        return {"plugin-load-add": "semisync_slave.so", "loose-rpl-semi-sync-slave-enabled": "ON"}
    return {
        "plugin-load-add": "semisync_replica.so",
        "loose-rpl-semi-sync-replica-enabled": "ON",
        "replica-parallel-workers": 0,
    }
