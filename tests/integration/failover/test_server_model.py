"""The simulator's model of a server behaves as real servers do: the same steps give the same results on both."""

import socket
from contextlib import suppress
from random import Random

import pymysql
import pytest
from simulation.failover import server as model
from simulation.failover.network import Network
from simulation.failover.scheduler import Scheduler
from support.failover.testbed import MARIADB, MYSQL, MYSQL_8_0

from kingbus_node.binlog.executed import executed_set
from kingbus_node.config.schema import SourceSettings
from kingbus_node.dbserver.errors import Disconnected, ServerError
from kingbus_node.dbserver.managed.cluster_sessions import read_clients
from kingbus_node.dbserver.managed.connect import connect_admin
from kingbus_node.dbserver.managed.upstream import Upstream
from kingbus_node.demo.servers.managed import ADMIN_PASSWORD, ADMIN_USER, APPLICATION, START_FENCED, accounts
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until
from kingbus_node.util import runtime
from kingbus_node.util.addresses import Address
from kingbus_node.util.threads import in_thread

STEPS = [
    *("persist_fencing", "make_writable", "write", "await_own_writes", "set_read_only", "write", "make_writable"),
    *("enable_semi_sync", "write", "disable_semi_sync"),  # which reports the waiting commit as successful
    *("enable_semi_sync", "write", "set_read_only", "fence", "write", "restart", "write"),
    *("make_writable", "enable_semi_sync", "write", "disconnect", "disable_semi_sync", "fence"),
    *("drain", "make_writable", "undo_drain", "unfence", "make_writable"),
    *("replicate", "stop_replication", "start_replication", "reset_replication"),
    *("enable_semi_sync", "change_account"),
]


def in_time():
    return runtime.monotonic() + 60


class Subject:
    """A step is a method of this class, or else of `ManagedServer`."""

    def take(self, step):
        try:
            with self.connect() as self.admin:
                return getattr(self, step)() if hasattr(self, step) else getattr(self.admin, step)(in_time())
        except ServerError as error:
            return type(error).__name__, getattr(error, "code", None)

    def persist_fencing(self):
        self.admin.persist_fencing()

    def await_own_writes(self):
        return self.admin.await_applied(self.admin.poll().gtids.executed, 1)

    def disconnect(self):
        (client,) = read_clients(self.admin.queries, self.admin.cluster)
        self.admin.execute(None, f"KILL {'SOFT ' if self.admin.dialect.is_mariadb else ''}{client.id}")

    def drain(self):
        self.admin.set_drained(in_time(), drained=True)

    def undo_drain(self):
        self.admin.set_drained(in_time(), drained=False)

    def replicate(self):
        self.admin.replicate(Upstream("127.0.0.1", self.closed_port, "repl"), "secret", in_time)

    def describe(self):
        try:
            with self.connect() as admin:
                status = admin.poll()
        except Disconnected:
            return "it cannot be polled"
        transactions = status.gtids.executed.count_beyond(executed_set(status.dialect.flavor))
        return {
            "history": (transactions, bool(status.gtids.committing)),
            "access": (status.access, status.mode_changed, status.starts_fenced, status.is_drained),
            "semi-sync": (status.semi_sync_enforced, status.commits_waiting),
            "channel": status.upstream and status.upstream.receiver,
            "last commit": self.outcome(),
        }


class Modelled(Subject):
    closed_port = 1

    def __init__(self, scheduler, flavor):
        self._server, self._client = model.Server(scheduler, model.DIALECTS[flavor.value], 1), None
        self._network = Network(scheduler, [self._server], print)
        self._server.starts_fenced = self._server.dialect.is_mariadb
        self.restart()

    def connect(self):
        return self._network.connect_admin("node", self._server.address)

    def restart(self):
        self._server.crash()
        self._server.start()

    def write(self, **kind):
        client = self._server.log_in()
        self._client = client if client and self._server.write(client, **kind) else None

    def change_account(self):
        self.write(changes_account=True)

    def outcome(self):
        if self._client is not None and self._client.has_succeeded:
            return "succeeded"
        return "waits" if self._client in self._server.clients else "failed"


class Real(Subject):
    def __init__(self, server, directory, closed_port):
        self._server, self._commit, self.closed_port = server, None, closed_port
        tables = "CREATE DATABASE shop", "CREATE TABLE shop.orders (id INT)"
        server.sql("SET sql_log_bin = 0", *accounts(server.binaries), *tables)
        server.sql("SET sql_log_bin = 0", f"GRANT CREATE USER ON *.* TO {APPLICATION}")
        (password := directory / "password").write_text(ADMIN_PASSWORD)
        login = {"user": ADMIN_USER, "password_file": password, "public_key_file": server.public_key}
        self._settings = SourceSettings(endpoints=(Address("127.0.0.1", server.port),), **login)

    def connect(self):
        return connect_admin(self._settings.endpoints[0], self._settings, "")

    def restart(self):
        self._server.kill()
        self._server.start()

    def write(self, statement="INSERT INTO shop.orders VALUES (1)"):
        def commit():
            with suppress(pymysql.MySQLError), self._server.connect(user=APPLICATION) as connection:
                connection.cursor().execute(statement)
                return "succeeded"
            return "failed"

        self._commit = in_thread("client", commit)

    def change_account(self):
        self.write("CREATE USER other")

    def outcome(self):
        if self._commit is None:
            return "failed"
        return self._commit.result() if self._commit.done() else "waits"


@pytest.mark.parametrize(
    "release", [MYSQL, MARIADB, *(pytest.param(one, marks=pytest.mark.long) for one in (MYSQL_8_0, "mariadb-11.8"))]
)
def test_model_and_real_server_agree_after_each_step(pool, tmp_path, release):
    flavor, scheduler, expected = ensure(release).flavor, Scheduler(Random(0)), []
    modelled = Modelled(scheduler, flavor)
    scheduler.run(lambda: expected.extend((modelled.take(step), modelled.describe()) for step in STEPS))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        real = Real(pool.server(release, START_FENCED[flavor]), tmp_path, closed.getsockname()[1])
        for number, (step, (result, state)) in enumerate(zip(STEPS, expected, strict=True)):
            assert real.take(step) == result, (number, step)
            what = f"{state} after step {number}, {step}"
            wait_until(lambda state=state: real.describe() == state, 30, what, found=lambda: str(real.describe()))
