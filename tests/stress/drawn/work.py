"""The work that a seed can draw. Each kind is a context in which the fault happens.

Work checks nothing. For each success that a client has seen, it leaves a receipt: a query that must find a row on every
later source.
"""

import itertools
import time
import uuid
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from dataclasses import dataclass
from random import Random

import pymysql
from pymysql.constants import ER
from support.failover.administrator import Administrator, Verdict
from support.failover.testbed import FailoverEnv
from support.failover.workload import EXPECTED_ERRORS
from support.workloads.repeating import repeating

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server, text
from kingbus_node.demo.servers.managed import ADMIN_USER, APPLICATION
from kingbus_node.demo.waiting import Timeout, wait_until
from kingbus_node.util.waiting import polling

SCHEMA = (
    "CREATE DATABASE shop",
    "CREATE TABLE shop.orders (id INT PRIMARY KEY)",
    "CREATE TABLE shop.payments (id INT PRIMARY KEY)",
    "CREATE TABLE shop.stock (id INT PRIMARY KEY)",
    "CREATE TABLE shop.ticks (id CHAR(36) PRIMARY KEY)",
    "CREATE TABLE shop.articles (id INT, part INT, body TEXT, PRIMARY KEY (id, part), FULLTEXT (body))",
    f"GRANT ALTER, INDEX, CREATE VIEW, EVENT, LOCK TABLES, RELOAD, CREATE USER ON *.* TO {APPLICATION}@'%'",
    f"GRANT CREATE TEMPORARY TABLES ON *.* TO {APPLICATION}@'%'",
)
_PAUSE = 0.3
NOTICE = 6.0
"""The seconds that status gets to notice what a DBA has done. Kingbus polls the servers, so it cannot know at once."""
_keys = itertools.count(1)


def new_key() -> int:
    return next(_keys)


@dataclass(frozen=True)
class Scene:
    """What work and faults act on. `source` is the source at the start of the round."""

    testbed: FailoverEnv
    dba: Administrator
    source: Server
    receipts: list[str]
    rng: Random

    def candidate(self) -> Server:
        return self.rng.choice([server for server in self.testbed.servers if server is not self.source])

    def attempt(self, *statements: str, receipt: str = "", port: int = 0) -> bool:
        """Run statements as the application, by default through the proxy. Return whether all have succeeded."""
        login = {"host": "127.0.0.1", "port": port or self.testbed.app_proxy.port, "user": APPLICATION}
        try:
            with closing(pymysql.connect(**login, autocommit=True, read_timeout=20, ssl_disabled=True)) as session:
                for statement in statements:
                    session.query(statement)
        except pymysql.MySQLError as error:
            if error.args[0] not in {*EXPECTED_ERRORS, ER.XAER_NOTA, ER.XAER_RMFAIL, ER.XA_RBROLLBACK}:
                raise
            return False
        if receipt:
            self.receipts.append(receipt)
        return True

    def insist(self, *statements: str) -> None:
        wait_until(lambda: self.attempt(*statements), 90, f"{statements[0]} to succeed", interval=_PAUSE)

    def let_status_notice(self, *, is_healthy: bool = False) -> None:
        with suppress(Timeout):
            wait_until(lambda: self.dba.status().is_healthy is is_healthy, NOTICE, "status", interval=0.5)

    def let_status_notice_after(self, before: Verdict) -> None:
        """Let status notice a new problem. If it named another one `before`, its verdict does not show when it has."""
        if before.is_healthy:
            self.let_status_notice()
        else:
            self.let_status_settle()

    def let_status_settle(self) -> None:
        """Give status all of its time, after a change that may leave its verdict as it is."""
        for _ in polling(NOTICE, 1.0):
            self.dba.status()


def _row(table: str, key: int) -> str:
    return f"SELECT 1 FROM {table} WHERE id = {key}"


@contextmanager
def _repeated(step: Callable[[int], object]) -> Iterator[None]:
    """Call `step` with a new key once before the context, and again and again inside it."""
    step(new_key())
    with repeating(lambda: step(new_key()), _PAUSE):
        yield


def accounts(scene: Scene) -> AbstractContextManager[None]:
    def step(key: int) -> None:
        statements = f"CREATE USER clerk{key} IDENTIFIED BY 'first'", f"ALTER USER clerk{key} IDENTIFIED BY 'second'"
        scene.attempt(*statements, receipt=f"SELECT 1 FROM mysql.user WHERE user = 'clerk{key}'")

    return _repeated(step)


