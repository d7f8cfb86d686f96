"""Imitations of database operators: their settings and their SQL on three stock servers, behind a moving address.

The steps follow MOCO's ``clustering/operations.go`` and ``pkg/dbop``, and mariadb-operator's
``pkg/controller/replication``, as of July 2026. No operator runs here.
"""

import itertools
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress

import pymysql

from kingbus_node.demo.servers.instance import REPLICATION_USER, Options, Server, connect, text
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from support.testbeds.fixtures import Pool

_DAY = 86_400_000  # in milliseconds


class ImitatedOperator:
    """A primary and two semi-synchronous replicas. Kingbus connects to `service`, and clients to the primary."""

    release: str
    options: Options

    def __init__(self, pool: Pool, options: Options | None = None) -> None:
        self.primary, *self.replicas = (pool.server(self.release, {**self.options, **(options or {})}) for _ in "abc")
        self.service = pool.proxy(self.primary.port)
        self.seen: list[int] = []
        """The rows of shop.orders whose commit a client has seen succeed."""
        self._ids = itertools.count(1)
        self._promote(self.primary)
        self.primary.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
            "CREATE USER app",
            "GRANT INSERT ON shop.* TO app",
        )

    @contextmanager
    def writing(self) -> Iterator[None]:
        done = threading.Event()
        # Daemons, because a client of a fenced primary waits until that server is gone.
        for _ in range(2):
            threading.Thread(target=self._write, args=(done,), daemon=True).start()
        try:
            yield
        finally:
            done.set()

    def _write(self, done: threading.Event) -> None:
        while not done.wait(0.05):
            with suppress(pymysql.MySQLError), closing(connect(self.primary.port, user="app", password="")) as client:
                while not done.wait(0.02):
                    client.query(f"INSERT INTO shop.orders VALUES ({(key := next(self._ids))})")
                    self.seen.append(key)

    def wait_for_commits(self) -> None:
        wanted = len(self.seen) + 10
        wait_until(lambda: len(self.seen) >= wanted, 90, "clients to commit")

    def lost_commits(self) -> set[int]:
        return set(self.seen) - {key for (key,) in self.primary.sql("SELECT id FROM shop.orders")}

    def switch_over(self) -> None:
        """Promote the first replica. The Service keeps its connections to the demoted server."""
        with self._writes_stopped():
            for replica in self.replicas:
                wait_caught_up(self.primary, replica)
        new, self.replicas = self.replicas[0], [*self.replicas[1:], self.primary]
        self._promote(new)

    def stop_receivers(self) -> None:
        """Fence the primary: none of its commits is acknowledged from now on."""
        for replica in self.replicas:
            replica.sql("STOP REPLICA IO_THREAD")

    def fail_over(self) -> None:
        """Promote the replica that has received the most."""
        self.stop_receivers()
        new = max(self.replicas, key=self._apply_relay_log)
        self.replicas.remove(new)
        self._promote(new)

    def _promote(self, new: Server) -> None:
        self._configure(new)
        self.primary, self.service.target_port = new, new.port

    def _configure(self, primary: Server) -> None:
        raise NotImplementedError

    def _writes_stopped(self):
        raise NotImplementedError

    def _apply_relay_log(self, replica: Server) -> int:
        """Wait until a replica has applied all that it has received, and return a measure of its progress."""

        def is_applied() -> bool:
            (row,) = replica.table("SHOW REPLICA STATUS")
            return self._has_applied(replica, row)

        wait_until(is_applied, 90, f"{replica!r} to apply its relay log")
        return int(text(replica.value("SELECT COUNT(*) FROM shop.orders")))

    def _has_applied(self, replica: Server, status) -> bool:
        raise NotImplementedError


