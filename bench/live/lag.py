"""Measuring the lag from a commit on the source to its arrival at readers."""

import os
import time
from contextlib import closing
from functools import partial
from itertools import cycle, islice
from typing import Final

import numpy as np
from bench.live.deployment import Deployment
from bench.live.readers import Readers
from bench.live.results import Measurement
from bench.live.usage import cpu_seconds, pss_megabytes

from kingbus_node.demo.servers.replication import executed_gtids

# Several clients, so that one slow commit does not hold back the next ones.
_CLIENTS: Final = 4
_WARM_UP_COMMITS: Final = 50


def measure_lag(deployment: Deployment, *, readers: int, rate: int, seconds: int) -> Measurement:
    """Commit at a fixed rate. Raise BenchmarkError unless every reader receives every transaction."""
    source = deployment.source
    deployment.reset()
    pids = deployment.measured_pids()
    groups = (pids, [source.pid], [os.getpid()])
    with closing(
        Readers(deployment.reader_port, source.flavor, executed_gtids(source), tls=deployment.setup.tls)
    ) as pool:
        for user in islice(cycle(deployment.reader_users), readers):
            pool.connect(user)
        run = partial(deployment.sysbench.run, source.port, clients=_CLIENTS, while_waiting=pool.receive)
        warm_up = run(seconds=1, commits=_WARM_UP_COMMITS)
        pool.drain(warm_up.commits)

        before = [cpu_seconds(group) for group in groups]
        report = run(seconds=seconds, rate=rate)
        finished_ns = time.time_ns()
        pool.drain(warm_up.commits + report.commits)
        # A server that falls behind uses CPU after sysbench has finished, so that time counts too.
        elapsed = report.seconds + max(0, pool.last_read_ns() - finished_ns) / 1e9
        cpu, source_cpu, reader_cpu = (cpu_seconds(group) - start for group, start in zip(groups, before, strict=True))
        memory = pss_megabytes(pids)
        p50, p99 = np.percentile(pool.lags_ms(skip=warm_up.commits), (50, 99))
    return Measurement(
        commits=report.commits,
        seconds=elapsed,
        p50_ms=float(p50),
        p99_ms=float(p99),
        cpu_seconds=cpu,
        source_cpu_seconds=source_cpu,
        reader_cpu_seconds=reader_cpu,
        added_memory_mb=memory - deployment.idle_memory_mb,
    )
