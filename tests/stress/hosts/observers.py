"""What the application and the monitoring see. All times are those of `time.monotonic`."""

import bisect
import itertools
import math
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass, field
from typing import NamedTuple

import pymysql

from stress.hosts.databases import APPLICATION, TABLE, Database, connect
from stress.hosts.machines import Host
from stress.hosts.testbed import Testbed

_PROXY = "127.0.0.1"
_SESSIONS = 2
_WRITE_EVERY, _STATUS_EVERY = 0.2, 1.5
_RECONNECTION = 2.0
"""The seconds by which status may be healthy before HAProxy has noticed it, and the application has reconnected."""


@dataclass
class Client:
    """The application in one site, which writes through the HAProxy on `host`.

    `times`: when a commit returned. `server`: the host that took the last one.
    """

    host: Host
    times: list[float] = field(default_factory=list)
    server: str = ""

    def has_committed_since(self, moment: float) -> bool:
        return bool(self.times) and self.times[-1] > moment

    def longest_pause(self, since: float) -> float:
        """Return the longest time without a commit that ended after `since`, or still lasts."""
        times = self.times[max(0, bisect.bisect(self.times, since) - 1) :]
        return max(later - earlier for earlier, later in itertools.pairwise([*times, time.monotonic()]))


class Application:
    """Clients that insert rows through HAProxy on each of `hosts`, and reconnect after an error.

    `committed`: the rows whose commit any client saw succeed.
    `dropped`: how many sessions through HAProxy have ended with an error.
    `split_brains`: the commits that a server made although another had taken over from it.
    """

    def __init__(self, hosts: Sequence[Host]) -> None:
        self.clients = [Client(host) for host in hosts]
        self.committed: set[int] = set()
        self.dropped = 0
        self.split_brains: list[str] = []
        self._newest_rows: dict[str, int] = {}
        self._found_rows: set[tuple[str, int]] = set()
        self._ids, self._lock, self._stopping = itertools.count(1), threading.Lock(), threading.Event()
        for client in self.clients * math.ceil(_SESSIONS / len(hosts)):
            threading.Thread(target=self._write_through_proxy, args=(client,), daemon=True).start()

    @property
    def times(self) -> list[float]:
        """When a commit through any HAProxy returned, in order."""
        return sorted(moment for client in self.clients for moment in client.times)

    def insert(self, connection: pymysql.Connection, size: int = 500) -> int:
        row = next(self._ids)
        connection.query(f"INSERT INTO {TABLE} VALUES ({row}, REPEAT('x', {size}))")
        self.committed.add(row)
        return row

    def _insert_as_only_source(self, connection: pymysql.Connection, server: str) -> None:
        """Insert a row, and look for a split brain.

        A server that commits must have the rows that other servers had committed before. That needs no clock, and
        allows a commit that was made before a failover to return after it.
        """
        earlier = [(other, row) for other, row in self._newest_rows.copy().items() if other != server]
        self._newest_rows[server] = new_row = self.insert(connection)
        for other, row in earlier:
            if (server, row) in self._found_rows:
                continue
            if connection.query(f"SELECT 1 FROM {TABLE} WHERE id = {row}"):
                self._found_rows.add((server, row))
            else:
                self.split_brains.append(f"{server} committed row {new_row} without row {row} of {other}")

    def _write_through_proxy(self, client: Client) -> None:
        while not self._stopping.wait(_WRITE_EVERY):
            with suppress(pymysql.MySQLError, OSError):
                client.host.enter_network()  # a host that was off has a new one
                with closing(connect(_PROXY, APPLICATION)) as connection:
                    self._run_session(client, connection)

    def _run_session(self, client: Client, connection: pymysql.Connection) -> None:
        try:
            with connection.cursor() as cursor:
                cursor.execute("SELECT @@hostname")
                (server,) = cursor.fetchone()
            while not self._stopping.is_set():
                self._insert_as_only_source(connection, server)
                with self._lock:
                    client.times.append(time.monotonic())
                    client.server = server
                time.sleep(_WRITE_EVERY)
        finally:
            with self._lock:
                self.dropped += 1

    def write_directly(self, server: Database, until: threading.Event, *, reconnect: bool = False) -> None:
        """Write over a connection that HAProxy cannot close, and so learn how a replaced source ends its commits.

        With `reconnect`, keep trying after errors, as a client with a stale address does.
        """
        first = None if reconnect else connect(server.host.address, APPLICATION, timeout=600)

        def write_over(connection: pymysql.Connection) -> None:
            with closing(connection):
                while not until.wait(2 * _WRITE_EVERY):
                    self._insert_as_only_source(connection, server.host.name)

        def write() -> None:
            while not until.is_set():
                with suppress(pymysql.MySQLError, OSError):
                    write_over(first or connect(server.host.address, APPLICATION, timeout=600))
                if not reconnect:
                    return
                until.wait(_WRITE_EVERY)

        threading.Thread(target=write, daemon=True).start()

    def close(self) -> None:
        self._stopping.set()


class Sample(NamedTuple):
    """One answer of a node's status."""

    node: str
    asked: float
    answered: float
    is_healthy: bool
    text: str


class Monitor:
    """Polls the status of every node, and writes its changes to status.log."""

    def __init__(self, testbed: Testbed) -> None:
        self.samples: list[Sample] = []
        self._testbed, self._stopping = testbed, threading.Event()
        self._threads = [threading.Thread(target=self._poll, args=(node,)) for node in testbed.nodes]
        for thread in self._threads:
            thread.start()
            time.sleep(_STATUS_EVERY / len(testbed.nodes))  # so that they take turns

    def _poll(self, node: Host) -> None:
        previous = None
        while not self._stopping.wait(_STATUS_EVERY):
            asked = time.monotonic()
            if status := self._testbed.ask(node, "/v1/status"):
                state, text = status["verdict"]["state"], status["verdict"]["text"]
                self.samples.append(Sample(node.name, asked, time.monotonic(), state == "healthy", text))
                if text != previous:
                    with (self._testbed.logs / "status.log").open("a") as log:
                        log.write(f"{time.strftime('%T')} {node.name} {state}: {text}\n")
                previous = text

    def since(self, moment: float) -> list[Sample]:
        return [sample for sample in self.samples if sample.asked > moment]

    def latest(self, since: float) -> list[Sample]:
        """Return the last answer of each node that was asked after `since`."""
        return list({sample.node: sample for sample in self.since(since)}.values())

    def close(self) -> None:
        self._stopping.set()
        for thread in self._threads:
            thread.join()


def healthy_without_commits(samples: Sequence[Sample], commits: Sequence[float]) -> Iterator[tuple[float, str]]:
    """For each healthy answer during a pause, yield the seconds since the last commit, and the node."""
    for sample in samples:
        last = commits[bisect.bisect(commits, sample.answered + _RECONNECTION) - 1]
        if sample.is_healthy and last < sample.asked:
            yield sample.asked - last, sample.node
