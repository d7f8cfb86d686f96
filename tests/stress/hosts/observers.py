"""What the application and the monitoring see. All times are those of `time.monotonic`."""

from __future__ import annotations

import bisect
import itertools
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from typing import NamedTuple

import pymysql

from stress.hosts.databases import APPLICATION, TABLE, Database, connect
from stress.hosts.machines import Host
from stress.hosts.site import Site

_PROXY = "127.0.0.1"
_SESSIONS = 2
_WRITE_EVERY, _STATUS_EVERY = 0.2, 2.0
_RECONNECTION = 2.0
"""The seconds by which status may be healthy before HAProxy has noticed it, and the application has reconnected."""


class Application:
    """Clients that insert rows through HAProxy, and reconnect after an error.

    `committed`: the rows whose commit any client saw succeed.
    `times`: when a commit through HAProxy returned. `server`: the host that took the last one.
    `dropped`: how many sessions through HAProxy have ended with an error.
    """

    def __init__(self) -> None:
        self.committed: set[int] = set()
        self.times: list[float] = []
        self.server = ""
        self.dropped = 0
        self._ids, self._lock, self._stopping = itertools.count(1), threading.Lock(), threading.Event()
        for _ in range(_SESSIONS):
            threading.Thread(target=self._write_through_proxy, daemon=True).start()

    def insert(self, connection: pymysql.Connection, size: int = 500) -> None:
        row = next(self._ids)
        connection.query(f"INSERT INTO {TABLE} VALUES ({row}, REPEAT('x', {size}))")
        self.committed.add(row)

    def _write_through_proxy(self) -> None:
        while not self._stopping.wait(_WRITE_EVERY):
            with suppress(pymysql.MySQLError, OSError), closing(connect(_PROXY, APPLICATION)) as connection:
                self._run_session(connection)

    def _run_session(self, connection: pymysql.Connection) -> None:
        try:
            with connection.cursor() as cursor:
                cursor.execute("SELECT @@hostname")
                (server,) = cursor.fetchone()
            while not self._stopping.is_set():
                self.insert(connection)
                with self._lock:
                    self.times.append(time.monotonic())
                    self.server = server
                time.sleep(_WRITE_EVERY)
        finally:
            with self._lock:
                self.dropped += 1

    def write_directly(self, server: Database, until: threading.Event) -> None:
        """Write over one connection that HAProxy cannot close, and so learn how a replaced source ends its commits."""
        connection = connect(server.host.address, APPLICATION, timeout=600)

        def write() -> None:
            with suppress(pymysql.MySQLError, OSError), closing(connection):
                while not until.wait(2 * _WRITE_EVERY):
                    self.insert(connection)

        threading.Thread(target=write, daemon=True).start()

    def longest_pause(self, since: float) -> float:
        """Return the longest time without a commit through HAProxy that ended after `since`, or still lasts."""
        times = self.times[max(0, bisect.bisect(self.times, since) - 1) :]
        return max(later - earlier for earlier, later in itertools.pairwise([*times, time.monotonic()]))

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

    def __init__(self, site: Site) -> None:
        self.samples: list[Sample] = []
        self._site, self._stopping = site, threading.Event()
        self._threads = [threading.Thread(target=self._poll, args=(node,)) for node in site.nodes]
        for thread in self._threads:
            thread.start()
            time.sleep(_STATUS_EVERY / len(site.nodes))  # so that they take turns

    def _poll(self, node: Host) -> None:
        previous = None
        while not self._stopping.wait(_STATUS_EVERY):
            asked = time.monotonic()
            if status := self._site.ask(node, "/v1/status"):
                state, text = status["verdict"]["state"], status["verdict"]["text"]
                self.samples.append(Sample(node.name, asked, time.monotonic(), state == "healthy", text))
                if text != previous:
                    with (self._site.logs / "status.log").open("a") as log:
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