@contextmanager
def xa(scene: Scene) -> Iterator[None]:
    """Be a transaction manager, which commits a branch where it has prepared it, and recovers the rest on the source.

    One branch stays prepared throughout.
    """
    committed: set[int] = set()

    def prepare(key: int) -> tuple[str, ...]:
        return (
            f"XA START '{key}'",
            f"INSERT INTO shop.payments VALUES ({key})",
            f"XA END '{key}'",
            f"XA PREPARE '{key}'",
        )

    def commit(key: int, *before: str, port: int = 0) -> None:
        if scene.attempt(*before, f"XA COMMIT '{key}'", receipt=_row("shop.payments", key), port=port):
            committed.add(key)

    def is_recovered() -> bool:
        in_doubt = {int(text(row[-1])) for row in scene.testbed.wait_source().sql("XA RECOVER")} - committed
        for key in in_doubt:
            commit(key)
        return not in_doubt

    is_prepared = scene.attempt(*prepare(slow := new_key()))
    with _repeated(lambda key: commit(key, *prepare(key), "DO SLEEP(0.2)")):
        yield
    commit(slow, port=scene.source.port)
    wait_until(is_recovered, 90, "the prepared XA transactions to be committed", interval=_PAUSE)
    if is_prepared:
        scene.receipts.append(_row("shop.payments", slow))


def ddl(scene: Scene) -> AbstractContextManager[None]:
    def step(key: int) -> None:
        scene.attempt(
            "DROP TABLE IF EXISTS shop.draft, shop.final",
            "CREATE TABLE shop.draft (id INT PRIMARY KEY)",
            f"INSERT INTO shop.draft VALUES ({key})",
            "ALTER TABLE shop.draft ADD note VARCHAR(20) DEFAULT 'new', ADD INDEX (note)",
            "RENAME TABLE shop.draft TO shop.final",
            f"CREATE VIEW shop.view{key} AS SELECT 1 AS id",
            receipt=_row(f"shop.view{key}", 1),
        )

    return _repeated(step)


def fulltext(scene: Scene) -> AbstractContextManager[None]:
    def step(key: int) -> None:
        rows = ", ".join(f"({key}, {part}, '{scene.rng.randbytes(120).hex(' ', 3)}')" for part in range(10))
        scene.attempt(f"INSERT INTO shop.articles VALUES {rows}", receipt=_row("shop.articles", key))

    return _repeated(step)


@contextmanager
def events(scene: Scene) -> Iterator[None]:
    count = "SELECT COUNT(*) FROM shop.ticks"
    before = scene.source.value(count)
    scene.source.sql("SET GLOBAL event_scheduler = ON")
    scene.insist("CREATE EVENT IF NOT EXISTS shop.tick ON SCHEDULE EVERY 1 SECOND DO INSERT shop.ticks VALUES (UUID())")
    wait_until(lambda: scene.source.value(count) > before + 1, 60, "the event to run twice", interval=_PAUSE)
    scene.receipts.append(f"{count} HAVING COUNT(*) > {before + 1}")
    yield
    scene.insist("DROP EVENT IF EXISTS shop.tick")


@contextmanager
def dump_import(scene: Scene) -> Iterator[None]:
    """Run the statements of another server's dump. With MySQL's default options, they bypass the binlog."""
    name, header = f"imported{new_key()}", []
    if scene.source.flavor is Flavor.MYSQL and scene.rng.random() < 0.6:
        header = ["SET sql_log_bin = 0", f"SET GLOBAL gtid_purged = '+{uuid.UUID(bytes=scene.rng.randbytes(16))}:1-3'"]
    before = scene.dba.status()
    scene.dba.note(f"import {name} {header}")
    scene.source.sql(
        *header,
        f"CREATE DATABASE {name}",
        f"CREATE TABLE {name}.customers (id INT PRIMARY KEY)",
        f"LOCK TABLES {name}.customers WRITE",
        f"INSERT INTO {name}.customers VALUES (1), (2), (3)",
        "UNLOCK TABLES",
    )
    scene.receipts.append(_row(f"{name}.customers", 3))
    if header:
        scene.let_status_notice_after(before)
    yield


