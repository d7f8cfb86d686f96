"""Ordinary work that stops or slows a source's commits. ``make quiet`` requires that none of it causes a failover."""

import itertools
import math
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass, field

from support.testbeds.long_runs import Report

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.managed import APPLICATION
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.workload.ledger import TABLE

_SCRATCH = f"{TABLE}_scratch"
_INSERT = f"INSERT INTO {_SCRATCH} (body) VALUES ('x')"
_SLOW_EXPRESSION = "SHA2(REPEAT(body, 4000000), 512)"
_OVERLOADING_CLIENTS = 48


@dataclass
class HarmlessStalls:
    """Each stall lasts for about `seconds`, except the large commit. The run's writers rest while `resting` is set."""

    source: Server
    candidate: Server
    seconds: float
    commit_megabytes: int
    resting: threading.Event = field(default_factory=threading.Event)

    def run(self, stopping: threading.Event, log: Report) -> None:
        """Cause the stalls in turn until `stopping`. The large commit comes only once, or it would fill the disk."""
        repeated = {
            "FLUSH TABLES WITH READ LOCK": self._global_read_lock,
            "a backup's lock": self._backup_lock,
            "a long ALTER": self._long_alter,
            "an idle source": self._idle,
            "an overloaded source": self._overload,
        }
        first = {f"a commit of {self.commit_megabytes} MiB": self._large_commit}
        for name, stall in itertools.chain(first.items(), itertools.cycle(repeated.items())):
            if stopping.wait(self.seconds / 2):
                return
            self.source.sql(f"CREATE TABLE {_SCRATCH} (id SERIAL PRIMARY KEY, body LONGBLOB)")
            began = time.monotonic()
            stall()
            log(f"{name}: {time.monotonic() - began:.0f} s")
            self.source.sql(f"DROP TABLE {_SCRATCH}")
            wait_caught_up(self.source, self.candidate, timeout=900)  # or its lag would prevent a wrong failover

    def _large_commit(self) -> None:
        megabyte = f"INSERT INTO {_SCRATCH} (body) VALUES (REPEAT('x', {1 << 20}))"
        self._as_application("BEGIN", *[megabyte] * self.commit_megabytes, "COMMIT")

    def _global_read_lock(self) -> None:
        """Block the writers' statements, and the COMMIT of an open transaction."""
        with closing(self.source.connect(user=APPLICATION)) as client, ThreadPoolExecutor() as threads:
            client.begin()
            client.query(_INSERT)
            with self._holding("FLUSH TABLES WITH READ LOCK"):
                commit = threads.submit(client.commit)
            commit.result()

    def _backup_lock(self) -> None:
        """Block DDL, and on MariaDB every commit too."""
        is_mysql = self.source.flavor is Flavor.MYSQL
        lock = ["LOCK INSTANCE FOR BACKUP"] if is_mysql else ["BACKUP STAGE START", "BACKUP STAGE BLOCK_COMMIT"]
        with ThreadPoolExecutor() as threads, self._holding(*lock):
            ddl = threads.submit(self._as_application, f"TRUNCATE TABLE {_SCRATCH}")
        ddl.result()

    def _long_alter(self) -> None:
        """Copy a table slowly, while the only client waits to write to it."""
        samples = 20
        self._as_application("BEGIN", *[_INSERT] * samples, "COMMIT")
        began = time.monotonic()
        self.source.sql(f"SELECT {_SLOW_EXPRESSION} FROM {_SCRATCH}")
        rows = math.ceil(1.5 * self.seconds * samples / (time.monotonic() - began))  # the estimate is rough
        self._as_application(_INSERT + ", ('x')" * rows)
        alter = f"ALTER TABLE {_SCRATCH} ADD digest CHAR(128) AS ({_SLOW_EXPRESSION}) STORED"
        with self._without_writers(), ThreadPoolExecutor() as threads:
            altered = threads.submit(self.source.sql, alter)
            time.sleep(1)
            self._as_application(_INSERT)
        altered.result()

    def _idle(self) -> None:
        with self._without_writers():
            time.sleep(self.seconds)

    def _overload(self) -> None:
        """Keep many more sessions busy than there are cores."""
        end = time.monotonic() + self.seconds

        def work(_client: int) -> None:
            with closing(self.source.connect(user=APPLICATION)) as connection:
                while time.monotonic() < end:
                    connection.query("DO BENCHMARK(10000, SHA2('x', 512))")
                    connection.query(_INSERT)

        with ThreadPoolExecutor(_OVERLOADING_CLIENTS) as threads:
            list(threads.map(work, range(_OVERLOADING_CLIENTS)))

    def _as_application(self, *statements: str) -> None:
        with closing(self.source.connect(user=APPLICATION)) as connection:
            for statement in statements:
                connection.query(statement)

    @contextmanager
    def _holding(self, *statements: str) -> Iterator[None]:
        """Take a lock, and keep it for `seconds` after the body."""
        with closing(self.source.connect()) as connection:
            for statement in statements:
                connection.query(statement)
            yield
            time.sleep(self.seconds)

    @contextmanager
    def _without_writers(self) -> Iterator[None]:
        self.resting.set()
        try:
            yield
        finally:
            self.resting.clear()
