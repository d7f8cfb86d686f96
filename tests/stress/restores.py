"""Restore a server to random times and GTIDs, and compare its tables with the source's at that point. `make restores`
runs many rounds, and the tests run a few.

Clients write concurrently, with slow statements and arbitrary SET TIMESTAMP values. A snapshot blocks only their
commits, so transactions stay open across it. The first third is written before the node starts, so the node receives it
late and in large entries.
"""

from __future__ import annotations

import argparse
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from datetime import UTC, datetime
from typing import NamedTuple

from support.servers.archives import (
    TINY_STORAGE,
    last_gtid,
    restoring,
    wait_applied,
    wait_archived,
    wait_gtids_archived,
)
from support.servers.chain import SOURCE
from support.servers.fixtures import Pool
from support.servers.long_runs import progress_printer, temporary_pool
from support.servers.nodes import NodeProcess
from support.servers.object_store import ObjectStore
from support.servers.switching import promote

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.servers.compare import TableSum, table_sums
from kingbus_node.demo.servers.replication import Upstream, executed_gtids, replicate
from kingbus_node.demo.waiting import wait_until

CLIENTS = 4


class Snapshot(NamedTuple):
    """The source's state at one point. `end` is the restore option that selects that point."""

    end: str
    gtids: str
    tables: dict[str, TableSum]


class Restores:
    """A source with its clients."""

    def __init__(self, pool: Pool, store: ObjectStore, flavor: Flavor, seed: int) -> None:
        self._pool = pool
        self._rng = random.Random(seed)
        self._settings = {"archive": store.settings(url=f"s3://binlogs/restores-{flavor}"), "storage": TINY_STORAGE}
        self._commits = [threading.Lock() for _ in range(CLIENTS)]
        self._done = threading.Event()
        self._source = pool.server(SOURCE[flavor])
        self._source.sql(
            "CREATE DATABASE shop",
            "CREATE TABLE shop.orders (id SERIAL, at DATETIME, filler LONGTEXT)",
            "CREATE TABLE shop.stock (id INT PRIMARY KEY, n INT)",
            "INSERT INTO shop.stock VALUES (0, 0), (1, 0), (2, 0)",
        )

    def run(self, rounds: int, report: Callable[[str], object]) -> None:
        """Run `rounds` restores. Raise AssertionError or Timeout at the first wrong one."""
        with ThreadPoolExecutor(CLIENTS) as threads:
            clients = [threads.submit(self._write, lock, random.Random(self._rng.random())) for lock in self._commits]
            try:
                snapshots = [self._snapshot(number, None) for number in range(rounds // 3)]
                node = self._pool.node(self._source, self._settings)
                wait_archived(node)  # from now on the node records timestamps
                snapshots += [self._snapshot(number, node) for number in range(rounds // 3, rounds)]
                self._wait_commits()
            finally:
                self._done.set()
                for client in clients:
                    client.result()
        wait_gtids_archived(self._source, node)
        node.kill()
        server, log = self._pool.server(SOURCE[self._source.flavor]), self._pool.directory / "restore.log"
        for number, (end, gtids, tables) in enumerate(snapshots, 1):
            report(f"{number}: {end}")
            with restoring(node, log, end) as port:
                assert f"The restore ends at {gtids}." in log.read_text(), f"{gtids}: {log.read_text()}"
                replicate(server, Upstream(port))
                wait_applied(server, gtids)
                promote(server)
            assert (executed_gtids(server), table_sums(server)) == (gtids, tables)

    def _write(self, commit: threading.Lock, rng: random.Random) -> None:
        with closing(self._source.connect()) as connection, connection.cursor() as cursor:
            while not self._done.is_set():
                seconds = 1.5 if rng.random() < 0.02 else rng.uniform(0, 0.02)
                size = 3_000_000 if rng.random() < 0.003 else rng.randrange(3000)
                cursor.execute(f"SET TIMESTAMP = {rng.choice(['DEFAULT', rng.randrange(1, 2_000_000_000)])}")
                cursor.execute("BEGIN")
                cursor.execute(f"INSERT INTO shop.orders VALUES (NULL, NOW(), REPEAT(SLEEP({seconds}), {size}))")
                with commit:
                    cursor.execute(f"UPDATE shop.stock SET n = n + 1 WHERE id = {rng.randrange(3)}")
                    cursor.execute("COMMIT")

    def _wait_commits(self) -> None:
        """Wait for a few more commits."""
        sold = "(SELECT SUM(n) FROM shop.stock)"
        enough = f"SELECT {sold} > {self._source.value(sold)!s} + {self._rng.randrange(40)}"
        wait_until(lambda: self._source.value(enough), 90, "clients to commit")

    def _snapshot(self, number: int, node: NodeProcess | None) -> Snapshot:
        source = self._source
        if self._rng.random() < 0.2:
            source.sql("FLUSH BINARY LOGS")
        self._wait_commits()
        with ExitStack() as held:
            for commit in self._commits:
                held.enter_context(commit)
            end = f"--until-gtid={last_gtid(source)}" if number % 4 < 2 else f"--before-gtid={last_gtid(source, 1)}"
            if number % 2 and (node is not None or source.flavor is Flavor.MYSQL):
                if node is not None and source.flavor is Flavor.MARIADB:
                    wait_gtids_archived(source, node)  # MariaDB restores use the cluster's timestamps
                end = f"--until={datetime.now(UTC).isoformat()}"
            return Snapshot(end, executed_gtids(source), table_sums(source))


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--rounds", type=int, default=50)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    args = parser.parse_args()
    log = progress_printer()
    log(f"seed {args.seed}, {args.flavor}, {args.rounds} restores")
    with temporary_pool("restores") as pool:
        store = ObjectStore(pool.directory / "store")
        try:
            Restores(pool, store.start(), args.flavor, args.seed).run(args.rounds, log)
        finally:
            store.stop()
    log("all is equal")


if __name__ == "__main__":
    main()
