"""Runs rounds on one cluster: writes, a change of source, new readers before and after it, and the checks."""

import itertools
import time
from contextlib import ExitStack, closing, contextmanager, nullcontext
from random import Random

from support.workloads.workload import Workload

from kingbus_node.demo.servers.compare import differences
from kingbus_node.demo.servers.replication import wait_caught_up
from kingbus_node.demo.waiting import wait_until
from stress.switches import writes
from stress.switches.draws import Failover, Moment
from stress.switches.readers import Reader, Row, Twins
from stress.switches.starts import Listing, draw_starts
from stress.switches.testbeds import PromotingTestbed, SwitchingTestbed

REUSED_NUMBERS = "table numbers with several meanings"
GAPS = "files with a gap"
_SLOW_SECONDS = 20


def run_rounds(pool, plan, log, counts):
    """Run the plan on a new cluster, and count in `counts` what has passed. Raise AssertionError or Timeout."""
    random = Random(plan.seed)
    kind = SwitchingTestbed if plan.failover is Failover.OFF else PromotingTestbed
    log(f"seed {plan.seed}: failover {plan.failover}" + (", compressed transactions" if plan.compresses else ""))
    with closing(kind(pool, plan, random)) as testbed, ExitStack() as cleanup:
        run = _Run(testbed, plan, pool.directory, random, cleanup, log)
        for number, drawn in enumerate(plan.rounds, 1):
            log(f"seed {plan.seed}, round {number}: {drawn}")
            counts["rows compared"] += run.play(drawn, f"round {number}")
            counts["rounds passed"] += 1
            counts["rounds with absent readers"] += drawn.absences
            counts["rounds with compressed transactions"] += plan.compresses
            counts[f"lag: {drawn.lag}"] += 1
            counts.update(f"change: {change}" for change in drawn.changes)
            counts.update(f"reader: {reader.client.name}, by {reader.by}" for reader in drawn.readers)
            counts["readers that stayed throughout"] += sum(reader.stays for reader in drawn.readers)
        assert differences(testbed.source, testbed.replica) == [], "the replica's tables differ from the source's"
        listing = Listing.read(testbed.steady_node.port)
        counts[REUSED_NUMBERS] += listing.count_reused_numbers()
        counts[GAPS] += len(listing.gaps)


class _Run:
    """The readers of one testbed. `cleanup` ends those that are left."""

    def __init__(self, testbed, plan, directory, random, cleanup, log):
        self._testbed = testbed
        self._compresses = plan.compresses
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
            with self._absences(name) if drawn.absences else nullcontext():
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

    @contextmanager
    def _absences(self, name):
        """Let about half of the readers catch up, and keep them disconnected inside the context."""
        readers = self._staying + self._leaving
        resuming = [twins for twins in readers if twins.at_node.client.resumes]
        absent = [twins for twins in resuming if self._random.random() < 0.5]
        self._compare(absent, f"{name}, before the absence")
        with ExitStack() as stack:
            for twins in absent:
                stack.enter_context(twins.at_node.absent())
                stack.enter_context(twins.at_replica.absent())
            yield

    def _write(self, label):
        source = self._testbed.source
        uncompressed = self._compresses and self._random.random() < 0.4
        writes.write_all_tables(source, label, self._random, uncompressed=uncompressed)
        self._other_tables.at(source).random_transactions(seed=self._random.getrandbits(30), count=3)
        if self._random.random() < 0.15:
            source.sql("FLUSH BINARY LOGS")
        if self._random.random() < 0.15:  # so that a real server confirms what the model assumes between files
            self._testbed.replica.sql("FLUSH LOCAL BINARY LOGS")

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
        written = [Row(*row) for row in writes.read_rows(self._testbed.source)]
        for twins, before in zip(readers, connections, strict=True):
            twins.compare_with_source(written)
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
