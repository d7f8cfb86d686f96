"""Measuring how long an application's commits wait when the leader changes or is in trouble."""

import os
import signal
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Final

import pymysql
from bench.live import semi_sync
from bench.live.cases import Event
from bench.live.deployment import Deployment, socket_of
from bench.live.region import Region
from bench.live.results import Pause
from bench.live.sysbench import TABLE
from support.nodes.processes import NodeProcess
from support.workloads.repeating import repeating

from kingbus_node.demo.waiting import Timeout, wait_until

_WINDOW: Final = 100
"""Commits are normal again when this many in a row take less than twice their usual time on average."""
_WARM_UP_COMMITS: Final = 500
_TIMEOUT_SECONDS: Final = 30
_SLOW_SYNC_SECONDS: Final = 0.1
_STOPPED_SECONDS, _RUNNING_SECONDS = 0.19, 0.01


def measure_pause(deployment: Deployment, region: Region, event: Event) -> Pause:
    """Cause `event` while one client commits, and watch until commits are normal again. Then repair the node."""
    source, cluster = deployment.source, deployment.cluster
    assert cluster is not None
    deployment.wait_protected()
    leader, counters = cluster.wait_leader(), semi_sync.Counters.read(source)
    latencies: list[float] = []
    with ExitStack() as stack:
        client = pymysql.connect(
            unix_socket=str(socket_of(source)), user="root", autocommit=True, read_timeout=2 * _TIMEOUT_SECONDS
        )
        stack.enter_context(client)

        def commit() -> None:
            started = time.monotonic()
            client.query(f"INSERT INTO {TABLE} (c) VALUES ('x')")
            latencies.append(time.monotonic() - started)

        stack.enter_context(repeating(commit, 0))
        wait_until(lambda: len(latencies) >= _WARM_UP_COMMITS, _TIMEOUT_SECONDS, "the client's first commits")
        usual, first = statistics.median(latencies), len(latencies)
        _cause(event, leader, region, stack)
        caused = len(latencies)
        with suppress(Timeout):
            wait_until(lambda: first_normal(latencies[caused:], usual) is not None, _TIMEOUT_SECONDS, "normal commits")
        normal = first_normal(latencies[caused:], usual)
    semi_sync.verify(counters, semi_sync.Counters.read(source), commits=len(latencies), clients=1)
    leader.start()
    normal_after = None if normal is None else sum(latencies[first : caused + normal])
    return Pause(event, 1000 * usual, max(latencies[first:]), normal_after)


def first_normal(latencies: Sequence[float], usual: float) -> int | None:
    """Return the index of the commit from which latencies are normal again, or None if they are not yet."""
    for start in range(len(latencies) - _WINDOW + 1):
        window = latencies[start : start + _WINDOW]
        if statistics.fmean(window) < 2 * usual and max(window) < 10 * usual:  # the mean alone hides a short pause
            return start
    return None


def _cause(event: Event, leader: NodeProcess, region: Region, stack: ExitStack) -> None:
    """Start `event`. A lasting fault ends with `stack`."""
    match event:
        case Event.TRANSFER:
            leader.command("POST", "/v1/leader/transfer", {})
        case Event.KILLED:
            leader.kill()
        case Event.SLOW_DISK:
            stack.enter_context(region.slow_disk(leader.pid, _SLOW_SYNC_SECONDS))
        case Event.STARVED:
            stack.enter_context(repeating(lambda: _starve(leader.pid), _RUNNING_SECONDS))
        case Event.HUNG_DISK:
            stack.enter_context(region.slow_disk(leader.pid, None))


def _starve(pid: int) -> None:
    os.kill(pid, signal.SIGSTOP)
    time.sleep(_STOPPED_SECONDS)
    os.kill(pid, signal.SIGCONT)
