"""Measure how fast a replica applies a backlog with each number of parallel workers. Needs root.

The servers are durable and run in the imitated region. A source records each workload once. The replica then applies
that same binlog with each number of workers, in commit order. The rates are printed as ratios to the server's default.
"""

import argparse
import statistics
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

from bench.live.deployment import socket_of
from bench.live.region import enter_region
from bench.live.sysbench import DATABASE, Sysbench

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.instance import Options, Server, text
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.servers.replication import Upstream, replicate, status, wait_caught_up
from kingbus_node.demo.waiting import wait_until

_RELEASES: Final = ("mysql-8.0", "mysql-8.4", "mariadb-10.11")
_WORKERS: Final = {Flavor.MYSQL: (4, 16, 32, 64), Flavor.MARIADB: (0, 8, 16, 32)}
"""The first number is the server's default."""

_DURABLE: Final[Options] = {
    "sync-binlog": 1,
    "innodb-flush-log-at-trx-commit": 1,
    "innodb-buffer-pool-size": "512M",
    "innodb-flush-method": "fsync",
    "max-connections": 200,
}
_BY_FLAVOR: Final[dict[Flavor, Options]] = {
    Flavor.MYSQL: {"performance-schema": "ON", "innodb-redo-log-capacity": "256M"},
    Flavor.MARIADB: {"innodb-log-file-size": "256M", "slave-parallel-max-queued": 1_000_000},
}

_KEYED: Final = ("CREATE TABLE t (id SERIAL PRIMARY KEY, v BLOB)",)
_INSERT: Final = "INSERT INTO t (v) VALUES (REPEAT('x', 200))"
_HUNDRED_ROWS: Final = "INSERT INTO t VALUES " + ", ".join(f"({number}, 0)" for number in range(1, 101))


@dataclass(frozen=True, slots=True)
class Workload:
    """A table, and the statement that the clients repeat. In the statement, `%d` is a random number from 1 to 100."""

    name: str
    table: Sequence[str]
    statement: str
    clients: int = 64
    rate: int = 0
    commits_in_groups: bool = True
    """Without groups, the source's syncs do not change the binlog, so the recording goes without them."""


_WORKLOADS: Final = (
    Workload("64 clients", _KEYED, _INSERT),
    Workload("600 commits/s", _KEYED, _INSERT, rate=600),
    Workload("one client", _KEYED, _INSERT, clients=1, commits_in_groups=False),
    Workload(
        "hot row",
        ("CREATE TABLE t (id INT PRIMARY KEY, v INT)", _HUNDRED_ROWS),
        "UPDATE t SET v = v + 1 WHERE id = 1",
        commits_in_groups=False,
    ),
    Workload("no key, inserts", ("CREATE TABLE t (v BLOB)",), _INSERT),
    Workload(
        "no key, updates",
        ("CREATE TABLE t (id INT, v INT)", _HUNDRED_ROWS),
        "UPDATE t SET v = v + 1 WHERE id = %d",
        commits_in_groups=False,
    ),
)


