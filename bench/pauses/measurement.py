"""One run: load the source, make it fail, and time the pause until the next commit."""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Final

from bench.pauses.clients import Writers, await_commit, count_entries, delete_entries
from bench.pauses.rows import Load, Row
from bench.pauses.site import Site

from kingbus_node.demo.servers.replication import caught_up, executed_gtids
from kingbus_node.demo.waiting import wait_until

_STEADY_RATE: Final = 600
_STEADY_SHARE: Final = 0.6
"""A machine that cannot commit 1,000 times a second gets this share of its maximum as the steady rate."""
_IDLE_SECONDS: Final = 2.0
_CATCH_UP_SECONDS: Final = 600.0
_FAILOVERS_IN_A_ROW: Final = 2
_PROBATION_SECONDS: Final = 63.0
"""After two failovers in a row, Kingbus gives up the short wait until a source has worked for a minute."""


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
    """Makes the source of one site fail again and again. Each run begins by bringing back the previous source."""

    def __init__(self, site: Site, load_seconds: float) -> None:
        self._site = site
        self._load_seconds = load_seconds
        self._steady_rate: int | None = None
        self._failovers_in_a_row = 0
        self._last_failover = 0.0

    def run(self, row: Row) -> Run:
        """Measure a row once. Raises BenchmarkError if an acknowledged commit is lost."""
        site = self._site
        for server in site.servers:
            if not server.running:
                site.bring_back(server)
        site.wait_ready()
        rate = self._find_steady_rate() if row.load is Load.STEADY else 0
        site.configure(row)
        self._start_afresh()
        source = site.source()
        ports = site.application_ports()
        seconds = _IDLE_SECONDS if row.load is Load.IDLE else self._load_seconds
        if row.has_short_wait:
            self._sit_out_probation(seconds)
        with ExitStack() as stack:
            writers = None if row.load is Load.IDLE else stack.enter_context(Writers(source, rate))
            started = time.monotonic()
            time.sleep(seconds)
            estimate = site.estimate()
            applied = {server: count_entries(server) for server in site.servers if server is not source}
            committed = count_entries(source)
            reached = committed / (time.monotonic() - started)
            if writers is not None:
                writers.check()

            failed_at = time.time()
            os.kill(source.pid, row.fault)
            commit = await_commit(ports)

            self._last_failover = time.monotonic()
            source.kill()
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

    def _sit_out_probation(self, load_seconds: float) -> None:
        """Count the failover that follows `load_seconds` from now, and delay it if it would be one too many."""
        left = self._last_failover + _PROBATION_SECONDS - time.monotonic() - load_seconds
        if left <= 0 or self._failovers_in_a_row == _FAILOVERS_IN_A_ROW:
            time.sleep(max(left, 0))
            self._failovers_in_a_row = 0
        self._failovers_in_a_row += 1

    def _find_steady_rate(self) -> int:
        """Return the steady rate. The first call measures the maximum, for two seconds."""
        if self._steady_rate is None:
            source = self._site.source()
            with Writers(source, 0) as writers:
                time.sleep(1)
                before = count_entries(source)
                started = time.monotonic()
                time.sleep(2)
                maximum = (count_entries(source) - before) / (time.monotonic() - started)
                writers.check()
            self._steady_rate = max(1, min(_STEADY_RATE, round(maximum * _STEADY_SHARE)))
        return self._steady_rate

    def _start_afresh(self) -> None:
        """Empty the writers' table, and wait until no server has a backlog."""
        source = self._site.source()
        delete_entries(source)
        position = executed_gtids(source)
        replicas = [server for server in self._site.servers if server is not source]
        wait_until(
            lambda: all(caught_up(server, position) for server in replicas), _CATCH_UP_SECONDS, "servers to catch up"
        )
        self._site.wait_ready()
