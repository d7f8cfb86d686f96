"""``make archives``: three nodes archive binlogs to a real S3 server, through a proxy that fails one request in four.

Each round kills the leader at one step of an upload, or pauses it until another leader uploads. At the end each object
must have been created once, the archive must have no gap, and nodes must serve the source's bytes from it.

``--outage 60`` instead makes the object store unusable for 60 minutes. Commits must continue throughout.
"""

import argparse
import itertools
import os
import random
import signal
import statistics
import threading
import time
from collections import Counter
from contextlib import closing, suppress

from support.jobs.archives import TINY_STORAGE, verify_archive, wait_archived, wait_purged_locally
from support.nodes.processes import ClusterProcess
from support.nodes.usage import peak_memory
from support.object_stores.object_store import ObjectStore
from support.object_stores.s3_proxy import Fault, S3Proxy
from support.servers import semi_sync
from support.testbeds.chain import SOURCE, Chain
from support.testbeds.compare_files import assert_files_equal
from support.testbeds.fixtures import Pool
from support.testbeds.long_runs import Report, progress_printer, temporary_pool
from support.workloads.workload import Workload

from kingbus_node.binlog.constants import Flavor
from kingbus_node.demo.waiting import wait_until

_FAULTS = (Fault.REQUEST_LOST, Fault.RESPONSE_LOST, Fault.RESPONSE_CUT, Fault.DELAYED, Fault.CONFLICT, Fault.THROTTLED)
_OUTAGES = (Fault.HANGS, Fault.THROTTLED, Fault.FULL, Fault.REQUEST_LOST)
_STEPS = ("before the store has the object", "before it receives the response", "while it reads the bucket")


class _Injector:
    """A fault injector for the proxy, which can also hold the next request that reaches a given step."""

    def __init__(self, gate: S3Proxy, rng: random.Random) -> None:
        self.counts: Counter[str] = Counter()
        self._rng = rng
        self._step = ""
        self._held, self._released = threading.Event(), threading.Event()
        gate.choose_fault = self._fate
        gate.on_response = lambda request: self._reach_step(_STEPS[1 if request.method == "PUT" else 2])

    def hold(self, step: str) -> None:
        self._held, self._released = threading.Event(), threading.Event()
        self._step = step
        assert self._held.wait(180), f"no upload came to that step: {step}"

    def release(self) -> None:
        self._released.set()

    def _fate(self, method: str) -> Fault:
        if method == "PUT" and self._reach_step(_STEPS[0]):
            return Fault.NONE
        fate = self._rng.choice(_FAULTS) if self._rng.random() < 0.25 else Fault.NONE
        self.counts[fate] += 1
        return fate

    def _reach_step(self, step: str) -> bool:
        if step != self._step:
            return False
        self._step, released = "", self._released
        self._held.set()
        return released.wait(300)


def _created(gate: S3Proxy) -> Counter[str]:
    return Counter(
        request.path
        for request in gate.requests
        if (request.method, request.status) == ("PUT", 200) and "/probe/" not in request.path
    )


def _lose_leader(cluster: ClusterProcess, gate: S3Proxy, injector: _Injector, step: str, *, killed: bool) -> None:
    """Kill or pause the leader at `step`. Its held request continues once the next leader has uploaded an object."""
    injector.hold(step)
    leader, before = cluster.wait_leader(), len(_created(gate))
    if killed:
        with suppress(ProcessLookupError):
            os.killpg(leader.pid, signal.SIGKILL)
        leader.kill()
    else:
        leader.pause()
    try:
        wait_until(lambda: len(_created(gate)) > before, 180, "the next leader to store something")
    finally:
        injector.release()
        if not killed:
            leader.resume()
    leader.start()


def _check_archive(pool: Pool, workload: Workload, cluster: ClusterProcess, gate: S3Proxy) -> None:
    for node in cluster.nodes:
        wait_archived(node)
        wait_purged_locally(node)
        assert_files_equal(Chain(pool, workload, node))
    found = verify_archive(cluster.nodes[0])
    assert found.returncode == 0, found.stdout + found.stderr
    assert set(_created(gate).values()) == {1}


