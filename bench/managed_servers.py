"""Measure the leader's CPU time per commit in the region of `bench.live`, with 2 managed servers and with 10.

All servers run and replicate throughout, and only the leader's list of candidates changes. So both sides have the same
competition for the machine's cores. Needs root, cc and ip.
"""

import argparse
import signal
import statistics
from collections.abc import Sequence
from dataclasses import replace

import yaml
from bench.live.cases import REGION_CLUSTER, SMALL_ROW
from bench.live.commits import measure_commits
from bench.live.deployment import Deployment, Environment, deploy, release_of
from bench.live.errors import BenchmarkError
from bench.live.region import enter_region
from bench.live.sysbench import Sysbench

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure
from kingbus_node.demo.waiting import wait_until


def _measure(deployment: Deployment, candidates: Sequence[Server], clients: int, seconds: int) -> float:
    """Manage these candidates, and return the leader's CPU milliseconds per commit."""
    assert deployment.cluster is not None
    leader, names = deployment.cluster.wait_leader(), [f"127.0.0.1:{server.port}" for server in candidates]
    path = leader.directory / "kingbus.yaml"
    document = yaml.safe_load(path.read_text())
    document["source"]["failover"]["candidates"] = names
    path.write_text(yaml.safe_dump(document))
    leader.request("POST", "/v1/config/reload")

    def all_take_reads() -> bool:
        return [one.server for one in leader.local_status().servers if one.takes_reads] == names

    wait_until(all_take_reads, 60, "the candidates to take reads", interval=0.3)
    run = measure_commits(deployment, clients=clients, seconds=seconds, row_bytes=SMALL_ROW)
    if run.leader_cpu_seconds is None or not all_take_reads():
        raise BenchmarkError("the leader has changed, or a candidate has fallen behind")
    cost = 1000 * run.leader_cpu_seconds / run.commits
    print(
        f"{len(names) + 1:2} managed servers: {run.rate:5.0f} commits/s, {cost:.3f} ms of leader CPU each", flush=True
    )
    return cost


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.managed_servers", description=__doc__)
    parser.add_argument("--servers", type=int, choices=range(3, 17), default=10, metavar="N", help="default: 10")
    parser.add_argument("--clients", type=int, default=8, metavar="N", help="default: 8")
    parser.add_argument("--seconds", type=int, default=10, metavar="N", help="default: 10, which is one cycle of polls")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    options = parser.parse_args()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # unwind, to stop the servers
    setup = replace(REGION_CLUSTER, further_replicas=options.servers - 2)
    environment = Environment({setup: ensure(release_of(setup, {}))}, Sysbench.find(), None)
    ratios, counts = [], [2, options.servers]
    with enter_region(), deploy(setup, environment, with_semi_sync=True) as deployment:
        for _ in range(options.rounds):
            counts.reverse()
            cost = {
                count: _measure(deployment, deployment.appliers[: count - 1], options.clients, options.seconds)
                for count in counts
            }
            ratios.append(cost[options.servers] / cost[2])
    spread = f"{min(ratios):.2f} to {max(ratios):.2f}"
    print(f"{options.servers} against 2 managed servers: {statistics.median(ratios):.2f} times the CPU time ({spread})")


if __name__ == "__main__":
    main()
