"""A node's metrics pass `promtool check metrics`."""

import subprocess

from support.tools.prometheus import ensure
from unit.admin.fakes import STATUS, FakeNode

from kingbus_node.admin.metrics import Metrics


def test_metrics_pass_promtool_check() -> None:
    metrics = Metrics("1.2.3")
    metrics.attach(FakeNode(STATUS))
    metrics.observe_fsync(0.001)
    metrics.observe_commit(0.002)
    command = [str(ensure().promtool), "check", "metrics"]
    done = subprocess.run(command, input=metrics.exposition(), capture_output=True, timeout=120, check=False)
    assert (done.returncode, done.stdout + done.stderr) == (0, b"")
