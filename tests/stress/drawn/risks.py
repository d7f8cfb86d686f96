"""The risks that a seed can draw: work by a DBA or an application that loses data unless Kingbus notices it.

Like other work, each is a context in which the fault happens, and leaves receipts.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import NamedTuple

import pymysql
from support.failover.workload import EXPECTED_ERRORS
from support.workloads.repeating import repeating

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.drawn.skips import CONFLICTS, skipped_transaction
from stress.drawn.work import Scene, new_key

SOURCE_CRASHES = ("killed", "killed-and-back", "killed-while-connected", "killed-with-the-leader")
_SWITCHOVERS = ("switchover", "drained-and-restarted")
_OWNER = "owner"
_DURABILITY: Mapping[str, Mapping[str, int]] = {
    # With the longer interval, a kill nearly always finds commits that are not in the redo log's file.
    "flush-0": {"innodb_flush_log_at_trx_commit": 0, "innodb_flush_log_at_timeout": 30},
    "flush-2": {"innodb_flush_log_at_trx_commit": 2},
    "sync-0": {"sync_binlog": 0},
    "flush-0-sync-100": {"innodb_flush_log_at_trx_commit": 0, "sync_binlog": 100},
}


class Risk(NamedTuple):
    """A kind of risk. It is drawn more often together with `faults`, which turn it into damage."""

    take: Callable[[Scene, str], AbstractContextManager[None]]
    variants: Sequence[str]
    faults: Collection[str]

    def share(self, fault: str) -> float:
        return 0.55 if fault in self.faults else 0.15


class _PooledClient:
    """Keeps one session open, and logs in again after an error. Each new session first runs `setup`."""

    def __init__(self, scene: Scene, port: int, user: str, setup: Sequence[str] = ()) -> None:
        self._scene = scene
        self._login = {"host": "127.0.0.1", "port": port, "user": user, "ssl_disabled": True}
        self._setup = setup
        self._session: pymysql.Connection | None = None

    @contextmanager
    def ordering(self, rows: str) -> Iterator[None]:
        """Insert `rows` into shop.orders, each time with a new `{key}`: once before the context, and often in it."""
        try:
            wait_until(lambda: self._order(rows), 90, "a client's first commit", interval=0.3)
            with repeating(lambda: self._order(rows), 0.3):
                yield
        finally:
            self._close()

    def _order(self, rows: str) -> bool:
        key = new_key()
        try:
            if self._session is None:
                self._session = pymysql.connect(**self._login, autocommit=True, read_timeout=20)
                for statement in self._setup:
                    self._session.query(statement)
            self._session.query(f"INSERT INTO shop.orders {rows.format(key=key)}")
        except pymysql.MySQLError as error:
            self._close()
            if error.args[0] not in EXPECTED_ERRORS:
                raise
            return False
        client = f"{self._login['user']} at port {self._login['port']}"
        self._scene.receipts.append(f"SELECT 1 FROM shop.orders WHERE id = {key} /* {client} */")
        return True

    def _close(self) -> None:
        if self._session is not None:
            self._session.close()
            self._session = None


@contextmanager
def _all_privileges(scene: Scene, variant: str) -> Iterator[None]:
    """Write with an account that passes the fence. A `direct` client stays with the round's first source."""
    scene.source.sql(f"CREATE USER IF NOT EXISTS {_OWNER}", f"GRANT ALL ON *.* TO {_OWNER}")
    for server in scene.testbed.servers:
        if server is not scene.source:
            wait_caught_up(scene.source, server)
    port = scene.source.port if variant == "direct" else scene.testbed.app_proxy.port
    with ExitStack() as clients:
        for _ in range(2):
            clients.enter_context(_PooledClient(scene, port, _OWNER).ordering("VALUES ({key})"))
        yield
        scene.let_status_settle()  # an automatic rejoin or rewind meets these clients


@contextmanager
def _temporary_tables(scene: Scene, variant: str) -> Iterator[None]:
    """Copy rows from temporary tables that stay open. A candidate that restarts loses its copies of them."""
    setup = ("CREATE TEMPORARY TABLE shop.cart (id INT PRIMARY KEY)", "INSERT INTO shop.cart VALUES (0)")
    with ExitStack() as clients:
        for _ in range(3):
            client = _PooledClient(scene, scene.testbed.app_proxy.port, APPLICATION, setup)
            clients.enter_context(client.ordering("SELECT id + {key} FROM shop.cart"))
        if variant == "candidate-restart":
            candidate = scene.candidate()
            if scene.dba.run(f"source drain {scene.testbed.name(candidate)}").returncode == 0:
                candidate.stop()
                candidate.start()
            scene.let_status_settle()
        yield


@contextmanager
def _less_durable(scene: Scene, server: Server, variant: str) -> Iterator[None]:
    """Change settings as for a bulk load. A restart restores them, and so does the end of the context."""
    settings = _DURABILITY[variant]
    scene.dba.note(f"on {scene.testbed.name(server)}: {settings}")
    server.sql(*(f"SET GLOBAL {name} = {value}" for name, value in settings.items()))
    scene.let_status_settle()
    yield
    server.sql(*(f"SET GLOBAL {name} = 1" for name in settings))


def _source_durability(scene: Scene, variant: str) -> AbstractContextManager[None]:
    return _less_durable(scene, scene.source, variant)


@contextmanager
def _candidate_durability(scene: Scene, variant: str) -> Iterator[None]:
    """Make a candidate less durable. Few faults kill a candidate, so it may also crash before the fault."""
    candidate = scene.candidate()
    with _less_durable(scene, candidate, variant.removesuffix("-crash")):
        if variant.endswith("-crash"):
            candidate.kill()
            candidate.start()
            scene.let_status_settle()
        yield


RISKS: Mapping[str, Risk] = {
    "skipped-transaction": Risk(skipped_transaction, list(CONFLICTS), ("none", "cut-off", "frozen", "killed")),
    "all-privileges": Risk(_all_privileges, ("direct", "proxy"), (*_SWITCHOVERS, "cut-off", "frozen")),
    "candidate-durability": Risk(
        _candidate_durability, [*_DURABILITY, *(f"{name}-crash" for name in _DURABILITY)], ("candidate-killed",)
    ),
    "temporary-tables": Risk(_temporary_tables, ("open", "open", "candidate-restart"), _SWITCHOVERS),
    "source-durability": Risk(_source_durability, list(_DURABILITY), SOURCE_CRASHES),
}
"""Risks begin in this order, and before other work, because the first two need candidates that replicate."""
