"""`make bench-startup`: the CPU time that a node takes from its start until it is ready, over all its processes.

The baseline is the CPU time of importing the three largest libraries that a node needs. Runs of the two alternate.
"""

import argparse
import resource
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

from bench.figures import figure
from support.nodes.processes import NodeProcess
from support.nodes.usage import children, cpu_seconds

from kingbus_node.demo.servers.instance import Server
from kingbus_node.demo.servers.releases import ensure

BASELINE = "import numpy, pydantic, aiohttp.web"
GOAL = 2.0


def baseline() -> float:
    """Return the CPU seconds of the baseline."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run([sys.executable, "-c", BASELINE], check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime


def start(node: NodeProcess) -> float:
    """Start the node, stop it when it is ready, and return the CPU seconds that it had used by then."""
    node.start()
    used = sum(cpu_seconds(pid) for pid in (node.pid, *children(node.pid)))
    node.stop()
    return used


def main() -> None:
    parser = argparse.ArgumentParser(prog="bench.startup", description=__doc__)
    parser.add_argument("--rounds", type=int, default=9)
    rounds = parser.parse_args().rounds
    baselines, first_starts, restarts = [], [], []
    with tempfile.TemporaryDirectory() as name, Server(ensure("mysql-8.4"), Path(name) / "db", server_id=1) as source:
        start(NodeProcess(source, Path(name) / "warm-up"))  # writes the bytecode caches
        for number in range(rounds):
            node = NodeProcess(source, Path(name) / f"node-{number}", settings={"serve": {"workers": 1}})
            baselines.append(baseline())
            first_starts.append(start(node))
            restarts.append(start(node))
    base = statistics.median(baselines)
    print(f"baseline: {base:.2f} s of CPU for `python -c '{BASELINE}'`, median of {rounds}")
    for title, times in (("restart", restarts), ("first start, which generates three RSA keys", first_starts)):
        used = statistics.median(times)
        figure(title, f"{used:.2f} s of CPU", used / base, GOAL, "x the baseline", at_least=False)


if __name__ == "__main__":
    main()
