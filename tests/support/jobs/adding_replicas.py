"""A source with data behind a node, and ways to run ``kingbus replicas add`` on it."""

import contextlib
import itertools
import os
import threading
from collections.abc import Iterator
from functools import partial
from unittest import mock

from click.testing import CliRunner, Result

from kingbus_node.binlog.constants import Flavor
from kingbus_node.binlog.executed import executed_from_json
from kingbus_node.cli import main
from kingbus_node.dbserver.comparison.compare import has_reached
from kingbus_node.dbserver.dba.errors import OperationError, Reason
from kingbus_node.dbserver.dba.session import DbaSession
from kingbus_node.demo.servers.compare import table_sums
from kingbus_node.demo.servers.instance import REPLICATION_PASSWORD, REPLICATION_USER, Options, Server
from kingbus_node.demo.servers.replication import executed_gtids, wait_caught_up
from kingbus_node.demo.waiting import wait_until
from support.commands import KINGBUS
from support.jobs.restoring_into import ArchivedSource
from support.testbeds.fixtures import Pool

RELEASES = ["mysql-8.4", "mariadb-10.11", "mysql-8.0", "mysql-9.7", "mariadb-11.8"]
STOCK_MYSQL: Options = {
    "performance-schema": "ON",
    "gtid-mode": "OFF",
    "enforce-gtid-consistency": "OFF",
    "server-id": 1,
}


def address(server: Server) -> str:
    return f"127.0.0.1:{server.port}"


def contents(server: Server):
    """Return what a replica must have: rows, stored programs, events and accounts."""
    queries = (
        "SELECT routine_name, routine_definition FROM information_schema.routines WHERE routine_schema = 'shop'",
        "SELECT trigger_name FROM information_schema.triggers WHERE trigger_schema = 'shop'",
        "SELECT event_name, definer FROM information_schema.events",
        "SELECT user, host FROM mysql.user",
        "SHOW DATABASES",
    )
    return table_sums(server), *(sorted(server.sql(query)) for query in queries)


def reason_of(result: Result) -> Reason:
    """Return the reason for which a command has failed."""
    error = result.exception
    while error is not None and not isinstance(error, OperationError):
        error = error.__cause__
    assert error is not None, f"{result.exception!r}\n{result.output}"
    return error.reason


@contextlib.contextmanager
def supervised(server: Server) -> Iterator[None]:
    """Restart a server whenever it exits. It must have been started with MYSQLD_PARENT_PID in its environment."""
    is_over = threading.Event()

    def supervise() -> None:
        while not is_over.wait(0.1):
            server.start()

    thread = threading.Thread(target=supervise)
    thread.start()
    try:
        yield
    finally:
        is_over.set()
        thread.join()


class Shop(ArchivedSource):
    """A source with tables, stored programs, an event and an account. Unless `logged`, they have no GTIDs."""

    def __init__(self, pool: Pool, release: str, *, logged: bool = True, options: Options | None = None) -> None:
        super().__init__(pool, release, options)
        self.is_mysql = self.source.flavor is Flavor.MYSQL
        self.password_file = self.directory / "repl.password"
        self.password_file.write_text(f"{REPLICATION_PASSWORD}\n")
        self.source.sql(
            f"SET sql_log_bin = {int(logged)}",
            "CREATE DATABASE shop CHARACTER SET utf8mb4",
            "CREATE TABLE shop.orders (id INT AUTO_INCREMENT PRIMARY KEY, note TEXT, photo BLOB)",
            "CREATE TABLE shop.log (id INT PRIMARY KEY)",
            "CREATE TRIGGER shop.logs AFTER INSERT ON shop.orders FOR EACH ROW INSERT INTO shop.log VALUES (NEW.id)",
            "CREATE PROCEDURE shop.buy() INSERT INTO shop.orders (note, photo) VALUES ('✓', X'00FF27')",
            "CREATE EVENT shop.nightly ON SCHEDULE EVERY 1 DAY STARTS '2037-01-01' DO DELETE FROM shop.log",
            "CREATE USER app IDENTIFIED BY 'sells'",
            "GRANT SELECT, INSERT ON shop.* TO app",
            "CALL shop.buy()",
        )

    def arguments(self, server: Server, *options: str) -> list[str]:
        account = ["--user", REPLICATION_USER, "--password-file", str(self.password_file)]
        access = ["--defaults-file", str(self.login), "--admin", f"127.0.0.1:{self.node.admin_port}"]
        return ["replicas", "add", address(server), *account, *access, *options]

    def add_command(self, server: Server, *options: str) -> list[str]:
        return [*KINGBUS, *self.arguments(server, *options)]

    def try_add(self, server: Server, *options: str) -> Result:
        """Run the command in this process, so that a failure has its reason."""
        parse = partial(executed_from_json, self.source.flavor)
        goal = parse(executed_gtids(self.source))
        wait_until(lambda: has_reached(parse(self.node.executed_gtids()), goal), 90, "the node to catch up")
        with mock.patch.dict(os.environ, PATH=self.environment["PATH"]):
            return CliRunner().invoke(main, self.arguments(server, *options), standalone_mode=False)

    def add(self, server: Server, *options: str) -> Result:
        result = self.try_add(server, *options)
        if result.exception is not None:
            raise AssertionError(result.output) from result.exception
        return result

    def dumping(self, donor: Server | None = None) -> tuple[str, ...]:
        return "--from", address(donor or self.source), "--method", "dump"

    def assert_replica(self, server: Server) -> None:
        """Assert that the server follows the source, is read-only, and has its data and GTIDs and nothing else."""
        self.source.sql("CALL shop.buy()", "GRANT UPDATE ON shop.* TO app")
        wait_caught_up(self.source, server)
        assert contents(server) == contents(self.source)
        gtids = executed_gtids(server) if self.is_mysql else server.value("SELECT @@gtid_slave_pos")
        assert gtids == executed_gtids(self.source)
        assert server.value("SELECT @@super_read_only" if self.is_mysql else "SELECT @@read_only") == 1
        assert str(server.value("SELECT status FROM information_schema.events")).endswith("SIDE_DISABLED")
        server.connect(user="app", password="sells").close()


class Killed(BaseException):
    pass


def add_with_kills(shop: Shop, server: Server, *options: str) -> int:
    """Let each run send one more batch of statements than the last before it is killed. Return the number of kills."""
    real_run = DbaSession.run
    for allowed in itertools.count():
        left = iter(range(allowed))

        def run_or_die(session: DbaSession, *statements: str, left=left, **limits: float) -> None:
            if statements and next(left, None) is None:
                raise Killed
            real_run(session, *statements, **limits)

        with contextlib.suppress(Killed), mock.patch.object(DbaSession, "run", run_or_die):
            shop.add(server, *options)
            break
    return allowed
