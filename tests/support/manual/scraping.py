"""Runs a real Prometheus with the manual's configuration against a cluster from `kingbus setup`."""

import re
import shutil

import yaml

from kingbus_node.demo.waiting import wait_until
from support.manual.documents import blocks
from support.manual.shell import Shell
from support.paths import ROOT
from support.tools import prometheus

MONITOR = "docs/tasks/monitor.md"


def assert_prometheus_scrapes(shell: Shell) -> None:
    """Follow the page, and wait until each of the three nodes has reported its quorum."""
    directory = shell.directory / "prometheus"
    directory.mkdir()
    for file in (ROOT / "deploy/monitoring/rules.yaml", shell.directory / "cluster/certs/ca.crt"):
        shutil.copy(file, directory)
    (text,) = blocks(MONITOR, "## Run it", "yaml")
    configuration = yaml.safe_load(re.sub(r"node-(\d)\.example", rf"{shell.network}\1", text))
    with prometheus.running(directory, configuration) as running:

        def quorums() -> list[float]:
            return [sample.value for sample in running.query("max_over_time(kingbus_raft_quorum[1h])")]

        wait_until(lambda: quorums() == [1, 1, 1], 120, "samples of all nodes", found=lambda: str(running.query("up")))