class Pair:
    """A source that records workloads, and a replica that can apply each of them repeatedly."""

    def __init__(self, release: str, directory: Path, stack: ExitStack) -> None:
        binaries = ensure(release)
        options = {**_DURABLE, **_BY_FLAVOR[binaries.flavor]}
        self.source = Server(binaries, directory / "source", server_id=1, options=options)
        self.replica = Server(binaries, directory / "replica", server_id=2, options=options)
        self._is_mysql = binaries.flavor is Flavor.MYSQL
        self._reset_binlog = "RESET BINARY LOGS AND GTIDS" if release == "mysql-8.4" else "RESET MASTER"
        self._script = directory / "workload.lua"
        for server in (self.source, self.replica):
            stack.callback(server.kill)
            server.start()
        self.source.sql("CREATE USER IF NOT EXISTS root@localhost", f"GRANT ALL ON {DATABASE}.* TO root@localhost")
        self.source.sql(self._reset_binlog)
        replicate(self.replica, Upstream(self.source.port))

    def record(self, workload: Workload, sysbench: Sysbench) -> int:
        """Replace the source's binlog by one of the workload, and return the number of its transactions."""
        self.replica.sql("STOP REPLICA")
        self._start_afresh(self.source, workload)
        syncs = int(workload.commits_in_groups)
        self.source.sql(f"SET GLOBAL sync_binlog = {syncs}", f"SET GLOBAL innodb_flush_log_at_trx_commit = {syncs}")
        self._script.write_text(
            "function thread_init() connection = sysbench.sql.driver():connect() end\n"
            f'function event() connection:query(("{workload.statement}"):format(sysbench.rand.uniform(1, 100))) end\n'
        )
        clients = replace(sysbench, script=str(self._script), socket=socket_of(self.source))
        seconds = 4 if workload.rate else 2
        return clients.run(0, clients=workload.clients, seconds=seconds, rate=workload.rate, commits=10_000).commits

    def apply(self, workload: Workload, workers: int, recorded: int, seconds: float) -> float:
        """Apply the recording from its start for at most `seconds`, and return the transactions per second."""
        self._set_workers(workers)
        self.replica.sql("RESET REPLICA" if self._is_mysql else "SET GLOBAL gtid_slave_pos = ''")
        self._start_afresh(self.replica, workload)
        self._receive_all()
        position = "gtid_executed" if self._is_mysql else "gtid_slave_pos"
        with closing(self.replica.connect()) as connection, connection.cursor() as cursor:

            def applied() -> int:
                cursor.execute(f"SELECT @@GLOBAL.{position}")
                last = text(cursor.fetchall()[0][0]).replace(":", "-").rpartition("-")[2]
                return int(last or 0)

            cursor.execute("START REPLICA SQL_THREAD")
            wait_until(applied, 30, "the first transaction", interval=0.005)
            first = last = applied()
            started = time.monotonic()
            while last < recorded and time.monotonic() - started < seconds:
                time.sleep(0.015)
                last = applied()
            return (last - first) / (time.monotonic() - started)

    def stop_seconds(self, workers: int) -> float:
        """Return how long STOP REPLICA takes on a replica without a backlog, as in a promotion."""
        self._set_workers(workers)
        times = []
        with closing(self.replica.connect()) as connection, connection.cursor() as cursor:
            for _ in range(3):
                cursor.execute("START REPLICA")
                self.source.sql(f"INSERT INTO {DATABASE}.t VALUES ()")
                wait_caught_up(self.source, self.replica)
                started = time.monotonic()
                cursor.execute("STOP REPLICA")
                times.append(time.monotonic() - started)
        return statistics.median(times)

    def empty(self) -> None:
        """Give both servers an empty table and an empty binlog."""
        self.replica.sql("STOP REPLICA", "RESET REPLICA" if self._is_mysql else "SET GLOBAL gtid_slave_pos = ''")
        for server in (self.source, self.replica):
            self._start_afresh(server, _WORKLOADS[0])

    def _set_workers(self, workers: int) -> None:
        variable = "replica_parallel_workers" if self._is_mysql else "slave_parallel_threads"
        self.replica.sql("STOP REPLICA", f"SET GLOBAL {variable} = {workers}")

    def _start_afresh(self, server: Server, workload: Workload) -> None:
        database = (f"DROP DATABASE IF EXISTS {DATABASE}", f"CREATE DATABASE {DATABASE}", f"USE {DATABASE}")
        server.sql(*database, *workload.table, self._reset_binlog)

    def _receive_all(self) -> None:
        file, size, *_ = self.source.sql("SHOW BINARY LOGS")[-1]
        self.replica.sql("START REPLICA IO_THREAD")

        def has_received() -> bool:
            found = status(self.replica)
            return found is not None and (found.source_file, found.read_position) == (file, size)

        wait_until(has_received, 30, "the replica to receive the binlog", interval=0.02)


def _print_row(name: str, cells: Sequence[str]) -> None:
    print(f"  {name:32}" + "".join(f"{cell:>12}" for cell in cells), flush=True)


def _measure(release: str, workloads: Sequence[Workload], numbers: Sequence[int], seconds: float) -> None:
    sysbench = Sysbench.find()
    with enter_region(), tempfile.TemporaryDirectory(prefix="kingbus-bench-") as name, ExitStack() as stack:
        pair = Pair(release, Path(name), stack)
        default_workers, *more_workers = _WORKERS[pair.source.flavor]
        numbers = (default_workers, *(numbers or more_workers))
        print(release)
        _print_row("workers", [str(workers) for workers in numbers])
        for workload in workloads:
            default_rate = None
            # Only 8.0 has the choice: later releases always track dependencies by write sets.
            for tracking in ("COMMIT_ORDER", "WRITESET") if release == "mysql-8.0" else (None,):
                if tracking is not None:
                    pair.source.sql(f"SET GLOBAL binlog_transaction_dependency_tracking = {tracking}")
                recorded = pair.record(workload, sysbench)
                rates = [pair.apply(workload, workers, recorded, seconds) for workers in numbers]
                cells = [f"{rate / (default_rate or rates[0]):.2f} x" for rate in rates]
                if default_rate is None:
                    default_rate = rates[0]
                    cells[0] = f"{default_rate:.0f}/s"
                _print_row(workload.name + (", write sets" if tracking == "WRITESET" else ""), cells)
        pair.empty()
        _print_row("STOP REPLICA", [f"{pair.stop_seconds(workers) * 1000:.0f} ms" for workers in numbers])


def main() -> None:
    names = [workload.name for workload in _WORKLOADS]
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--releases", nargs="+", choices=(*_RELEASES, "mariadb-11.8"), default=_RELEASES)
    parser.add_argument("--workloads", nargs="+", choices=names, default=names)
    parser.add_argument("--workers", nargs="+", type=int, default=(), help="the numbers to compare with the default")
    parser.add_argument("--seconds", type=float, default=0.8, help="the longest time for one cell")
    args = parser.parse_args()
    workloads = [workload for workload in _WORKLOADS if workload.name in args.workloads]
    for release in args.releases:
        _measure(release, workloads, args.workers, args.seconds)


if __name__ == "__main__":
    main()