def run_leader_faults(pool: Pool, store: ObjectStore, flavor: Flavor, rounds: int, seed: int, log: Report) -> None:
    """Lose the leader during an upload in each round, and then check the archive."""
    workload = Workload(pool.server(SOURCE[flavor])).create()
    with closing(S3Proxy(store.port)) as gate:
        settings = {"archive": store.settings(gate.port, url=f"s3://binlogs/rough-{flavor}"), "storage": TINY_STORAGE}
        cluster = pool.cluster(workload.source, 3, settings)
        injector = _Injector(gate, random.Random(seed))
        with workload.in_background(pause=0.005):
            for number, step in zip(range(rounds), itertools.cycle(_STEPS)):
                _lose_leader(cluster, gate, injector, step, killed=bool(number % 2))
                workload.blobs((300_000,))
                workload.flush_logs()
                log(f"{number + 1:3}  the leader {'is killed' if number % 2 else 'hangs'} {step}")
        gate.heal()
        _check_archive(pool, workload, cluster, gate)
        refused = sum(request.status == 412 and "/probe/" not in request.path for request in gate.requests)
        log(", ".join(f"{fate}: {count}" for fate, count in injector.counts.most_common()))
        log(f"{len(_created(gate))} objects, each created once, {refused} second ones refused; all bytes are equal")


def _commits(workload: Workload, cluster: ClusterProcess, seconds: float) -> str:
    """Commit twice a second, then rotate the binlog. Describe the commit latency and the leader's peak memory."""
    deadline, took = time.monotonic() + seconds, []
    while (started := time.monotonic()) < deadline:
        workload.small(1)
        took.append(1000 * (time.monotonic() - started))
        time.sleep(0.5)
    workload.blobs((300_000,))
    workload.flush_logs()
    memory = sum(peak_memory(cluster.wait_leader()).values()) / 2**20
    return f"{len(took)} commits, median {statistics.median(took):.0f} ms, worst {max(took):.0f} ms; {memory:.0f} MiB"


def run_outage(pool: Pool, store: ObjectStore, flavor: Flavor, minutes: float, log: Report) -> None:
    """Make the store hang, throttle, fill up and lose requests, each for a quarter of the time."""
    workload = Workload(pool.server(SOURCE[flavor], semi_sync.OPTIONS[flavor])).create()
    with closing(S3Proxy(store.port)) as gate:
        archive = store.settings(gate.port, url=f"s3://binlogs/away-{flavor}", interval="10s")
        cluster = pool.cluster(workload.source, 3, {"archive": archive, "storage": TINY_STORAGE})
        chain = Chain(pool, workload, cluster.nodes[0])
        replica = chain.replica()
        semi_sync.wait_for_node(workload.source)
        log(f"the store is well: {_commits(workload, cluster, 3 * minutes)}")
        for fate in _OUTAGES:
            gate.choose_fault = lambda _, fate=fate: fate  # type: ignore[misc]
            log(f"{fate}: {_commits(workload, cluster, 60 * minutes / len(_OUTAGES))}")
            chain.converge(replica)
            log(f"    {chain.node.status()['verdict']}")
        assert "cannot archive binlogs" in str(chain.node.status()["verdict"])
        assert semi_sync.variable(workload.source, "status") == "ON"
        gate.heal()
        started = time.monotonic()
        wait_archived(chain.node)
        log(f"all is stored {time.monotonic() - started:.0f} s after the store came back")
        _check_archive(pool, workload, cluster, gate)
        log(f"{len(_created(gate))} objects, each created once; all bytes are equal")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 20))
    parser.add_argument("--flavor", type=Flavor, choices=list(Flavor), default=Flavor.MYSQL)
    parser.add_argument("--outage", "--away", type=float, metavar="MINUTES")
    args, log = parser.parse_args(), progress_printer()
    with temporary_pool("archives") as pool:
        store = ObjectStore(pool.directory / "store")
        try:
            if args.outage:
                run_outage(pool, store.start(), args.flavor, args.outage, log)
            else:
                log(f"{args.rounds} rounds, seed {args.seed}, {args.flavor}")
                run_leader_faults(pool, store.start(), args.flavor, args.rounds, args.seed, log)
        finally:
            store.stop()


if __name__ == "__main__":
    main()
