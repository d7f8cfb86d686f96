"""Measuring commits while the source waits for semi-sync, or for its group."""

from bench.live import group_replication, semi_sync
from bench.live.deployment import Deployment
from bench.live.results import Measurement
from bench.live.usage import cpu_seconds


def measure_commits(deployment: Deployment, *, clients: int, seconds: int, row_bytes: int = 0) -> Measurement:
    """Commit as fast as possible. Raise BenchmarkError if any commit was not acknowledged."""
    source = deployment.source
    deployment.reset()
    leader_pids = deployment.leader_pids()
    groups = (deployment.measured_pids(), [source.pid], leader_pids)
    counters = None if deployment.setup.group_replication else semi_sync.Counters.read(source)
    before = [cpu_seconds(pids) for pids in groups]
    report = deployment.sysbench.run(source.port, clients=clients, seconds=seconds, row_bytes=row_bytes)
    cpu, source_cpu, leader_cpu = (cpu_seconds(pids) - start for pids, start in zip(groups, before, strict=True))
    if counters is None:
        group_replication.verify(source)
    else:
        semi_sync.verify(counters, semi_sync.Counters.read(source), commits=report.commits, clients=clients)
    deployment.wait_applied()
    return Measurement(
        commits=report.commits,
        seconds=report.seconds,
        p50_ms=report.latency_ms(50),
        p99_ms=report.latency_ms(99),
        cpu_seconds=cpu,
        source_cpu_seconds=source_cpu,
        leader_cpu_seconds=leader_cpu if leader_pids else None,
        node_memory_mb=deployment.node_memory_mb(),
    )
