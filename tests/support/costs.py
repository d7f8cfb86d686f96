"""``pytest --costs=FILE``: writes the CPU and wall time of every test and fixture, and prints the largest.

CPU time includes servers and nodes: the test process, the children it has waited for, and those that still run. A
process that is orphaned between two measurements is missed. FILE gets one JSON object per line.
"""

import contextlib
import json
import os
from collections import Counter
from pathlib import Path
from time import monotonic  # bound early: some tests replace `time.monotonic`

import pytest

from support.nodes.usage import children

_SHOWN = 15


def pytest_addoption(parser):
    parser.addoption("--costs", type=Path, metavar="FILE", help="measure the CPU time of each test and fixture")


def pytest_configure(config):
    if (path := config.getoption("--costs")) is not None:
        if not hasattr(config, "workerinput"):
            path.write_text("")
        config.pluginmanager.register(Costs(path))


def tree_seconds(pid):
    """Return the CPU seconds used so far by a process and all its descendants."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].split()
        below = children(pid)
    except OSError:  # it has just ended
        return 0.0
    return sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK") + sum(map(tree_seconds, below))


class Costs:
    def __init__(self, path):
        self._path = path

    @contextlib.contextmanager
    def _measuring(self, kind, name):
        cpu, wall = tree_seconds(os.getpid()), monotonic()
        try:
            yield
        finally:
            cpu, wall = max(0.0, tree_seconds(os.getpid()) - cpu), monotonic() - wall
            with self._path.open("a") as file:
                print(json.dumps({"kind": kind, "name": name, "cpu": round(cpu, 2), "wall": round(wall, 2)}), file=file)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        if not fixturedef.baseid:  # pytest's own, and parameters
            return (yield)
        with self._measuring("fixture", f"{fixturedef.func.__module__}.{fixturedef.argname}"):
            return (yield)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        with self._measuring("test", item.nodeid):
            return (yield)

    def pytest_terminal_summary(self, terminalreporter):
        records = [json.loads(line) for line in self._path.read_text().splitlines()]
        for kind in ("fixture", "test"):
            cpu = Counter()
            for record in records:
                if record["kind"] == kind:
                    cpu[record["name"]] += record["cpu"]
            terminalreporter.section(f"{kind}s: {cpu.total():.0f} s of CPU")
            for name, seconds in cpu.most_common(_SHOWN):
                terminalreporter.line(f"{seconds:7.1f} s  {name}")