def locks(scene: Scene) -> AbstractContextManager[None]:
    """Hold locks on rows, a table or the whole server: on the source, or as a report does on a candidate."""
    candidate, hold = scene.candidate(), "DO SLEEP(1)"

    def step(key: int) -> None:
        scene.attempt(f"INSERT INTO shop.stock VALUES ({key})", receipt=_row("shop.stock", key))
        port, *statements = scene.rng.choice(
            (
                (0, "BEGIN", "SELECT * FROM shop.stock FOR UPDATE"),
                (0, "LOCK TABLES shop.stock WRITE"),
                (0, "FLUSH TABLES WITH READ LOCK"),
                (candidate.port, "LOCK TABLES ledger.entries READ"),
            )
        )
        scene.attempt(*statements, hold, port=port)

    return _repeated(step)


@contextmanager
def _in_background(scene: Scene, command: str) -> Iterator[None]:
    """Run a command during the context. If it fails, run it again later, as the manual says."""
    with ThreadPoolExecutor(1) as thread:
        running = thread.submit(scene.dba.run, command)
        time.sleep(scene.rng.uniform(0, 1.5))  # the fault comes at a random step
        yield
    if running.result().returncode:
        scene.dba.unfinished.append(command)


def backup(scene: Scene) -> AbstractContextManager[None]:
    return _in_background(scene, f"backup create --from {scene.testbed.name(scene.rng.choice(scene.testbed.servers))}")


def password_rotation(scene: Scene) -> AbstractContextManager[None]:
    return _in_background(scene, f"passwords rotate {scene.rng.choice((ADMIN_USER, 'account:repl'))}")


@contextmanager
def _changed_candidate(scene: Scene, change: tuple[str, ...], undo: tuple[str, ...]) -> Iterator[None]:
    """Change a candidate while the application writes, and undo that before the fault or after it."""
    candidate, key = scene.candidate(), new_key()

    def apply(statements: tuple[str, ...]) -> None:
        scene.dba.note(f"on {scene.testbed.name(candidate)}: {'; '.join(statements)}")
        for statement in statements:
            if not statement.startswith(("STOP", "START")) or candidate.sql("SHOW REPLICA STATUS"):
                candidate.sql(statement)

    before = scene.dba.status()
    apply(change)
    scene.attempt(f"INSERT INTO shop.orders VALUES ({key})", receipt=_row("shop.orders", key))
    scene.let_status_notice_after(before)
    if scene.rng.random() < 0.6:
        apply(undo)
        scene.let_status_notice(is_healthy=True)
        yield
    else:
        yield
        apply(undo)


def candidate_filter(scene: Scene) -> AbstractContextManager[None]:
    def ignore(table: str) -> tuple[str, ...]:
        statement = f"CHANGE REPLICATION FILTER REPLICATE_IGNORE_TABLE = ({table})"
        if scene.source.flavor is Flavor.MARIADB:
            return "STOP REPLICA", f"SET GLOBAL replicate_ignore_table = '{table}'", "START REPLICA"
        return "STOP REPLICA SQL_THREAD", statement, "START REPLICA SQL_THREAD"

    return _changed_candidate(
        scene, ignore(scene.rng.choice(("shop.orders", "shop.orders", "shop.unused"))), ignore("")
    )


def candidate_setting(scene: Scene) -> AbstractContextManager[None]:
    mode = "replica_exec_mode" if scene.source.flavor is Flavor.MYSQL else "slave_exec_mode"
    change, undo = scene.rng.choice(
        (
            (f"SET GLOBAL {mode} = IDEMPOTENT", f"SET GLOBAL {mode} = STRICT"),
            ("SET GLOBAL innodb_flush_log_at_trx_commit = 2", "SET GLOBAL innodb_flush_log_at_trx_commit = 1"),
            ("STOP REPLICA SQL_THREAD", "START REPLICA"),
            ("STOP REPLICA IO_THREAD", "START REPLICA"),
        )
    )
    return _changed_candidate(scene, (change,), (undo,))


WORK: Mapping[str, Callable[[Scene], AbstractContextManager[None]]] = {
    work.__name__.replace("_", "-"): work
    for work in (
        *(dump_import, candidate_filter, candidate_setting, events),
        *(accounts, xa, ddl, fulltext, locks, backup, password_rotation),
    )
}
"""Work begins in this order, so that the commands at the end still run when the fault comes."""