class Moco(ImitatedOperator):
    release = "mysql-8.4"
    options: Options = {  # noqa: RUF012
        "plugin-load-add": "semisync_master.so;semisync_slave.so",
        "binlog-transaction-compression": "ON",
        "transaction-isolation": "READ-COMMITTED",
    }

    def _configure(self, primary: Server) -> None:
        primary.sql(
            f"SET GLOBAL rpl_semi_sync_master_timeout = {_DAY}, GLOBAL rpl_semi_sync_master_wait_for_slave_count = 1",
            "SET GLOBAL rpl_semi_sync_master_enabled = ON",
        )
        for replica in self.replicas:
            replica.sql(
                "SET GLOBAL super_read_only = ON",
                "SET GLOBAL rpl_semi_sync_slave_enabled = ON, GLOBAL rpl_semi_sync_master_enabled = OFF",
            )
            replicate(replica, Upstream(primary.port))
        primary.sql("STOP REPLICA", "RESET REPLICA", "SET GLOBAL read_only = OFF")

    @contextmanager
    def _writes_stopped(self) -> Iterator[None]:
        """MOCO ends all sessions but those of its own accounts, one of which Kingbus uses."""
        self.primary.sql("SET GLOBAL super_read_only = ON")
        others = f"user NOT IN ('root', '{REPLICATION_USER}', 'system user', 'event_scheduler')"
        for (session,) in self.primary.sql(f"SELECT id FROM information_schema.processlist WHERE {others}"):
            with suppress(pymysql.MySQLError):  # it has ended
                self.primary.sql(f"KILL CONNECTION {session}")
        yield

    def _has_applied(self, replica: Server, status) -> bool:
        """A transaction that has arrived only in part is in neither set."""
        return replica.value(f"SELECT GTID_SUBSET('{text(status['Retrieved_Gtid_Set'])}', @@gtid_executed)") == 1


class MariadbOperator(ImitatedOperator):
    """It ends no session, and deletes the binlogs of each server that it makes a replica."""

    release = "mariadb-11.8"
    options: Options = {  # noqa: RUF012
        "log-slave-updates": "OFF",
        "gtid-strict-mode": "ON",
        "rpl-semi-sync-slave-enabled": "ON",
        "rpl-semi-sync-master-timeout": _DAY,
    }
    before_reset = staticmethod(lambda: None)
    """Called before the binlogs are deleted."""
    _is_synced = True  # the replicas have all that the former primary wrote

    def _configure(self, primary: Server) -> None:
        primary.sql("STOP SLAVE", "RESET SLAVE ALL")
        if not executed_gtids(primary):  # or else the server refuses, and the operator goes on
            primary.sql("SET GLOBAL gtid_slave_pos = ''")
        # The operator writes its replication account again, which is the new primary's first transaction.
        primary.sql("SET GLOBAL read_only = OFF", f"GRANT REPLICATION SLAVE ON *.* TO {REPLICATION_USER}")
        position = executed_gtids(primary)
        self.before_reset()
        for replica in self.replicas:
            start = position if self._is_synced else text(replica.value("SELECT @@gtid_slave_pos"))
            replica.sql(
                "STOP SLAVE",
                # The operator leaves semi-sync on, and lets an applier that logs wait for its timeout.
                "SET GLOBAL rpl_semi_sync_master_enabled = OFF",
                "RESET MASTER",
                f"SET GLOBAL gtid_slave_pos = '{start}'",
                "SET GLOBAL read_only = ON",
            )
            replicate(replica, Upstream(primary.port))
        primary.sql("SET GLOBAL rpl_semi_sync_master_enabled = ON")

    def fail_over(self) -> None:
        self._is_synced = False
        super().fail_over()
        self._is_synced = True

    @contextmanager
    def _writes_stopped(self) -> Iterator[None]:
        with closing(self.primary.connect()) as session:
            session.query("FLUSH TABLES WITH READ LOCK")
            session.query("SET GLOBAL read_only = ON")
            yield

    def _has_applied(self, replica: Server, status) -> bool:
        return text(status["Gtid_IO_Pos"]) == text(replica.value("SELECT @@gtid_slave_pos"))
