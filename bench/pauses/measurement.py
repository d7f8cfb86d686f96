"""One run: load the source, make it fail, and time the pause until the next commit."""

import os
import signal
import tempfile
import time
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from bench.live.region import ROUND_TRIP, Region, enter_region
from bench.pauses.clients import Commit, Writers, await_commit, count_entries, delete_entries
from bench.pauses.cores import running_on
from bench.pauses.darkness import LostSite
from bench.pauses.rows import Fault, Load, Row
from bench.pauses.site import Site

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.replication import caught_up, executed_gtids
from kingbus_node.demo.waiting import wait_until

_STEADY_RATE: Final = 600
_STEADY_SHARE: Final = 0.6
"""A machine that cannot commit 1,000 times a second gets this share of its maximum as the steady rate."""
_IDLE_SECONDS: Final = 2.0
_CATCH_UP_SECONDS: Final = 600.0
_SHORT_WAITS_IN_A_ROW: Final = 2
"""Kingbus then takes the long wait until a source has worked for a minute. A new cluster is ready sooner."""


@dataclass(frozen=True, slots=True)
class Run:
    """The result of one failure. Times are in seconds.

    `rate`: the commits per second before it. `backlog`: the transactions that the next source had yet to apply.
    `estimate`: the pause that the status predicted. `profile`: what happened, by the time since the failure.
    """

    pause: float
    rate: float
    backlog: int
    estimate: float | None
    profile: Sequence[tuple[float, str]]


class Experiment:
    """Makes a source fail again and again, on as few sites as possible. `close` stops the last one."""

    def __init__(
        self, start_site: Callable[[Path, ExitStack], Site], load_seconds: float, own_core: int | None = None
    ) -> None:
        """`own_core` is the core on which only the source's replicas run during a measurement."""
        self._own_core = own_core
        self._start_site = start_site
        self._load_seconds = load_seconds
        self._cleanup = ExitStack()
        self._region: Region | None = None
        self._site: Site | None = None
        self._short_waits = 0
        self._steady_rate: int | None = None

    def close(self) -> None:
        self._cleanup.close()

    def run(self, row: Row) -> Run:
        """Measure a row once. Raises BenchmarkError if an acknowledged commit is lost."""
        site = self._site_for(row)
        site.wait_ready()
        rate = self._find_steady_rate(site.source()) if row.load is Load.STEADY else 0
        site.configure(row)
        _start_afresh(site)
        source = site.source()
        ports = site.application_ports()
        seconds = _IDLE_SECONDS if row.load is Load.IDLE else self._load_seconds
        with ExitStack() as stack:
            assert self._region is not None
            self._region.network.set_round_trip(row.round_trip)
            stack.callback(self._region.network.set_round_trip, ROUND_TRIP)  # setting up is quicker at the short one
            if self._own_core is not None:
                replicas = [server for server in site.servers if server is not source]
                stack.enter_context(running_on(self._own_core, replicas))
            writers = None if row.load is Load.IDLE else stack.enter_context(Writers(source, rate))
            started = time.monotonic()
            time.sleep(seconds)
            estimate = site.estimate()
            applied = {server: count_entries(server) for server in site.servers if server is not source}
            committed = count_entries(source)
            reached = committed / (time.monotonic() - started)
            if writers is not None:
                writers.check()

            failed_at, commit = _fail(site, source, row.fault, ports)

            new_source = site.source()
            if writers is not None:
                writers.verify(new_source)
        events = [
            *((moment, text) for moment, text in site.events() if failed_at <= moment <= commit.returned),
            (commit.began, "the application opens the connection that succeeds"),
            (commit.returned, "its commit returns"),
        ]
        profile = [(moment - failed_at, text) for moment, text in sorted(events, key=lambda event: event[0])]
        return Run(commit.returned - failed_at, reached, committed - applied[new_source], estimate, profile)

    def _site_for(self, row: Row) -> Site:
        """Return the site of the previous run with all its servers running again, or a new one."""
        if self._site is None or (row.has_short_wait and self._short_waits == _SHORT_WAITS_IN_A_ROW):
            self._cleanup.close()
            self._region = self._cleanup.enter_context(enter_region())
            directory = self._cleanup.enter_context(tempfile.TemporaryDirectory(prefix="kingbus-bench-"))
            self._site = self._start_site(Path(directory), self._cleanup)
            self._short_waits = 0
        if row.has_short_wait:
            self._short_waits += 1
        for server in self._site.servers:
            if not server.running:
                self._site.bring_back(server)
        return self._site

    def _find_steady_rate(self, source: Server) -> int:
        """Return the steady rate. The first call measures the maximum, for two seconds."""
        if self._steady_rate is None:
            with Writers(source, 0) as writers:
                time.sleep(1)
                before = count_entries(source)
                started = time.monotonic()
                time.sleep(2)
                maximum = (count_entries(source) - before) / (time.monotonic() - started)
                writers.check()
            self._steady_rate = max(1, min(_STEADY_RATE, round(maximum * _STEADY_SHARE)))
        return self._steady_rate


def _fail(site: Site, source: Server, fault: Fault, ports: Sequence[int]) -> tuple[float, Commit]:
    """Make the source fail, and return the Unix time of that and the next commit. Afterwards the source is dead."""
    if fault is Fault.SITE_LOST:
        lost = LostSite([source.pid, *site.leader_groups()])
        failed_at = time.time()
        with lost.dark():
            commit = await_commit(ports)
            site.kill_leader()
            source.kill()
    else:
        failed_at = time.time()
        os.kill(source.pid, signal.SIGKILL if fault is Fault.KILLED else signal.SIGSTOP)
        commit = await_commit(ports)
        source.kill()
    return failed_at, commit


def _start_afresh(site: Site) -> None:
    """Empty the writers' table, and wait until no server has a backlog."""
    source = site.source()
    delete_entries(source)
    position = executed_gtids(source)
    replicas = [server for server in site.servers if server is not source]
    wait_until(
        lambda: all(caught_up(server, position) for server in replicas), _CATCH_UP_SECONDS, "servers to catch up"
    )
    site.wait_ready()
