"""Runs rounds on one cluster: writes, a change of source, new readers before and after it, and the checks."""

from __future__ import annotations

import itertools
import time
from contextlib import ExitStack, closing
from random import Random

from support.workloads.workload import Workload

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.switches import writes
from stress.switches.draws import Moment, has_failover
from stress.switches.readers import Reader, Twins
from stress.switches.starts import Listing, draw_starts
from stress.switches.testbeds import PromotingTestbed, SwitchingTestbed

REUSED_NUMBERS = "table numbers with several meanings"
_SLOW_SECONDS = 20


def run_rounds(pool, release, seed, rounds, log, counts):
    """Run the rounds on a new cluster, and count in `counts` what has passed. Raise AssertionError or Timeout."""
    random = Random(seed)
    kind = PromotingTestbed if has_failover(seed) else SwitchingTestbed
    with closing(kind(pool, release, random)) as testbed, ExitStack() as cleanup:
        run = _Run(testbed, pool.directory, random, cleanup, log)
        for number, drawn in enumerate(rounds, 1):
            log(f"seed {seed}, round {number}: {drawn}")
            counts["rows compared"] += run.play(drawn, f"round {number}")
            counts["rounds passed"] += 1
            counts[f"lag: {drawn.lag}"] += 1
            counts.update(f"change: {change}" for change in drawn.changes)
            counts.update(f"reader: {reader.client.name}, by {reader.by}" for reader in drawn.readers)
            counts["readers that stayed throughout"] += sum(reader.stays for reader in drawn.readers)
        assert differences(testbed.source, testbed.replica) == [], "the replica's tables differ from the source's"
        counts[REUSED_NUMBERS] += Listing.read(testbed.steady_node.port).count_reused_numbers()


class _Run:
    """The readers of one testbed. `cleanup` ends those that are left."""

    def __init__(self, testbed, directory, random, cleanup, log):
        self._testbed = testbed
        self._directory = directory
        self._random = random
        self._cleanup = cleanup
        self._log = log
        self._server_ids = itertools.count(5000, 10)  # Flink CDC takes several
        self._staying = []
        self._leaving = []
        self._other_tables = Workload(testbed.source).create()
        self._first_second = int(time.time()) + 1
        self._write("at first")
        wait_caught_up(testbed.source, testbed.replica)
        wait_until(self._past_seconds, 10, "a whole second in which the tables have existed")
        self._replica_connections = testbed.replica_proxy.connections

    def play(self, drawn, name):
        """Run a round, and return the number of rows that it has compared."""
        earlier_rows = sum(len(twins.at_node.rows) for twins in self._staying)
        self._start_readers(drawn, Moment.BEFORE)
        with self._testbed.lagging(drawn.lag):
            self._write(f"{name}, before")
            for change in drawn.changes:
                self._testbed.change(change, under_load=len(drawn.changes) == 1)
            self._write(f"{name}, after")
            self._start_readers(drawn, Moment.AFTER)
        readers = self._staying + self._leaving
        self._check(readers, name)
        for twins in self._leaving:
            twins.at_node.close()
            twins.at_replica.close()
        self._leaving.clear()
        return sum(len(twins.at_node.rows) for twins in readers) - earlier_rows

    def _write(self, label):
        source = self._testbed.source
        writes.write_all_tables(source, label, self._random)
        self._other_tables.at(source).random_transactions(seed=self._random.getrandbits(30), count=3)
        if self._random.random() < 0.15:
            source.sql("FLUSH BINARY LOGS")

    def _past_seconds(self):
        return range(self._first_second, int(time.time()))

    def _start_readers(self, drawn, moment):
        readers = [reader for reader in drawn.readers if reader.moment is moment]
        if not readers:
            return
        testbed = self._testbed
        node_listing = Listing.read(testbed.steady_node.port)
        replica_listing = Listing.read(testbed.replica.port)
        for reader in readers:
            node = self._random.choice(testbed.cluster.nodes) if reader.client.resumes else testbed.steady_node
            tables = [writes.MARKER_TABLE, *self._random.sample(writes.TABLES[1:], 10)]
            start, same = draw_starts(self._random, reader.by, node_listing, replica_listing, self._past_seconds())
            twins = Twins(
                f"{reader.client.name} at {node.name} from {start}",
                at_node=self._start_reader(reader.client, node.port, start, tables),
                at_replica=self._start_reader(reader.client, testbed.replica.port, same, tables),
            )
            group = self._staying if reader.stays else self._leaving
            group.append(twins)

    def _start_reader(self, kind, port, start, tables):
        server_id = next(self._server_ids)
        directory = self._directory / f"{kind.__name__}-{server_id}"
        directory.mkdir()
        client = kind(self._testbed.replica, directory, server_id, start, tables)
        return self._cleanup.enter_context(closing(Reader(client, port, start)))

    def _check(self, readers, name):
        self._compare(readers, f"{name}, caught up")
        # Nothing changes from here on, so a reader that has caught up has no reason to connect again.
        connections = [twins.at_node.connections for twins in readers]
        self._compare(readers, f"{name}, end")
        for twins, before in zip(readers, connections, strict=True):
            assert twins.at_node.connections == before, f"{twins.name} keeps reconnecting: {twins.at_node.describe()}"
        assert self._testbed.replica_proxy.connections == self._replica_connections, "the replica lost its connection"

    def _compare(self, readers, marker):
        writes.write_marker(self._testbed.source, marker)
        wait_caught_up(self._testbed.source, self._testbed.replica)
        for twins in readers:
            began = time.monotonic()
            twins.compare(marker)
            waited = time.monotonic() - began
            if waited > _SLOW_SECONDS:
                self._log(f"waited {waited:.0f} s for {twins.name}: {twins.at_node.describe()}")
