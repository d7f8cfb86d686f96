"""deploy/example after `kill -9` of its source. The test prints where the time goes until the next commit."""

from __future__ import annotations

import json
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import datetime
from pathlib import Path

import pytest
from support.paths import ROOT

from e2e import pod_writer
from e2e.helpers import Machine, Sandbox
from e2e.restore_pods import MYSQL_IMAGE
from e2e.shop import SCHEMA, Shop
from kingbus_node.dbserver.parallel_apply import MYSQL_WORKERS
from kingbus_operator.planning.observed import dig

SERVERS = "mysql-0", "mysql-1"


class Writer:
    """The output of `pod_writer`, which writes through the source's Service."""

    def __init__(self, output: Path) -> None:
        self._output = output

    def _values(self, key: str) -> list:
        lines = self._output.read_text().split("\n")[:-1]
        return [entry[key] for entry in map(json.loads, lines) if key in entry]

    def resumed_after(self, moment: float) -> float | None:
        return next((at for at in self._values("resumed_at") if at > moment), None)

    def confirmed(self) -> dict[int, int]:
        (confirmed,) = self._values("confirmed")
        return dict(confirmed)


@contextmanager
def writing(shop: Shop) -> Iterator[Writer]:
    """Run the writer in a Kingbus pod, whose image has all that it needs."""
    stage, output = shop.stage, shop.directory / "writer.json"
    program = ["python", "-c", Path(pod_writer.__file__).read_text(), f"{stage.name}-source", "ledger"]
    command = ["kubectl", "-n", stage.namespace, "exec", "-i", f"{stage.name}-0", "-c", "kingbus", "--", *program]
    with output.open("w") as file, subprocess.Popen(command, stdin=subprocess.PIPE, stdout=file):
        writer = Writer(output)
        stage.wait(lambda: writer.resumed_after(0), "the first commit")
        yield writer


@pytest.fixture
def example(empty: Sandbox, tmp_path: Path) -> Shop:
    shop = Shop(empty, tmp_path)
    manifests = shutil.copytree(ROOT / "deploy/example", tmp_path / "example")
    for manifest in manifests.glob("*.yaml"):
        manifest.write_text(manifest.read_text().replace("mysql:8.4", MYSQL_IMAGE))
    shop.kubectl("apply", "-k", str(manifests))
    shop.shell.run("kubectl wait blc orders --for=condition=Protected --timeout=10m")
    shop.kubectl("wait", "job/mysql-setup", "--for=condition=Complete")
    shop.sql("mysql-0", *(statement.replace(" app", " ledger") for statement in SCHEMA))
    return shop


@pytest.mark.timeout(1500)
def test_writes_return_after_a_crash_and_none_is_lost(example: Shop, machine: Machine, capsys) -> None:
    stage = example.stage
    stage.wait(lambda: dig(stage.status(), "source", "failoverSeconds"), "the status to estimate a failover")
    for pod in SERVERS:
        assert example.sql(pod, "SELECT @@replica_parallel_workers") == str(MYSQL_WORKERS)

    with writing(example) as writer:
        for _ in SERVERS:
            timeline = crash_source(example, machine, writer)
            with capsys.disabled():
                print(f"\n{timeline}")

    assert example.lost_commits(writer.confirmed(), example.source()) == []
    stage.wait(lambda: example.data("mysql-0") == example.data("mysql-1"), "equal rows and GTIDs")


def crash_source(shop: Shop, machine: Machine, writer: Writer) -> str:
    """Kill the source, wait until both servers work again, and return the timeline of the pause.

    Either server may be the source afterwards: on a slow machine, the kubelet can restart it before a failover is due.
    """
    stage = shop.stage
    leader = stage.wait_settled(3)
    machine.signal(stage.get("pod", shop.source()), signal.SIGKILL)
    killed_at = time.time()
    resumed_at = stage.wait(lambda: writer.resumed_after(killed_at + pod_writer.PAUSE), "the next commit")

    def is_protected() -> bool:
        status = json.loads(shop.kubectl("exec", leader, "--", "sh", "-c", "kingbus status -o json || true"))
        is_reported = str(dig(status, "source", "endpoint")).startswith(f"{shop.source()}.")
        return is_reported and dig(status, "protected", "state") == "protected"

    timeline = describe_timeline(stage.log(leader), killed_at, resumed_at)
    stage.wait(is_protected, "the source to be protected again")
    return timeline


def describe_timeline(log: str, killed_at: float, resumed_at: float) -> str:
    """Return the leader's log lines between a kill and the next commit, each with the seconds since the kill."""
    lines = [f"{0:6.2f} s  kill -9"]
    for entry in (json.loads(line) for line in log.splitlines() if line.startswith("{")):
        logged_at = datetime.fromisoformat(entry["time"]).timestamp()
        if killed_at <= logged_at <= resumed_at:
            route = f": {entry['service']} {entry['addresses']}" if "addresses" in entry else ""
            lines.append(f"{logged_at - killed_at:6.2f} s  {entry['message']}{route}")
    lines.append(f"{resumed_at - killed_at:6.2f} s  the first commit through the Service")
    return "\n".join(lines)
